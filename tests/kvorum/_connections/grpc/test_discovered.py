"""An advertised URL gets credentials only after it has shown the client's cluster ID."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.ctl.base.protocols import Protocols
from kvorum.sync.client import Client
from tests.timing import HANG_SECONDS, eventually


class Etcd(grpc.GenericRpcHandler):
    """A member of etcd 3.7 with authentication. Before a login, only its refusal of a watch has a header."""

    def __init__(self, cluster_id):
        self.grpc = grpc.server(ThreadPoolExecutor(4), [self])
        self.url = f"http://127.0.0.1:{self.grpc.add_insecure_port('127.0.0.1:0')}"
        self.header = pb.ResponseHeader(cluster_id=cluster_id, member_id=1)
        self.advertised = [self.url]
        self.has_credentials = False

    def service(self, details):
        name = details.method.rpartition("/")[2]
        is_user = name == "Authenticate" or "token" in dict(details.invocation_metadata)
        self.has_credentials |= is_user
        if name == "Watch":
            refusal = pb.WatchResponse(header=self.header, created=True, canceled=True).SerializeToString()
            return grpc.stream_stream_rpc_method_handler(lambda requests, _: (refusal for _ in requests))
        response = {
            "Authenticate": pb.AuthenticateResponse(header=self.header, token="t"),
            "MemberList": pb.MemberListResponse(header=self.header, members=[{"ID": 1, "clientURLs": self.advertised}]),
            "Range": pb.RangeResponse(header=self.header),
            "Status": pb.StatusResponse(header=self.header, leader=1),
        }.get(name)

        def call(_, context):
            if not is_user:
                context.abort(grpc.StatusCode.INVALID_ARGUMENT, errors.UserEmpty.text)
            return response.SerializeToString()

        return response and grpc.unary_unary_rpc_method_handler(call)


@contextmanager
def serving(cluster_id):
    etcd = Etcd(cluster_id)
    etcd.grpc.start()
    try:
        yield etcd
    finally:
        etcd.grpc.stop(None).wait()


@pytest.mark.parametrize(
    ("cluster_id", "reason"), [(7, ""), (8, "belongs to cluster 8"), (0, "does not tell its cluster")]
)
def test_only_the_same_cluster_gets_the_password_or_token(cluster_id, reason):
    protocols = Protocols()
    with (
        serving(7) as named,
        serving(cluster_id) as other,
        Client([protocols.endpoint(named.url)], user="a", password="b", timeout=HANG_SECONDS) as client,
    ):
        named.advertised.append(other.url)
        endpoints = client._channel.endpoints
        client._channel.follow_members(protocols.reach([named.url]))
        client.get("k")
        eventually(lambda: other.url in list(endpoints), what="the URL discovered")
        named.grpc.stop(None).wait()

        def has_tried():
            try:
                client.get("k", timeout=0.2)
            except errors.KvorumError:
                return bool(reason) and reason in endpoints.reasons()
            return True

        eventually(has_tried, what="the other URL tried")
        assert other.has_credentials == (not reason)
