"""Every stream ends with its reason, and a watch stream first gets its final notifications or its bookmarks."""

import json
import re

import pytest
from wsproto.events import CloseConnection

from cluster.gateway.gateway_link import Disconnected, WatchFrame
from cluster.gateway.http.http1 import STALLED_SECONDS
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.ipc.message_types import BEHIND, Tick
from cluster.ipc.shared_records import BOOKMARK, BOOKMARK_HEAD
from cluster.runtime.stop_times import DISMISSAL_SECONDS, STREAMS_SECONDS
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native import edge
from storage.sizes.memory import SIZES
from tests.gateway.harness import CALL, Said, World
from tests.gateway.http.jsonclient import Client
from tests.gateway.http.sockets import CREATE, Socket


def ended(error):
    return Said(edge.END, error.code, error.text.encode())


def progress(watch_id, revision):
    return pb.WatchResponse(header={"revision": revision}, watch_id=watch_id).SerializeToString()


def bookmark(watch_id, revision=0, stream=CALL):
    """Without a revision, its withdrawal."""
    response = progress(watch_id, revision) if revision else b""
    return wire.encode(Method.WATCH, BOOKMARK, 0, stream, BOOKMARK_HEAD.pack(watch_id) + response)


def with_bookmarks():
    """A stream of which only watcher 2 has a bookmark, at revision 9."""
    world = World()
    world.link.ends_streams = False
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.arrives(WatchFrame(bookmark(1, 5) + bookmark(2, 5) + bookmark(2, 9) + bookmark(1)))
    assert world.front.said == {}
    return world


def leave(world):
    world.link.reports.raft = {"trouble": BEHIND}
    for _ in range(12):
        world.arrives(Tick())


def stop(world):
    world.gateway.drain()
    world.run()


@pytest.mark.parametrize("cause", [leave, stop])
def test_the_watch_process_is_asked_once_and_has_the_last_word(cause):
    world = with_bookmarks()
    cause(world)
    (request,) = [record for record in world.link.watch if record.kind == Kind.STREAM_CLOSE]
    assert (request.status, world.front.said) == (errors.Stopped.code, {})
    final = wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, CALL, progress(2, 11))
    world.arrives(WatchFrame(final + wire.encode(*request)))
    world.now += STREAMS_SECONDS
    world.run()
    assert world.front.said == {CALL: [Said(edge.SEND, 0, progress(2, 11)), ended(errors.Stopped)]}
    assert world.gateway.dispatcher.stream_count == 0


@pytest.mark.parametrize("cause", [leave, stop])
def test_bookmarks_replace_a_watch_process_that_does_not_respond(cause):
    world = with_bookmarks()
    cause(world)
    world.now += DISMISSAL_SECONDS
    world.run()
    assert world.front.said == {CALL: [Said(edge.SEND, 0, progress(2, 9)), ended(errors.Stopped)]}
    assert world.link.watch[-1] == wire.Record(Method.WATCH, Kind.STREAM_CLOSE, 0, CALL, b"")


@pytest.mark.parametrize("fault", ["exits", "hangs", "is full"])
def test_bookmarks_replace_a_watch_process_that_has_failed(fault, monkeypatch):
    world = with_bookmarks()
    if fault == "exits":
        world.arrives(Disconnected("watch"))
    elif fault == "hangs":
        world.link.watch_ticks = lambda: 0
        for _ in range(120):
            world.arrives(Tick())
    else:
        monkeypatch.setattr(SIZES, "unsent", 1)
        world.link.refusing = "watch"
        for _ in range(2):
            world.event(edge.MESSAGE, CALL, payload=b"request")
    error = errors.TooManyRequests if fault == "is full" else CONNECTION_LOST
    assert world.front.said == {CALL: [Said(edge.SEND, 0, progress(2, 9)), ended(error)]}


