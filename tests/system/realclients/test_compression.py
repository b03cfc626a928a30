"""gRPC messages that grpcio has compressed: kvorum and etcd accept the same compressions."""

from __future__ import annotations

import grpc
import pytest

from kvorum import etcd_pb2 as pb
from tests.system.realclients.pairs import Pair


def told(endpoint: str, compression: grpc.Compression) -> list[object]:
    """The results of a put, a get and a watch with this compression."""
    output: list[object] = []
    put = pb.PutRequest(key=b"compressed", value=bytes(300_000)).SerializeToString()
    get = pb.RangeRequest(key=b"compressed").SerializeToString()
    watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"compressed", start_revision=1))
    with grpc.insecure_channel(endpoint, [("grpc.max_receive_message_length", -1)], compression=compression) as channel:
        try:
            channel.unary_unary("/etcdserverpb.KV/Put")(put, timeout=30)
            answer = channel.unary_unary("/etcdserverpb.KV/Range")(get, timeout=30)
            output += [kv.value == bytes(300_000) for kv in pb.RangeResponse.FromString(answer).kvs]
            watching = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([watch.SerializeToString()]), timeout=30)
            output.append(pb.WatchResponse.FromString(next(watching)).created)
            output.append(len(pb.WatchResponse.FromString(next(watching)).events) > 0)
            watching.cancel()
        except grpc.RpcError as error:
            output += [error.code(), error.details()]
    return output


@pytest.mark.soak
def test_compressed_requests(both: Pair) -> None:
    for compression in (grpc.Compression.NoCompression, grpc.Compression.Gzip, grpc.Compression.Deflate):
        ours, theirs = told(both.kvorum[0], compression), told(both.etcd[0], compression)
        assert ours == theirs
        assert ours == [True, True, True] or compression == grpc.Compression.Deflate
