"""The transport to a client URL, against a peer with the peculiarities of etcd."""

from __future__ import annotations

import hashlib
import io
import itertools
import pickle
from contextlib import closing, suppress

import pytest
from h2.exceptions import StreamClosedError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc import http2
from kvorum._connections.grpc.slots import Slots
from kvorum.core.api import Request
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.sync.client import Client
from kvorum.wire import Method
from tests.kvorum._connections.grpc.http2_peer import GRPC, Peer
from tests.timing import HANG_SECONDS, eventually

HEADER = {"cluster_id": 1, "member_id": 1, "revision": 5}


def fail(request, error):
    status = {"grpc-status": str(int(error.code)), "grpc-message": error.text}
    request.headers(status if request.stream in request.link.responding else GRPC | status, last=True)


class Etcd(Peer):
    def __init__(self):
        super().__init__()
        self.on_hello = lambda request: fail(request, errors.Unimplemented)
        self.logins = 0

    def dispatch(self, request):
        with suppress(StreamClosedError):  # a client that closes cancels its inquiry about progress
            self._respond(request)

    def _respond(self, request):
        if request.method == "MemberList":
            request.finish(pb.MemberListResponse(header=HEADER))
        elif request.method == "Authenticate":
            self.logins += 1
            request.finish(pb.AuthenticateResponse(header=HEADER, token=f"a.b.{self.logins}"))
        else:
            super().dispatch(request)

    def client(self, **options):
        url = ClientUrl(self.url, GrpcOptions(keepalive_timeout_seconds=HANG_SECONDS, **options))
        return Client([url], timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS, user="ada", password="pw")

    def watch_requests(self, field):
        messages = [pb.WatchRequest.FromString(one.message) for one in self.requests if one.method == "Watch"]
        return [getattr(message, field) for message in messages if message.HasField(field)]


@pytest.fixture
def etcd():
    with closing(Etcd()) as running:
        yield running


@pytest.fixture
def client(etcd):
    with etcd.client() as connected:
        yield connected


def serve_watches(etcd, refusals=()):
    ids = itertools.count()
    refusals = iter(refusals)

    def serve(request):
        if not pb.WatchRequest.FromString(request.message).HasField("create_request"):
            return
        if error := next(refusals, None):
            reason = f"rpc error: code = {error.code.name.replace('_', '')} desc = {error.text}"
            request.send(pb.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason))
        else:
            request.send(pb.WatchResponse(watch_id=next(ids), created=True, header=HEADER))

    etcd.script = serve


def read_stream(client):
    payload = pb.RangeRequest(key=b"a", range_end=b"z").SerializeToString()
    request = Request(Method.RANGE_STREAM, payload, pb.RangeStreamResponse.FromString, True, None)
    return (part.range_response for part in client.read_stream(request))


# ---- watches


@pytest.mark.parametrize("limit", [0, 4 << 20])
def test_fragments_are_requested_only_if_the_size_of_responses_is_limited(etcd, limit):
    serve_watches(etcd)
    with etcd.client(response_bytes_max=limit) as client:
        client.watch("a")
    assert [create.fragment for create in etcd.watch_requests("create_request")] == [bool(limit)]


def test_a_response_that_etcd_cannot_send_ends_the_watch(etcd, client):
    serve_watches(etcd)
    events, _ = client.watch("a")
    stream = etcd.requests[-1]
    with stream.link.acting():
        fail(stream, errors.from_wire(8, "trying to send message larger than max (2147483648 vs. 2147483647)"))
    with pytest.raises(errors.Refused, match="larger than max"):
        next(events)


def test_a_compacted_watch_is_cancelled(etcd, client):
    serve_watches(etcd)
    for key in ("idle", "late"):
        client.add_watch_callback(key, lambda _: None)
    stream = etcd.requests[-1]
    with stream.link.acting():
        stream.send(pb.WatchResponse(watch_id=1, canceled=True, compact_revision=3))
    (cancel,) = eventually(lambda: etcd.watch_requests("cancel_request"), what="the cancellation")
    assert cancel.watch_id == 1


# ---- concurrent calls


def test_calls_beyond_the_limit_wait_and_renewals_and_probes_pass_them(etcd, client, monkeypatch):
    monkeypatch.setattr(http2, "UNARY_CALLS_MAX", 2)
    etcd.script = lambda request: request.method == "Put" or request.send(pb.LeaseKeepAliveResponse(ID=1, TTL=5))
    puts = [client.submit(Method.PUT, b"") for _ in range(6)]
    client.refresh_lease(1)
    client.wait(probe := client.submit(Method.STATUS, b""))
    assert probe.error is None
    assert [request.method for request in etcd.requests] == ["Put", "Put", "LeaseKeepAlive"]
    etcd.script = lambda request: request.finish()
    for request in etcd.requests[:2]:
        with request.link.acting():
            request.finish()
    for put in puts:
        client.wait(put)
        assert put.error is None


