"""Which servers other than kvorum get routine progress requests. tests/bindings/ has the effect on etcd (C12)."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import closing

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc import progress
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.sync.client import Client
from tests.kvorum._connections.grpc.http2_peer import GRPC, Peer
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS


class Server:
    def __init__(self, version, member_id=1):
        self._version, self._member_id = version, member_id

    async def unary(self, path, *_, **__):
        if path.endswith("/MemberList"):
            return pb.MemberListResponse(header=pb.ResponseHeader(member_id=self._member_id)).SerializeToString()
        if isinstance(self._version, Exception):
            raise self._version
        return pb.StatusResponse(version=self._version).SerializeToString()


@pytest.mark.parametrize("version", ["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", errors.UserEmpty()])
def test_a_current_etcd_is_reliable_but_not_through_its_proxy(version):
    assert asyncio.run(progress.is_reliable(Server(version)))
    assert not asyncio.run(progress.is_reliable(Server(version, member_id=0)))


@pytest.mark.parametrize("version", ["3.3.27", "3.4.30", "3.5.0", "3.5.12", "", "unknown"])
def test_an_old_or_unknown_version_is_not(version):
    assert not asyncio.run(progress.is_reliable(Server(version)))


@pytest.fixture
def peer():
    with closing(Peer()) as running:
        yield running


@pytest.fixture
def client(peer):
    url = ClientUrl(peer.url, GrpcOptions(keepalive_timeout_seconds=HANG_SECONDS))
    with Client([url], timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as connected:
        yield connected


def test_progress_that_overtakes_events_on_an_old_etcd_makes_no_watch_skip_them(peer, client):
    starts, responses = [], []

    def serve(request):
        if request.method == "MemberList":
            request.finish(pb.MemberListResponse(header={"cluster_id": 1, "member_id": 1}))
            return
        message = pb.WatchRequest.FromString(request.message)
        if message.HasField("create_request"):
            starts.append(message.create_request.start_revision)
            request.send(pb.WatchResponse(created=True, header={"revision": 6}))
        elif message.HasField("progress_request"):
            request.send(pb.WatchResponse(watch_id=-1, header={"revision": 6}))

    peer.script = serve
    peer.on_hello = lambda request: request.headers(GRPC | {"grpc-status": "12"}, last=True)
    client.add_watch_callback("a", responses.append, start_revision=2)
    client.request_progress()
    assert eventually(lambda: responses, what="the progress")[0].revision == 6
    link = next(request.link for request in peer.requests if request.method == "Watch")
    with link.acting():
        link.hang_up()
    eventually(lambda: len(starts) == 2, what="the resumed watch")
    assert starts == [2, 2]


@pytest.mark.integration
@pytest.mark.parametrize(("start_revision", "revision"), [(0, 6), (7, 6), (2, 7)])
def test_dropped_requests_do_not_delay_the_progress_of_a_later_watch(peer, client, start_revision, revision):
    """A server drops them while a watch is behind."""
    ids, requests, cancelled, responses = itertools.count(), [], [], []

    def serve(request):
        message = pb.WatchRequest.FromString(request.message)
        if message.HasField("create_request"):
            request.send(pb.WatchResponse(watch_id=next(ids), created=True, header={"revision": 6}))
        elif message.HasField("progress_request"):
            requests.append(request)
        else:
            cancelled.append(request)

    peer.script = serve
    behind = client.add_watch_callback("behind", lambda _: None)
    client.request_progress()
    eventually(lambda: requests, what="the dropped request")
    client.add_watch_callback("later", responses.append, start_revision=start_revision)
    client.cancel_watch(behind)
    eventually(lambda: cancelled, what="the cancellation")
    count = len(requests)
    client.request_progress()
    eventually(lambda: len(requests) > count + 1, what="the program's request and a routine one")
    with requests[-1].link.acting():
        requests[-1].send(pb.WatchResponse(watch_id=-1, header={"revision": revision}))
    assert eventually(lambda: responses, what="the progress")[0].revision == revision
