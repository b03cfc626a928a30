"""Requests that are much larger than etcd suggests. People set --max-request-bytes and send them."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest

from kvorum import etcd_pb2 as pb
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

OPTIONS = [("grpc.max_send_message_length", -1), ("grpc.max_receive_message_length", -1)]


@pytest.mark.soak
def test_a_value_of_forty_mebibytes_reaches_all_members(tmp_path: Path) -> None:
    """As in etcd, a request may take 5 s and two election timeouts."""
    timeout = HANG_SECONDS
    settings = {"max-request-bytes": str(46 << 20), "election-timeout": "5000"}
    with Cluster(tmp_path, settings=settings) as cluster:
        for node in range(3):
            value = bytes([node]) * (40 << 20)
            with grpc.insecure_channel(cluster.gateway(node), OPTIONS) as channel:
                put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
                put(pb.PutRequest(key=b"large", value=value), timeout=timeout)
            with grpc.insecure_channel(cluster.gateway((node + 1) % 3), OPTIONS) as channel:
                get = channel.unary_unary("/etcdserverpb.KV/Range", response_deserializer=pb.RangeResponse.FromString)
                answer = get(pb.RangeRequest(key=b"large").SerializeToString(), timeout=timeout)
            assert answer.kvs[0].value == value
            assert answer.kvs[0].version == node + 1
