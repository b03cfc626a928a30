"""Renewals that are sent together share a gRPC stream."""

from __future__ import annotations

from contextlib import closing

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.renewals import RENEWALS_MAX
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.ctl.migration.stores import call_all
from kvorum.sync.client import Client
from tests.kvorum._connections.grpc.http2_peer import GRPC, Peer
from tests.timing import HANG_SECONDS


@pytest.fixture
def peer():
    with closing(Peer()) as running:
        yield running


@pytest.fixture
def client(peer):
    url = ClientUrl(peer.url, GrpcOptions(keepalive_timeout_seconds=HANG_SECONDS))
    with Client([url], timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as connected:
        yield connected


def lease_of(request):
    return pb.LeaseKeepAliveRequest.FromString(request.message).ID


def confirm(request):
    request.send(pb.LeaseKeepAliveResponse(ID=lease_of(request), TTL=60))


def renew(client, ids):
    """The calls wait for the first connection, so they go out together."""
    requests = [pb.LeaseKeepAliveRequest(ID=id) for id in ids]
    return call_all(client, wire.Method.LEASE_KEEP_ALIVE, requests, idempotent=True)


def test_each_renewal_gets_its_own_response_in_any_order(peer, client):
    ids = [7, 7, *range(2 * RENEWALS_MAX)]

    def confirm_all_in_reverse(_):
        if len(peer.requests) == len(ids):
            for request in reversed(peer.requests):
                confirm(request)

    peer.script = confirm_all_in_reverse
    assert [response.ID for response in renew(client, ids)] == ids
    assert len({request.stream for request in peer.requests}) == 3


@pytest.mark.parametrize("error", [errors.PermissionDenied, errors.NoLeader])
def test_an_error_that_ends_the_stream_fails_no_other_lease(peer, client, error):
    ended = set()

    def fail_the_second(request):
        stream = request.link.number, request.stream
        if stream in ended:
            return
        if lease_of(request) != 2 or (ended and error is errors.NoLeader):
            confirm(request)
            return
        ended.add(stream)
        headers = {} if request.stream in request.link.responding else GRPC
        request.headers(headers | {"grpc-status": str(int(error.code)), "grpc-message": error.text}, last=True)

    peer.script = fail_the_second
    first, second, third = renew(client, [1, 2, 3])
    assert (first.ID, third.ID) == (1, 3)
    assert isinstance(second, pb.LeaseKeepAliveResponse if error is errors.NoLeader else error)


def test_a_renewal_without_a_response_does_not_hold_up_the_next(peer, client):
    peer.script = confirm
    client.refresh_lease(1)
    peer.script = lambda request: confirm(request) if lease_of(request) == 1 else None
    unanswered = client.submit(wire.Method.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=2).SerializeToString())
    assert [client.refresh_lease(1).TTL for _ in range(2)] == [60, 60]
    assert not unanswered.finished
    streams = [request.stream for request in peer.requests if lease_of(request) == 1]
    assert len(set(streams)) == 3
