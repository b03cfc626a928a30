"""The window of a snapshot transfer: the real sender behind a simulated link, on a simulated clock."""

from __future__ import annotations

import heapq
import itertools
import random

import pytest

from cluster.apply.proposer.callers import Caller
from cluster.apply.snapshots import sender
from cluster.apply.snapshots.pieces import Pieces, SourceFailed
from cluster.apply.snapshots.sender import BUSY, NO_SPACE, PIECE_BYTES, WAIT_ELECTIONS, WINDOW_MAX
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._shared.window import QUEUE_SECONDS_MAX
from kvorum.wire import Kind, Method
from storage.sizes.memory import derive
from tests.apply.snapshots.sender_harness import ELECTION, SenderHarness

SMALL_PIECE_BYTES, SILENCE_SECONDS = 64, 11.0


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """The link charges each of them as a whole piece."""
    monkeypatch.setattr(sender, "PIECE_BYTES", SMALL_PIECE_BYTES)


class Network(SenderHarness):
    """A source, and the Link to it. The export is slow if `stalls`: it has data only when the fetcher waits."""

    def __init__(self, pieces: int, round_trip: float, mb_per_second: float, *, stalls: bool = False) -> None:
        super().__init__()
        self.dice = random.Random(pieces)
        self.data = self.dice.randbytes(pieces * SMALL_PIECE_BYTES - 5 + 32)
        self.round_trip, self.piece_seconds, self.stalls = round_trip, PIECE_BYTES / mb_per_second / 1e6, stalls
        self.now = self.free_at = self.longest_queue = self.jitter = 0.0
        self.copies = lambda: 1
        self.in_flight = self.most_in_flight = self.refusals = self.overtaken = 0
        self._unexported = (len(self.data) - 32).to_bytes(8, "little") + self.data
        self._arrivals: list[tuple[float, int, wire.Record]] = []
        self._order, self._newest = itertools.count(), 0

    def send(self, call: int, request: pb.SnapshotRequest, deadline: float) -> None:
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        caller = self.caller(call)
        try:
            self.snapshots.read(caller, request.SerializeToString())
        except errors.KvorumError as error:
            self.refusals += 1
            self.answer(caller, error.code, error.text.encode())
        self._export(0 if self.stalls else len(self._unexported))

    def _export(self, size: int) -> None:
        self.snapshots.turn()
        self.exports[0].data += self._unexported[:size]
        self._unexported = self._unexported[size:]
        self.snapshots.turn()

    def answer(self, caller: Caller, status: int, payload: bytes) -> None:
        is_piece = not status and pb.SnapshotResponse.FromString(payload).blob
        self.free_at = max(self.free_at, self.now) + (self.piece_seconds if is_piece else 0)
        self.longest_queue = max(self.longest_queue, self.free_at - self.now)
        record = wire.Record(Method.SNAPSHOT, Kind.REPLY, status, caller.id, payload)
        for _ in range(self.copies()):
            due = self.free_at + self.round_trip + self.dice.random() * self.jitter
            heapq.heappush(self._arrivals, (due, next(self._order), record))

    def receive(self, deadline: float) -> list[wire.Record]:
        while not self._arrivals and self._unexported:
            self._export(self.dice.randrange(8 * SMALL_PIECE_BYTES))
        if not self._arrivals or self._arrivals[0][0] > deadline:
            raise SourceFailed("it does not answer")
        due, _, record = heapq.heappop(self._arrivals)
        self.overtaken += record.id < self._newest
        self.now, self._newest = max(self.now, due), max(self._newest, record.id)
        self.in_flight -= 1
        return [record]

    def begin_transfer(self) -> Pieces:
        return Pieces(self, lambda: self.now, SILENCE_SECONDS, pb.SnapshotRequest(member=2))

    def transfer(self) -> None:
        pieces, received = self.begin_transfer(), bytearray()
        while len(received) < len(self.data):
            received += pieces.next()
        assert received == self.data
        assert self.transfers == [2, (2, True)]


