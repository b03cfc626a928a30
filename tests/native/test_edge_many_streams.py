"""Connections with tens of thousands of streams. The client writes raw frames, because h2 needs quadratic time."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import h2.settings
import hpack
import pytest

from native import edge
from native.edge import Edge, Limits, record

from .edges import Answering, Peer, frame, stepped

UNLIMITED = (1 << 32) - 1
HEAD = {":method": "POST", ":scheme": "http", ":path": "/test.Echo/Topic", "content-type": "application/grpc"}
BLOCK = hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*pair) for pair in HEAD.items()])
STREAMS = range(1, 100_000, 2)


class RawClient:
    """Discards what it reads. The edge responds to each call with a record of the kind `response`, if there is one."""

    def __init__(self, to: Edge, response: int | None) -> None:
        self.edge, self.response = to, response
        self.socket, theirs = socket.socketpair()
        self.socket.setblocking(False)
        to.adopt(theirs.detach())
        self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0))

    def send(self, data: bytes, *, reads: bool = True) -> int:
        """Send until the edge reads no more. Returns how many bytes are left."""
        left, idle = memoryview(data), 0
        while idle < 3:
            before = self.edge.stats()
            with contextlib.suppress(BlockingIOError):
                left = left[self.socket.send(left) :]
            begun = [event[0] for event in self.edge.poll(0).events if event[5] == edge.BEGUN]
            if self.response is not None:
                self.edge.deliver(b"".join(record(self.response, call) for call in begun))
            with contextlib.suppress(BlockingIOError):
                while reads and self.socket.recv(1 << 20):
                    pass
            idle = idle + 1 if self.edge.stats() == before else 0
        return len(left)


@contextlib.contextmanager
def connected(response: int | None) -> Iterator[RawClient]:
    with stepped(Limits(streams_max=UNLIMITED, reset_burst=100, reset_rate=1)) as (to, _):
        client = RawClient(to, response)
        with client.socket:
            yield client


def calls(streams: range) -> bytes:
    return b"".join(frame(1, 4, stream, BLOCK) for stream in streams)


def let_calls_age(to: Edge) -> None:
    """Make a call with a deadline of YOUNG_MS. When the edge has ended it, no earlier call is young."""
    with contextlib.closing(Peer(to, Answering(to))) as peer:
        assert peer.result(peer.call(b"", "/test.Echo/Silent", grpc_timeout="100m"))[1] == "context deadline exceeded"


def test_no_limit_is_announced_as_in_grpc_go() -> None:
    with stepped(Limits(streams_max=UNLIMITED)) as stepping:
        peer = Peer(*stepping)
        peer.echo()
        assert h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS not in peer.h2.remote_settings
        peer.close()


@pytest.mark.parametrize("response", [edge.HEADERS, None, edge.END], ids=["established", "waiting", "ended"])
def test_a_client_may_cancel_all_its_calls_at_once(response: int | None) -> None:
    with connected(response) as client:
        client.send(calls(STREAMS))
        assert client.edge.stats()["streams"] == (0 if response == edge.END else len(STREAMS))
        if response is None:
            let_calls_age(client.edge)
        others = int(response is None)
        client.send(b"".join(frame(3, 0, stream, b"\0\0\0\x08") for stream in STREAMS))
        client.send(calls(range(STREAMS.stop + 1, STREAMS.stop + 2)))
        stats = client.edge.stats()
        assert (stats["floods"], stats["connections"], stats["calls"]) == (0, 1, len(STREAMS) + 1 + others)
        assert stats["streams"] <= 1


def test_a_client_that_reads_nothing_gets_backpressure_without_a_limit_of_streams() -> None:
    with connected(edge.END) as client:
        assert client.send(calls(range(1, 400_000, 2)), reads=False)
        assert 100_000 < client.edge.stats()["streams"] < 125_000
