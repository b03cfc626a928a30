"""Several pieces of a snapshot in flight: on a simulated link, and with the clients at a fake node."""

from __future__ import annotations

import asyncio
import hashlib
import io
import itertools
import random
import threading
from collections import deque
from contextlib import closing
from unittest.mock import Mock

import pytest

import kvorum.aio
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared import window
from kvorum.backup_agent import source
from kvorum.core.call import Call
from kvorum.core.channel import SUSPECT_CALLS, Channel
from kvorum.core.connection import Connection, Phase
from kvorum.core.endpoints import Endpoints, parse
from kvorum.core.login import NEVER
from kvorum.core.read_ahead import ReadAhead
from kvorum.core.snapshot import SnapshotReader
from kvorum.wire import Method
from tests.client.fake import FakeNode

PIECE_BYTES, ROUND_TRIP = 64, 0.2


class Export:
    """A node's side of a snapshot of 400 pieces. The last one is as long as the checksum."""

    def __init__(self, window: int) -> None:
        self.window = window
        self.left = random.Random(1).randbytes(400 * PIECE_BYTES - 32)
        self.whole = self.left + hashlib.sha256(self.left).digest()
        self.pieces = 0

    def respond(self, payload: bytes) -> pb.SnapshotResponse:
        request = pb.SnapshotRequest.FromString(payload)
        assert self.pieces <= 400, "nothing is requested after the checksum"
        if not request.snapshot:
            return pb.SnapshotResponse(snapshot=5, window=self.window)
        if request.hold or request.cancel:
            return pb.SnapshotResponse()
        self.pieces += 1
        blob = self.left[:PIECE_BYTES] or self.whole[-32:]
        self.left = self.left[PIECE_BYTES:]
        return pb.SnapshotResponse(blob=blob, remaining_bytes=len(self.left))


class Link:
    def __init__(self, window: int, piece_seconds=lambda number: 0.0) -> None:
        self.export = Export(window)
        self.piece_seconds = piece_seconds
        self.now = self.free_at = 0.0
        self.most_in_flight = 0
        self.sent_at: list[float] = []

    def send(self, payload: bytes) -> tuple[float, pb.SnapshotResponse]:
        self.sent_at.append(self.now)
        response = self.export.respond(payload)
        self.free_at = max(self.free_at, self.now) + (self.piece_seconds(self.export.pieces) if response.blob else 0)
        return self.free_at + ROUND_TRIP, response

    def transfer(self, reorder=list) -> None:
        reader = SnapshotReader()
        ahead = ReadAhead(reader)
        in_flight: deque[tuple[float, pb.SnapshotResponse]] = deque()
        received = b""
        while not reader.done:
            since = self.now
            in_flight += reorder([self.send(request.payload) for request in ahead.requests(since)])
            self.most_in_flight = max(self.most_in_flight, len(in_flight), 1)
            due, response = in_flight.popleft() if in_flight else self.send(reader.next_request().payload)
            self.now = max(self.now, due)
            received += b"".join(ahead.received(response, since, self.now))
        assert received == self.export.whole


@pytest.mark.parametrize(
    ("announced", "used", "round_trips"), [(0, 1, 402), (4, 4, 104), (128, 128, 13), (999, 128, 13)]
)
def test_a_fast_link_gets_the_window_of_the_node(announced: int, used: int, round_trips: int) -> None:
    link = Link(announced)
    link.transfer()
    assert (link.most_in_flight, round(link.now / ROUND_TRIP)) == (used, round_trips)


def test_a_slow_link_has_one_request_at_a_time() -> None:
    link = Link(128, lambda number: 2.0)
    link.transfer()
    assert link.most_in_flight == 1


def test_the_node_hears_from_a_client_whose_link_becomes_slow() -> None:
    link = Link(128, lambda number: 2.0 * (number > 200))
    link.transfer()
    assert link.most_in_flight >= 128
    assert max(later - earlier for earlier, later in itertools.pairwise(link.sent_at)) < 3


def test_requests_may_reach_the_node_in_another_order() -> None:
    Link(128).transfer(reversed)


def test_a_repeated_piece_is_an_error() -> None:
    with pytest.raises(errors.Unavailable, match="do not fit together"):
        Link(128).transfer(lambda responses: responses[:1] * len(responses))


@pytest.mark.parametrize(
    ("method", "calls", "phase"),
    [
        (Method.RANGE, 1, Phase.READY),
        (Method.RANGE, SUSPECT_CALLS, Phase.DRAINING),
        (Method.SNAPSHOT, 1, Phase.DRAINING),
    ],
)
def test_one_call_that_times_out_behind_chunks_leaves_the_snapshot_its_connection(method, calls, phase) -> None:
    rng = random.Random(1)
    channel = Channel(Endpoints(parse(["a:1", "b:1"]), rng), rng)
    connection = channel.current = Connection(channel.via, 0, 1)
    connection.phase = Phase.READY
    channel.submit(Call(Method.SNAPSHOT, b"", NEVER), 0)
    for _ in range(calls):
        channel.submit(Call(method, b"", 10), 0)
    channel.next_batch()
    channel.tick(10)
    assert (len(channel.finished), connection.phase) == (calls, phase)


def save_sync(address: str, **options) -> bytes:
    with kvorum.client(address, **options) as client:
        client.snapshot(file := io.BytesIO())
    return file.getvalue()


def save_async(address: str, **options) -> bytes:
    async def save() -> bytes:
        async with kvorum.aio.client(address, **options) as client:
            await client.snapshot(file := io.BytesIO())
        return file.getvalue()

    return asyncio.run(save())


def back_up(address: str, **options) -> bytes:
    with (
        kvorum.client(address, **options) as client,
        closing(source.ClusterMember(client, threading.Event())) as member,
    ):
        return b"".join(member.snapshot())


@pytest.mark.parametrize("save", [save_sync, save_async, back_up])
def test_a_token_may_expire_with_requests_in_flight(save, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "SnapshotScan", Mock())
    for name in "QUEUE_SECONDS_MIN", "QUEUE_SECONDS_MAX":  # the window also grows on a busy machine
        monkeypatch.setattr(window, name, 60)
    export = Export(16)

    def respond(record) -> bytes:
        if export.pieces in (100, 105, 395):
            node.tokens.clear()
        return export.respond(record.payload).SerializeToString()

    with FakeNode(respond) as node:
        node.users["root"] = "secret"
        assert save(node.address, user="root", password="secret") == export.whole
        assert node.logins >= 4
        assert max(map(len, node.batches)) > 2


@pytest.mark.parametrize("save", [save_sync, save_async])
def test_a_request_that_was_sent_ahead_times_out(save) -> None:
    export = Export(16)

    def respond(record) -> bytes | None:
        return export.respond(record.payload).SerializeToString() if export.pieces < 50 else None

    with FakeNode(respond) as node, pytest.raises((errors.DeadlineExceeded, errors.Unreachable)):
        save(node.address, timeout=0.3)