def test_a_cancelled_waiter_loses_no_slot():
    granted = []
    slots = Slots(1, granted.append)
    for item in ("first", "waiting", "granted", "last"):
        slots.request(item)
    for item in ("waiting", "first", "first"):
        slots.release(item)
    assert granted == ["first", "granted"]
    slots.release("granted")
    assert granted == ["first", "granted", "last"]


# ---- outcomes


@pytest.mark.parametrize(
    ("error", "is_ambiguous"),
    [
        (errors.NoSpace(), True),
        (errors.from_wire(8, "grpc: trying to send message larger than max (900 vs. 800)"), True),
        (errors.from_wire(8, "grpc: received message larger than max (900 vs. 800)"), True),
        (errors.from_wire(8, "grpc: received message larger than max (6 vs. 5)"), False),
        (errors.TooManyRequests(), False),
        (errors.NoLeader(), False),
    ],
)
def test_an_error_that_can_follow_the_write_is_ambiguous_and_keeps_its_class(etcd, client, error, is_ambiguous):
    etcd.script = lambda request: fail(request, error)
    with pytest.raises(type(error)) as raised:
        client.put("a", "b")
    for caught in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert (isinstance(caught, errors.Ambiguous), caught.code, caught.text) == (
            is_ambiguous,
            error.code,
            error.text,
        )
    assert len(etcd.requests) == 1


def test_a_promotion_without_a_leader_is_ambiguous(etcd, client):
    etcd.script = lambda request: fail(request, errors.NoLeader)
    with pytest.raises(errors.NoLeader) as raised:
        client.promote_member(2)
    assert isinstance(raised.value, errors.Ambiguous)
    assert len(etcd.requests) == 1


def test_the_quota_of_kvorum_is_not_ambiguous(etcd, client):
    etcd.on_hello = etcd.hello
    etcd.script = lambda request: fail(request, errors.NoSpace)
    with pytest.raises(errors.NoSpace) as raised:
        client.put("a", "b")
    assert type(raised.value) is errors.NoSpace


# ---- tokens


def test_a_snapshot_begins_again_with_a_new_token(etcd, client):
    chunks = [pb.SnapshotResponse(blob=blob) for blob in (b"a", hashlib.sha256(b"a").digest())]
    etcd.script = lambda request: request.finish(*chunks) if etcd.logins > 1 else fail(request, errors.InvalidAuthToken)
    assert client.snapshot(io.BytesIO()) == 33


def test_a_watch_is_created_although_the_users_keep_changing(etcd, client):
    serve_watches(etcd, [errors.InvalidAuthToken, errors.InvalidAuthToken, errors.AuthOldRevision])
    client.watch("a")
    assert etcd.logins == 4


def test_a_watch_ends_if_no_token_is_valid(etcd, client, monkeypatch):
    monkeypatch.setattr("kvorum.core.watch.REFUSED_TOKENS_MAX", 2)
    serve_watches(etcd, itertools.repeat(errors.InvalidAuthToken))
    with pytest.raises(errors.InvalidAuthToken):
        client.watch("a")


def test_a_change_of_users_fails_only_an_incomplete_stream(etcd, client):
    part = pb.RangeStreamResponse(range_response={"kvs": [{"key": b"a"}], "header": HEADER})
    etcd.script = lambda request: (request.send(part), fail(request, errors.AuthOldRevision))
    assert list(read_stream(client)) == [part.range_response]
    part.range_response.ClearField("header")
    with pytest.raises(errors.AuthOldRevision):
        list(read_stream(client))


@pytest.mark.parametrize("is_reader_busy", [False, True])
def test_pages_continue_at_their_revision_with_new_tokens(etcd, client, is_reader_busy):
    keys = [b"a", b"b", b"c"]
    revisions = []

    def serve(request):
        if request.method == "RangeStream":
            fail(request, errors.Unimplemented)
        elif len(revisions) == etcd.logins:  # a token lasts for one page
            fail(request, errors.InvalidAuthToken)
        else:
            page = pb.RangeRequest.FromString(request.message)
            left = [key for key in keys if key >= page.key]
            header = {"revision": 5 + len(revisions)}
            revisions.append(page.revision)
            request.finish(pb.RangeResponse(header=header, kvs=[{"key": left[0]}], count=len(left), more=len(left) > 1))

    etcd.script = serve
    whole = pb.RangeResponse()
    for part in read_stream(client):
        whole.MergeFrom(part)
        if is_reader_busy:
            client.wait(client.submit(Method.STATUS, b""))
    assert whole == pb.RangeResponse(header={"revision": 5}, kvs=[{"key": key} for key in keys], count=3)
    assert revisions == [0, 5, 5]
