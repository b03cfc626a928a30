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
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._shared import window
from kvorum.core.ending import ClientClosed
from kvorum.core.read_ahead import ReadAhead
from kvorum.core.snapshot import SnapshotReader
from kvorum.ctl.backup.agent import source
from kvorum.wire import PROTOCOL, Method
from tests.kvorum.fake import CLUSTER, FakeNode

PIECE_BYTES, ROUND_TRIP = 64, 0.2
PATIENT = {"timeout": 60, "dial_timeout": 60}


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


@pytest.fixture
def growing_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """The window also grows on a busy machine."""
    for name in "QUEUE_SECONDS_MIN", "QUEUE_SECONDS_MAX":
        monkeypatch.setattr(window, name, 60)


@pytest.mark.usefixtures("growing_window")
@pytest.mark.parametrize("save", [save_sync, save_async, back_up])
def test_a_token_may_expire_with_requests_in_flight(save, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "SnapshotScan", Mock())
    export = Export(16)
    in_flight = []
    received = ReadAhead.received

    def count_in_flight(ahead: ReadAhead, *arguments):
        in_flight.append(len(ahead._in_flight))
        return received(ahead, *arguments)

    monkeypatch.setattr(ReadAhead, "received", count_in_flight)

    def respond(record) -> bytes:
        if export.pieces in (100, 105, 395):
            node.tokens.clear()
        return export.respond(record.payload).SerializeToString()

    with FakeNode(respond) as node:
        node.users["root"] = "secret"
        assert save(node.address, user="root", password="secret", **PATIENT) == export.whole
        assert node.logins >= 4
        assert max(in_flight) >= export.window


@pytest.mark.parametrize("save", [save_sync, save_async])
def test_a_request_that_was_sent_ahead_times_out(save) -> None:
    export = Export(16)

    def respond(record) -> bytes | None:
        return export.respond(record.payload).SerializeToString() if export.pieces < 50 else None

    with FakeNode(respond) as node, pytest.raises((errors.DeadlineExceeded, errors.Unreachable)):
        save(node.address, timeout=0.3)


class ExportingNode(FakeNode):
    """`later_hello` is its response to Hello on all connections but the first."""

    def __init__(self, later_hello=None) -> None:
        self.export = Export(16)
        self.later_hello = later_hello
        self.methods: dict[bytes, set[int]] = {}  # by connection
        super().__init__(lambda record: self.export.respond(record.payload).SerializeToString())

    def _calls(self, peer: bytes, frame: bytes) -> None:
        self.methods.setdefault(peer, set()).update(record.method for record in wire.decode(frame))
        is_first = peer == next(iter(self.methods))
        self.hello = None if is_first or self.later_hello is None else lambda _: self.later_hello
        super()._calls(peer, frame)


@pytest.mark.usefixtures("growing_window")
@pytest.mark.parametrize("save", [save_sync, save_async])
def test_pieces_are_requested_ahead_on_a_second_connection(save) -> None:
    with ExportingNode() as node:
        node.users["root"] = "secret"
        assert save(node.address, user="root", password="secret", **PATIENT) == node.export.whole
    first, second = node.methods.values()
    assert Method.SNAPSHOT not in first
    assert Method.AUTHENTICATE not in second
    assert max(map(count_requests, node.batches)) > 1


def count_requests(batch: list[wire.Record]) -> int:
    return sum(record.method == Method.SNAPSHOT for record in batch)


@pytest.mark.usefixtures("growing_window")
@pytest.mark.parametrize("save", [save_sync, save_async])
@pytest.mark.parametrize("cluster", [CLUSTER, CLUSTER + 1])
def test_a_snapshot_shares_the_connection_if_a_second_one_leads_elsewhere(save, cluster: int) -> None:
    other = pb.HelloResponse(header=pb.ResponseHeader(cluster_id=cluster, member_id=0xB2), protocol=PROTOCOL)
    with ExportingNode(other.SerializeToString()) as node:
        assert save(node.address, **PATIENT) == node.export.whole
    assert [Method.SNAPSHOT in methods for methods in node.methods.values()] == [True, False]
    assert max(map(count_requests, node.batches)) == 1


def test_the_next_snapshot_avoids_a_member_that_cannot_serve(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.core.endpoints.REDIAL_SECONDS", 60)

    async def save_twice() -> None:
        async with kvorum.aio.client(endpoints, spread=False, **PATIENT) as client:
            with pytest.raises(errors.NoLeader):
                await client.snapshot(io.BytesIO())
            assert await client.snapshot(io.BytesIO()) == len(node.export.whole)

    with FakeNode(lambda _: errors.NoLeader()) as unfit, ExportingNode() as node:
        endpoints = [unfit.address, node.address]
        with kvorum.client(endpoints, spread=False, **PATIENT) as client:
            with pytest.raises(errors.NoLeader):
                client.snapshot(io.BytesIO())
            assert client.snapshot(io.BytesIO()) == len(node.export.whole)
        node.export = Export(16)
        asyncio.run(save_twice())


def test_closing_a_client_ends_its_snapshot() -> None:
    async def save() -> None:
        client = kvorum.aio.client(node.address, **PATIENT)
        begun = asyncio.Event()
        saving = asyncio.create_task(client.snapshot(io.BytesIO(), progress=lambda *_: begun.set()))
        await begun.wait()
        await client.close()
        await saving

    with ExportingNode() as node:
        client = kvorum.client(node.address, **PATIENT)
        with pytest.raises(ClientClosed):
            client.snapshot(io.BytesIO(), progress=lambda *_: client.close())
        with pytest.raises((ClientClosed, errors.ConnectionLost, errors.Unreachable)):
            asyncio.run(save())