@pytest.mark.parametrize("round_trip", [0.0, 0.001, 0.05, 0.2])
@pytest.mark.parametrize("mb_per_second", [1, 4, 12, 125])
def test_a_transfer_fills_the_link_and_keeps_its_queue_short(round_trip: float, mb_per_second: float) -> None:
    count = 200 + 10 * int(mb_per_second)
    network = Network(count, round_trip, mb_per_second)
    network.transfer()
    assert network.now < 2 * count * network.piece_seconds + 10 * round_trip
    assert network.longest_queue <= 2 * (QUEUE_SECONDS_MAX + network.piece_seconds)
    assert (network.in_flight, network.refusals) == (0, 0), "nothing is requested beyond the end"


@pytest.mark.parametrize("round_trip", [0.05, 0.4])
def test_a_fast_link_needs_few_round_trips_and_bounded_memory(round_trip: float) -> None:
    network = Network(10 * WINDOW_MAX, round_trip, 10_000)
    network.transfer()
    assert network.now / network.round_trip < 22
    assert (network.most_in_flight, network.refusals) == (WINDOW_MAX, 0)


def test_a_slow_link_has_one_request_at_a_time() -> None:
    network = Network(50, 0.05, 1)
    network.transfer()
    assert network.most_in_flight == 1


def test_the_window_shrinks_when_the_link_becomes_slow() -> None:
    network = Network(1000, 0.05, 300)
    pieces = network.begin_transfer()
    for _ in range(300):
        pieces.next()
    assert network.in_flight > 50
    network.piece_seconds *= 30
    for _ in range(2 * WINDOW_MAX):
        pieces.next()
    assert network.free_at - network.now <= QUEUE_SECONDS_MAX


@pytest.mark.parametrize("count", [430, 1000])
def test_the_source_hears_from_a_member_whose_link_becomes_slow(count: int) -> None:
    network = Network(count, 0.2, 10_000)
    pieces = network.begin_transfer()
    received = b"".join(pieces.next() for _ in range(200))
    network.piece_seconds = 0.5
    while len(received) < len(network.data):
        network.snapshots.tick(int(network.now * ELECTION))
        received += pieces.next()
    assert received == network.data


@pytest.mark.parametrize("stalls", [False, True])
def test_responses_may_be_duplicated_and_reordered(stalls: bool) -> None:
    network = Network(300, 0.05, 300, stalls=stalls)
    network.jitter, network.copies = 0.02, lambda: network.dice.choice([1, 2])
    network.transfer()
    assert network.overtaken > 50


def test_a_lost_response_fails_the_transfer_after_the_pieces_before_it() -> None:
    network, responses = Network(300, 0.05, 300), itertools.count(-2)
    network.copies = lambda: int(next(responses) != 100)
    pieces = network.begin_transfer()
    assert b"".join(pieces.next() for _ in range(100)) == network.data[: 100 * SMALL_PIECE_BYTES]
    with pytest.raises(SourceFailed, match="does not answer"):
        pieces.next()


def test_a_source_of_an_earlier_release_lets_one_request_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sender, "WINDOW_MAX", 1)
    network = Network(300, 0.05, 300, stalls=True)
    network.transfer()
    assert network.refusals > 10


def test_all_waiting_requests_of_a_member_are_answered() -> None:
    harness, calls = SenderHarness(), range(WINDOW_MAX)
    id = harness.begin(member=2)
    for call in calls:
        harness.ask(call, id)
    with pytest.raises(errors.Refused, match=BUSY.text):
        harness.ask(WINDOW_MAX, id)
    harness.tick(WAIT_ELECTIONS * ELECTION)
    assert not any(harness.told(call).blob for call in calls)
    for call in calls:
        harness.ask(call, id)
    harness.snapshots.abort_all(errors.Unavailable(NO_SPACE))
    assert {harness.refused(call) for call in calls} == {NO_SPACE}
    assert harness.transfers == [2, (2, False)]


@pytest.mark.parametrize("mib", [256, 512, 1024, 4096, 65536])
def test_the_windows_of_all_clients_fit_into_the_memory(mib: int, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = derive(mib << 20)
    monkeypatch.setattr(sender, "SIZES", sizes)
    monkeypatch.setattr(sender, "PIECE_BYTES", PIECE_BYTES)
    assert sender.window_for(0) >= 4
    assert sender.window_for(0) * PIECE_BYTES <= min(sizes.unread / 2 / sizes.exports, sizes.unread / 6)