def test_bookmarks_end_with_their_stream():
    world = with_bookmarks()
    world.event(edge.CANCELLED, CALL, method=Method.WATCH)
    world.arrives(WatchFrame(bookmark(3, 9) + bookmark(2)))
    assert world.gateway.dispatcher.watches._bookmarks == {}


def test_at_a_stop_streams_that_may_finish_end_last():
    world = World()
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE)
    world.event(edge.CALL, CALL + 2, method=Method.RANGE_STREAM)
    world.event(edge.CALL, CALL + 4, method=Method.PUT)
    stop(world)
    world.event(edge.BEGUN, CALL + 6, method=Method.WATCH)
    world.run()
    world.run()
    assert list(world.front.said) == [CALL + 6]
    world.now += STREAMS_SECONDS
    world.run()
    assert world.front.said == {CALL + more: [ended(errors.Stopped)] for more in (0, 2, 6)}


@pytest.mark.parametrize("path", ["/v3/watch", "/v3/lease/keepalive"])
@pytest.mark.parametrize("request_text", ["", "{}"])
def test_a_json_stream_ends_as_a_complete_response(path, request_text):
    world = World()
    client = Client(world)
    chunk = f"2\r\n{request_text}\r\n" if request_text else ""
    client.send(f"POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}".encode())
    stop(world)
    world.now += STREAMS_SECONDS
    world.run()
    head, _, body = client.got().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 503")
    assert b"Content-Length: %d" % len(body) in head
    assert (json.loads(body)["error"]["message"], client.closed) == (errors.Stopped.text, True)


def test_a_json_keep_alive_stream_ends_after_its_renewal_in_flight():
    world = World()
    client = Client(world)
    client.send(b"POST /v3/lease/keepalive HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n")
    stop(world)
    assert not client.closed
    world.applied(world.link.apply[-1], pb.LeaseKeepAliveResponse(TTL=5).SerializeToString())
    assert re.search(rb'"TTL":"5".*server stopped.*\r\n0\r\n\r\n$', client.got(), re.DOTALL)
    assert client.closed


@pytest.mark.parametrize(
    ("seconds", "has_read_since", "is_awaited"),
    [(STALLED_SECONDS / 2, False, True), (2 * STALLED_SECONDS, True, True), (2 * STALLED_SECONDS, False, False)],
)
def test_a_stop_waits_for_a_json_watch_only_if_its_client_reads(seconds, has_read_since, is_awaited):
    world = World()
    world.link.ends_streams = False
    client = Client(world)
    client.post("/v3/watch", CREATE.encode())
    world.event(edge.BLOCKED, client.id)
    world.now += seconds
    world.run()
    if has_read_since:
        world.event(edge.WRITABLE, client.id)
        world.event(edge.BLOCKED, client.id)
    stop(world)
    assert client.closed != is_awaited


def test_a_json_watch_gets_its_bookmark_its_reason_and_the_last_chunk():
    world = World()
    client = Client(world)
    client.post("/v3/watch", CREATE.encode())
    world.arrives(WatchFrame(bookmark(2, 9, world.link.watch[-1].id)))
    world.arrives(Disconnected("watch"))
    *_, notification, _, error, last, end, nothing = client.got().split(b"\r\n")
    assert json.loads(notification) == {"result": {"header": {"revision": "9"}, "watch_id": "2"}}
    assert (json.loads(error)["error"]["code"], last, end, nothing) == (CONNECTION_LOST.code, b"0", b"", b"")


@pytest.mark.parametrize(("path", "requests"), [("/v3/watch", [CREATE]), ("/v3/watch", []), ("/v3/kv/range", ["{}"])])
def test_a_websocket_ends_with_its_reason_and_a_close_frame(path, requests):
    world = World()
    socket = Socket(Client(world), path)
    if requests:
        socket.say(*requests)
    stop(world)
    reason, close = socket.told()
    assert errors.Stopped.text in reason.data
    assert (close, socket.client.closed) == (CloseConnection(1000, ""), True)
