"""The transport to a client URL, against the frames that proxies send (RFC 9113, and gRPC's PROTOCOL-HTTP2.md)."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import io
import itertools
import os
import select
import threading
from contextlib import closing
from socket import create_server

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from kvorum import aio, errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.socket_thread import GrpcSocket
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.errors import Code
from kvorum.sync.client import Client
from kvorum.wire import Kind, Method
from tests.kvorum._connections.grpc.http2_peer import ANY_STREAM, GRPC, Peer
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS

OPTIONS = GrpcOptions(keepalive_timeout_seconds=HANG_SECONDS)
TOO_LARGE = GRPC | {"grpc-status": "8", "grpc-message": "grpc: received message larger than max (3 vs. 2)"}


@pytest.fixture
def peer():
    with closing(Peer()) as running:
        yield running


@pytest.fixture
def client(peer):
    with Client([ClientUrl(peer.url, OPTIONS)], timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as connected:
        yield connected


def links_of(peer):
    return [request.link.number for request in peer.requests]


def put_all(client, count):
    calls = [client.submit(Method.PUT, pb.PutRequest(key=b"%d" % key).SerializeToString()) for key in range(count)]
    for call in calls:
        client.wait(call)
    return [call.error for call in calls]


# ---- GOAWAY


@pytest.mark.parametrize("code", [ErrorCodes.NO_ERROR, ErrorCodes.ENHANCE_YOUR_CALM])
@pytest.mark.parametrize("announces", [False, True])
@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_write_above_the_last_stream_goes_to_the_next_connection(peer, client, code, announces, hangs_up):
    def reject(request):
        if announces:
            request.link.goaway(ANY_STREAM)
        request.link.goaway(request.stream - 2, code)
        if hangs_up:
            request.link.hang_up()

    client.put("a", "b")
    peer.first(reject)
    client.put("a", "b")
    assert links_of(peer) == [0, 0, 1]
    assert peer.links[0].closed.wait(HANG_SECONDS)


def test_an_accepted_write_is_completed_although_the_connection_ends_at_once(peer, client):
    peer.first(lambda request: (request.link.goaway(request.stream), request.finish(), request.link.hang_up()))
    client.put("a", "b")
    client.put("a", "b")
    assert links_of(peer) == [0, 1]


@pytest.mark.parametrize("last_stream", [3, ANY_STREAM])
def test_an_accepted_write_without_a_response_is_ambiguous(peer, client, last_stream):
    peer.first(lambda request: (request.link.goaway(last_stream), request.link.hang_up()))
    with pytest.raises(errors.ConnectionLost):
        client.put("a", "b")
    client.put("a", "b")
    assert links_of(peer) == [0, 1]


def test_goaway_cannot_disown_a_stream_with_a_response(peer, client):
    peer.first(lambda request: (request.headers(GRPC), request.link.goaway(0)))
    with pytest.raises(errors.Ambiguous):
        client.put("a", "b")
    assert links_of(peer) == [0]


@pytest.mark.parametrize("streams_max", [1, 100])
def test_each_write_is_applied_once_with_few_requests_per_connection(peer, client, streams_max):
    applied = []

    def serve(request):
        if request.stream == 9:
            request.link.goaway(9)
        if request.stream <= 9:
            applied.append(int(pb.PutRequest.FromString(request.message).key))
            request.finish()

    peer.script, peer.streams_max = serve, streams_max
    assert put_all(client, 20) == [None] * 20
    assert sorted(applied) == list(range(20))


def test_a_write_does_not_follow_goaway_to_another_cluster(peer, client):
    peer.on_hello = lambda request: peer.hello(request, cluster=1 + request.link.number)
    peer.first(lambda request: request.link.goaway(request.stream - 2))
    with pytest.raises(errors.Refused, match="belongs to cluster 2"):
        client.put("a", "b")
    assert links_of(peer) == [0]


def test_a_proxy_that_allows_only_hello_is_named(peer, client):
    peer.on_hello = lambda request: (request.link.goaway(request.stream), peer.hello(request))
    call = client.submit(Method.PUT, b"")
    while len(peer.links) < 2:
        client.drive(0.01)
    assert "requests per connection" in client._channel.endpoints.reasons()
    assert (call.finished, peer.requests) == (False, [])


def test_a_proxy_that_allows_only_a_login_is_named(peer):
    peer.script = lambda request: request.link.goaway(request.stream)
    endpoints = [ClientUrl(peer.url, OPTIONS)]
    with Client(endpoints, timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS, user="a", password="b") as client:
        client.submit(Method.PUT, b"")
        while "requests per connection" not in client._channel.endpoints.reasons():
            assert len(peer.links) < 10
            client.drive(0.01)


def test_a_connection_is_replaced_when_its_stream_ids_run_out(peer, client, monkeypatch):
    monkeypatch.setattr("kvorum._connections.grpc.http2.STREAM_ID_MAX", 7)
    for _ in range(4):
        client.put("a", "b")
    assert links_of(peer) == [0, 0, 0, 1]


@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_streamed_range_outlives_goaway(peer, client, hangs_up):
    keys = [b"%d" % number for number in range(30)]  # more parts than the first grant allows

    def stream(request):
        request.link.goaway(request.stream)
        request.finish(*(pb.RangeStreamResponse(range_response={"kvs": [{"key": key}]}) for key in keys))
        if hangs_up:
            request.link.hang_up()

    peer.first(stream)
    received = []
    for part in client.stream(pb.RangeRequest(key=b"a")):
        received += [kv.key for kv in part.kvs]
        client.put("a", "b")
    assert received == keys
    assert links_of(peer) == [0] + [1] * len(keys)
    assert peer.links[0].closed.wait(HANG_SECONDS)


@pytest.mark.parametrize("ending", ["reader", "server"])
def test_a_streamed_range_can_end_early_after_goaway(peer, client, ending):
    peer.first(lambda request: (request.link.goaway(request.stream), request.send(pb.RangeStreamResponse())))
    parts = client.stream(pb.RangeRequest(key=b"a"))
    next(parts)
    if ending == "reader":
        parts.close()
    else:
        with peer.links[0].acting():
            peer.links[0].hang_up()
        with pytest.raises(errors.ConnectionLost):
            next(parts)
    client.put("a", "b")
    assert peer.links[0].closed.wait(HANG_SECONDS)


@pytest.mark.parametrize("fault", ["goes away", "hangs up", "rejects", "refuses"])
def test_a_snapshot_outlives_goaway(peer, client, fault):
    blobs = [b"%d" % number for number in range(10)]
    checksum = hashlib.sha256(b"".join(blobs)).digest()
    chunks = [pb.SnapshotResponse(blob=blob, remaining_bytes=9 - at) for at, blob in enumerate(blobs)]

    def serve(request):
        if request.method == "Put":
            request.finish()
        elif len(peer.requests) == 1 and fault == "rejects":
            request.link.goaway(request.stream - 2)
        elif len(peer.requests) == 1 and fault == "refuses":
            request.reset(ErrorCodes.REFUSED_STREAM)
        else:
            request.link.goaway(request.stream)
            request.finish(*chunks, pb.SnapshotResponse(blob=checksum))
            if fault == "hangs up":
                request.link.hang_up()

    peer.script = serve
    file = io.BytesIO()
    client.snapshot(file, progress=lambda *_: client.put("a", "b"))
    assert file.getvalue() == b"".join(blobs) + checksum
    client.put("a", "b")
    assert all(link.closed.wait(HANG_SECONDS) for link in peer.links[:-1])


def test_the_asyncio_client_reads_a_snapshot_after_goaway(peer):
    chunks = [pb.SnapshotResponse(blob=blob) for blob in (b"a", hashlib.sha256(b"a").digest())]
    peer.first(lambda request: (request.link.goaway(request.stream), request.finish(*chunks)))

    async def download():
        endpoints = [ClientUrl(peer.url, OPTIONS)]
        async with aio.Client(endpoints, timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client:
            return await client.snapshot(io.BytesIO())

    assert asyncio.run(download()) == 33


# ---- RST_STREAM


@pytest.mark.parametrize("code", [ErrorCodes.NO_ERROR, ErrorCodes.REFUSED_STREAM, ErrorCodes.ENHANCE_YOUR_CALM, 99])
def test_after_a_reset_a_write_is_ambiguous_and_a_read_is_sent_again(peer, client, code):
    """Also after REFUSED_STREAM, which HAProxy sends for a request that it has passed on."""
    peer.first(lambda request: request.reset(code))
    with pytest.raises(errors.Ambiguous, match=getattr(code, "name", "error 99")):
        client.put("a", "b")
    peer.first(lambda request: request.reset(code))
    client.get("a")
    assert [request.method for request in peer.requests] == ["Put", "Range", "Range"]


def test_a_write_that_is_refused_before_its_end_is_sent_again(peer, client):
    refused = []

    def refuse(request):
        if request.method == "Put" and not refused:
            refused.append(request)
            request.reset(ErrorCodes.REFUSED_STREAM)

    peer.on_headers = refuse
    client.put("a", bytes(500_000))
    assert (len(refused), len(peer.requests)) == (1, 1)


def test_a_write_that_is_refused_for_a_lowered_limit_is_sent_again(peer, client):
    def serve(request):
        if len(peer.requests) == 2:
            request.link.h2.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: 1})
            request.reset(ErrorCodes.REFUSED_STREAM)
            peer.requests[0].finish()
        elif len(peer.requests) > 2:
            request.finish()

    peer.script = serve
    assert put_all(client, 2) == [None, None]
    assert len(peer.requests) == 3


def test_a_reset_after_the_trailers_changes_nothing(peer, client):
    def deny_early(request):
        if request.method == "Put":
            request.headers(GRPC | {"grpc-status": "7", "grpc-message": "etcdserver: permission denied"}, last=True)
            request.reset(ErrorCodes.NO_ERROR)

    peer.on_headers = deny_early
    with pytest.raises(errors.PermissionDenied):
        client.put("a", bytes(500_000))


# ---- unary calls


def test_calls_go_on_while_the_server_changes_the_size_of_its_header_table(peer, client):
    for size in (4096, 100, 0, 0, 4096, 200):
        client.put("a", "b")
        with peer.links[0].acting():
            peer.links[0].h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: size})
        for _ in range(3):
            client.get("a")
            client.put("a", "b")
    assert [request.method for request in peer.requests] == (["Put"] + ["Range", "Put"] * 3) * 6
    assert set(links_of(peer)) == {0}


def test_large_and_small_requests_share_the_window(peer, client):
    values = [bytes([number]) * size for number, size in enumerate((300_000, 1, 70_000, 1, 16_375, 200_000))]
    calls = [client.submit(Method.PUT, pb.PutRequest(key=b"a", value=value).SerializeToString()) for value in values]
    for call in calls:
        client.wait(call)
        assert call.error is None
    assert sorted(pb.PutRequest.FromString(request.message).value for request in peer.requests) == values


def test_a_second_response_is_an_error(peer, client):
    peer.first(lambda request: request.finish(pb.PutResponse(), pb.PutResponse()))
    with pytest.raises(errors.Ambiguous, match="exactly one response"):
        client.put("a", "b")


def test_a_cancelled_call_frees_its_stream_or_is_never_sent(peer):
    def put(id):
        return Method.PUT, Kind.CALL, 0, id, b"%d" % id

    def cancel(id):
        return Method.PUT, Kind.STREAM_CLOSE, 0, id, b""

    peer.streams_max = 1
    peer.first(lambda _: None)
    with closing(GrpcSocket(ClientUrl(peer.url, OPTIONS))) as socket:
        exchange(socket, HELLO)
        socket.send(b"".join(wire.encode(*put(id)) for id in (2, 3, 4)))
        eventually(lambda: peer.requests, what="the first put")
        assert exchange(socket, cancel(3), cancel(2)).id == 4
    assert [request.message for request in peer.requests] == [b"2", b"4"]


def test_calls_that_wait_when_the_connection_ends_go_to_the_next(peer, client):
    peer.streams_max = 1
    peer.first(lambda request: request.link.hang_up())
    first, *others = put_all(client, 5)
    assert (type(first), others) == (errors.ConnectionLost, [None] * 4)
    assert links_of(peer) == [0, 1, 1, 1, 1]


def test_a_socket_tells_whether_a_response_has_arrived_in_part(peer):
    """The client then does not take a slow link for an outage."""

    def begin(request):
        request.headers(GRPC)
        request.link.h2.send_data(request.stream, b"\0\0\0\0\4ab")

    peer.first(begin)
    with closing(GrpcSocket(ClientUrl(peer.url, OPTIONS))) as socket:
        exchange(socket, HELLO)
        assert not socket.is_receiving
        socket.send(wire.encode(*PUT))
        eventually(lambda: socket.is_receiving)
        (request,) = peer.requests
        with request.link.acting():
            request.link.h2.send_data(request.stream, b"cd")
            request.headers({"grpc-status": "0"}, last=True)
        assert exchange(socket).payload == b"abcd"
        assert not socket.is_receiving


# ---- statuses


@pytest.mark.parametrize(
    ("headers", "kind", "code", "text"),
    [
        ({":status": "400"}, errors.Ambiguous, Code.INTERNAL, "400 Bad Request"),
        ({":status": "401"}, errors.Refused, Code.UNAUTHENTICATED, "401"),
        ({":status": "403"}, errors.Refused, Code.PERMISSION_DENIED, "403"),
        ({":status": "404"}, errors.Refused, Code.UNIMPLEMENTED, "404"),
        ({":status": "413"}, errors.Ambiguous, Code.UNKNOWN, "413"),
        ({":status": "429"}, errors.Ambiguous, Code.UNAVAILABLE, "429"),
        ({":status": "502", "content-type": "text/html"}, errors.Ambiguous, Code.UNAVAILABLE, "502 Bad Gateway"),
        (GRPC | {":status": "503"}, errors.Ambiguous, Code.UNAVAILABLE, "503"),
        ({":status": "200", "content-type": "text/html"}, errors.Ambiguous, Code.UNKNOWN, "text/html"),
        (GRPC | {"content-type": "application/grpc-web"}, errors.Ambiguous, Code.UNKNOWN, "grpc-web"),
        (GRPC, errors.Ambiguous, Code.UNAVAILABLE, "without a gRPC status"),
        (GRPC | {"grpc-status": "0"}, errors.Ambiguous, Code.INTERNAL, "exactly one response"),
        (GRPC | {"grpc-status": "x"}, errors.Ambiguous, Code.UNKNOWN, "gRPC status"),
        (GRPC | {"grpc-status": "256"}, errors.Ambiguous, Code.UNKNOWN, "gRPC status 256"),
        (GRPC | {"grpc-status": "9" * 5000}, errors.Ambiguous, Code.UNKNOWN, "gRPC status"),
        (TOO_LARGE, errors.RequestTooLarge, Code.RESOURCE_EXHAUSTED, "larger than max"),
        ({":status": "204", "grpc-status": "7"}, errors.Refused, Code.PERMISSION_DENIED, "gRPC status 7"),
        (GRPC | {"grpc-status": "3", "grpc-message": "%C3%BC 5% %ff"}, errors.Refused, 3, "ü 5% \ufffd"),
    ],
)
def test_the_error_for_a_response_with_only_headers(peer, client, headers, kind, code, text):
    peer.first(lambda request: request.headers(headers, last=True))
    with pytest.raises(kind, match=text) as caught:
        client.put("a", "b")
    assert (caught.value.code, len(peer.requests)) == (code, 1)


def test_an_informational_response_and_a_subtype_are_accepted(peer, client):
    def respond(request):
        request.headers({":status": "103"})
        request.headers(GRPC | {"content-type": "application/grpc+proto"})
        request.finish(pb.PutResponse(header={"revision": 7}))

    peer.first(respond)
    assert client.put("a", "b").header.revision == 7


@pytest.mark.parametrize("status", ["200", "301", "401", "403", "404", "405"])
def test_a_proxy_may_pass_on_only_etcds_services(peer, client, status):
    peer.on_hello = lambda request: request.headers({":status": status, "content-type": "text/html"}, last=True)
    client.put("a", "b")
    assert [request.method for request in peer.requests] == ["MemberList", "Put"]


def test_an_outage_does_not_hide_the_cluster_of_an_etcd(peer, client):
    def serve(request):
        if request.link.number == 1:
            request.headers({":status": "502"}, last=True)
        elif request.method == "MemberList":
            request.finish(pb.MemberListResponse(header={"cluster_id": 1 + request.link.number}))
        else:
            request.link.goaway(request.stream - 2)

    peer.script = serve
    peer.on_hello = lambda request: request.headers(GRPC | {"grpc-status": "12"}, last=True)
    with pytest.raises(errors.Refused, match="belongs to cluster 3"):
        client.put("a", "b")
    assert [request.link.number for request in peer.requests if request.method == "Put"] == [0]


def test_authentication_does_not_hide_the_cluster_of_an_etcd(peer):
    """The second connection leads to another cluster, which has the same user but does not know the token."""
    logins, applied = set(), []

    def serve(request):
        link = request.link.number
        if request.method == "Authenticate":
            logins.add(link)
            request.finish(pb.AuthenticateResponse(header={"cluster_id": 1 + link}, token="t"))
        elif link not in logins:
            request.headers(GRPC | {"grpc-status": "16", "grpc-message": errors.InvalidAuthToken.text}, last=True)
        elif link == 0:
            request.link.goaway(request.stream - 2)
        else:
            applied.append(request)
            request.finish()

    peer.script = serve
    peer.on_hello = lambda request: request.headers(GRPC | {"grpc-status": "12"}, last=True)
    endpoints = [ClientUrl(peer.url, OPTIONS)]
    with (
        Client(endpoints, timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS, user="a", password="b") as client,
        pytest.raises(errors.Refused, match="belongs to cluster 2, not 1"),
    ):
        client.put("a", "b")
    assert not applied


def test_a_forward_proxy_in_the_environment_is_not_used(peer, client, monkeypatch):
    with closing(Peer()) as forward:
        for name in ("HTTPS_PROXY", "https_proxy", "http_proxy"):
            monkeypatch.setenv(name, forward.url)
        client.put("a", "b")
    assert (len(peer.links), forward.links) == (1, [])


# ---- watches


class Watching:
    """Serves the watch requests of a peer. `keys` has the watches that exist, by ID."""

    def __init__(self, peer):
        self.keys, self.ids, self.progress_requests = {}, itertools.count(), 0
        peer.script = self.serve

    def serve(self, request):
        message = pb.WatchRequest.FromString(request.message)
        if message.HasField("cancel_request"):
            del self.keys[message.cancel_request.watch_id]
        elif message.HasField("progress_request"):
            self.progress_requests += 1
        elif message.create_request.key == b"huge":
            request.headers({name: value for name, value in TOO_LARGE.items() if name not in GRPC}, last=True)
        elif message.create_request.key == b"denied":
            request.send(pb.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason="denied"))
        else:
            self.stream, id = request, next(self.ids)
            self.keys[id] = message.create_request.key
            request.send(pb.WatchResponse(watch_id=id, created=True, header={"revision": 1}))

    def send(self, *responses):
        with self.stream.link.acting():
            for response in responses:
                self.stream.send(response)


def test_more_watches_than_the_limit_on_streams(peer, client):
    peer.streams_max, server = 1, Watching(peer)
    watches = {key: client.watch(key) for key in (b"a", b"b", b"c")}
    with pytest.raises(errors.Refused, match="denied"):
        client.watch("denied")
    watches.pop(b"b")[1]()
    eventually(lambda: len(server.keys) == 2, what="the cancellation")
    changes = {id: {"kv": {"key": key, "mod_revision": 2}} for id, key in server.keys.items()}
    server.send(*(pb.WatchResponse(watch_id=id, events=[event]) for id, event in changes.items()))
    assert [next(events).key for events, _ in watches.values()] == [b"a", b"c"]


def test_a_watch_that_is_too_large_ends_no_other(peer, client):
    server = Watching(peer)
    events, _ = client.watch("a")
    with pytest.raises(errors.RequestTooLarge):
        client.watch("huge")
    eventually(lambda: 1 in server.keys, what="the resumed watch")
    server.send(pb.WatchResponse(watch_id=1, events=[{"kv": {"key": b"a", "mod_revision": 2}}]))
    assert next(events).key == b"a"


def exchange(socket, *records):
    """Send records, and return the next one that arrives."""
    assert socket.send(b"".join(wire.encode(*record) for record in records))
    while (batch := socket.receive()) is None:
        assert select.select(socket.fds, [], [], HANG_SECONDS)[0]
    (record,) = wire.decode(batch)
    return record


def test_a_new_watch_gets_no_progress_that_was_requested_before_it(peer):
    def create(id):
        request = pb.WatchRequest(create_request={"key": b"a", "start_revision": 1}).SerializeToString()
        return (Method.WATCH, Kind.STREAM_OPEN, 0, id, b""), (Method.WATCH, Kind.STREAM_MESSAGE, 0, id, request)

    def progress(id):
        return Method.WATCH, Kind.STREAM_MESSAGE, 0, id, pb.WatchRequest(progress_request={}).SerializeToString()

    server = Watching(peer)
    with closing(GrpcSocket(ClientUrl(peer.url, OPTIONS))) as socket:
        exchange(socket, *create(1))
        exchange(socket, progress(1), *create(2))
        socket.send(wire.encode(*progress(2)))
        eventually(lambda: server.progress_requests == 2, what="both requests")
        server.send(*(pb.WatchResponse(watch_id=-1, header={"revision": revision}) for revision in (1, 2)))
        records = exchange(socket), exchange(socket)
    revisions = {record.id: pb.WatchResponse.FromString(record.payload).header.revision for record in records}
    assert revisions == {1: 1, 2: 2}


# ---- the life of a socket

HELLO = Method.HELLO, Kind.CALL, 0, 1, b""
PUT = Method.PUT, Kind.CALL, 0, 2, b""


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_closed_or_forgotten_socket_ends_its_thread_and_its_connection(peer, is_closed):
    before = set(threading.enumerate())
    socket = GrpcSocket(ClientUrl(peer.url, OPTIONS))
    (thread,) = (thread for thread in set(threading.enumerate()) - before if thread.name == "kvorum-grpc")
    exchange(socket, HELLO)
    if is_closed:
        socket.close()
    else:
        del socket
    thread.join(HANG_SECONDS)
    assert (thread.is_alive(), peer.links[0].closed.wait(HANG_SECONDS)) == (False, True)


def test_a_socket_that_is_closed_in_the_tls_handshake_ends_its_connection_without_the_collector():
    with create_server(("127.0.0.1", 0)) as frozen:
        frozen.settimeout(HANG_SECONDS)
        url = ClientUrl(f"https://127.0.0.1:{frozen.getsockname()[1]}", OPTIONS)
        with closing(GrpcSocket(url)) as socket, frozen.accept()[0] as accepted:
            accepted.settimeout(HANG_SECONDS)
            assert accepted.recv(1)
            gc.disable()
            try:
                socket.close()
                while accepted.recv(1 << 16):  # raises TimeoutError if the connection stays open
                    pass
            finally:
                gc.enable()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_neither_ends_the_connection_nor_keeps_it_open(peer):
    socket = GrpcSocket(ClientUrl(peer.url, OPTIONS))
    exchange(socket, HELLO)
    (has_closed, closes), (may_exit, exits) = os.pipe(), os.pipe()
    if not (child := os.fork()):
        try:
            socket.close()
            del socket
            gc.collect()
            os.write(closes, b"!")
            select.select([may_exit], [], [], HANG_SECONDS)
        finally:
            os._exit(0)
    try:
        assert select.select([has_closed], [], [], HANG_SECONDS)[0]
        assert exchange(socket, PUT).status == 0
        socket.close()
        assert peer.links[0].closed.wait(HANG_SECONDS / 2)
    finally:
        os.write(exits, b"!")
        os.waitpid(child, 0)
        for descriptor in (has_closed, closes, may_exit, exits):
            os.close(descriptor)
