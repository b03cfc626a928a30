"""Joining the chunks of a batch, and the parts of a reply."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import zmq

from kvorum import wire
from kvorum._connections import sockets
from kvorum.core.chunks import BrokenChunks, Chunks, Parts
from kvorum.wire import Kind, Method
from tests.timing import HANG_SECONDS

BATCH = wire.encode(Method.RANGE, Kind.REPLY, 0, 7, b"0123456789")


def chunk(piece: bytes, more: int) -> bytes:
    return wire.encode(0, Kind.CHUNK, more, 0, piece)


def test_a_batch_may_be_cut_anywhere_and_the_limit_is_for_each() -> None:
    chunks = Chunks(len(BATCH))
    for at in range(1, len(BATCH) + 1):
        frames = [chunk(BATCH[:at], 1), b"", chunk(BATCH[at:], 0), BATCH, chunk(BATCH, 0)]
        assert [chunks.join(frame) for frame in frames] == [b"", b"", BATCH, BATCH, BATCH]


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (BATCH, "between the chunks"),
        (b"short", "between the chunks"),
        (chunk(b"x", 2), "malformed"),
        (chunk(b"", 1), "malformed"),
        (chunk(b"xy", 0)[:-1], "malformed"),
        (chunk(b"x", 1) + chunk(b"y", 0), "malformed"),
        (wire.encode(Method.RANGE, Kind.CHUNK, 0, 0, b"x"), "malformed"),
        (wire.encode(0, Kind.CHUNK, 0, 7, b"x"), "malformed"),
        (chunk(bytes(96), 1), "more than 100 bytes"),
    ],
)
def test_a_broken_sequence_is_rejected(frame: bytes, reason: str) -> None:
    chunks = Chunks(100)
    chunks.join(chunk(b"first", 1))
    with pytest.raises(BrokenChunks, match=reason):
        chunks.join(frame)


def part(id: int, piece: bytes, total: int | None = None) -> bytes:
    head = b"" if total is None else total.to_bytes(4, "little")
    return wire.encode(Method.RANGE, Kind.PART, bool(head), id, head + piece)


def test_parts_interleave_with_other_replies_and_an_empty_one_drops_its_reply() -> None:
    parts = Parts(10)
    batches = [part(7, b"012", 10), part(8, b"x", 5), BATCH, part(8, b""), part(7, b"3456789"), part(8, b"", 5)]
    assert [parts.join(batch) for batch in batches] == [b"", b"", BATCH, b"", BATCH, b""]


@pytest.mark.parametrize(
    "batch", [part(7, b"x", 5), part(8, b"x"), part(7, bytes(8)), part(7, b"x") + BATCH, part(8, b"", 11)]
)
def test_a_broken_part_is_rejected(batch: bytes) -> None:
    parts = Parts(10)
    parts.join(part(7, b"012", 10))
    with pytest.raises(BrokenChunks):
        parts.join(batch)


@pytest.fixture
def node() -> Iterator[zmq.Socket[bytes]]:
    with zmq.Context() as context, context.socket(zmq.DEALER) as made:
        made.linger, made.sndtimeo = 0, int(HANG_SECONDS * 1000)
        made.bind("tcp://127.0.0.1:*")
        yield made


def test_a_socket_delivers_nothing_after_a_violation(node: zmq.Socket[bytes]) -> None:
    socket = sockets.Socket(node.getsockopt_string(zmq.LAST_ENDPOINT))
    for frame in (chunk(BATCH[:5], 1), chunk(BATCH[5:], 0), chunk(BATCH[:5], 1), BATCH, chunk(BATCH[5:], 0)):
        node.send(frame)
    received = []
    for _ in range(5):
        assert socket.socket.poll(int(HANG_SECONDS * 1000))
        received.append(socket.receive())
    socket.close()
    assert received == [b"", BATCH, b"", None, None]
    assert socket.reason == "sent a batch between the chunks of another"
