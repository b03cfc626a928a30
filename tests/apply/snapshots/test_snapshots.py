"""Snapshots at an apply process, and at a gateway between an edge and that: who gets what, and every end but the good
one. No processes: exports are what the test puts into them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace

import pytest
from google.protobuf.message import Message

from cluster import version
from cluster.apply.proposer.callers import Caller
from cluster.apply.snapshots.sender import (
    BUSY,
    MEMBER_SNAPSHOTS_MAX,
    NO_SIZE,
    NO_SPACE,
    PIECE_BYTES,
    SILENCE_ELECTIONS,
    TOO_MANY,
    UNKNOWN,
    WAIT_ELECTIONS,
    ExportOptions,
    window_for,
)
from cluster.gateway.snapshot_streams import BLOB_BYTES, HOLD_TICKS, SnapshotStreams
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.sizes.memory import SIZES
from tests.apply.exports import DATABASE, WHOLE
from tests.apply.snapshots.sender_harness import ELECTION, SenderHarness


@pytest.mark.parametrize("part", [1 << 30, 70_001])
def test_pieces_come_one_by_one_as_they_are_asked_for_and_the_checksum_last(part: int) -> None:
    harness = SenderHarness()
    id = harness.begin()
    (export,) = harness.exports
    export.part = part
    export.give()
    left, found, sizes = len(DATABASE), b"", []
    while harness.snapshots:
        harness.ask(1, id)
        piece = harness.told(1)
        found += piece.blob
        sizes.append(len(piece.blob))
        left = max(0, left - len(piece.blob))
        assert piece == pb.SnapshotResponse(remaining_bytes=left, blob=piece.blob, version=version.ETCD)
        assert len(export.data) >= len(WHOLE) - len(found) - PIECE_BYTES, "no more than one piece is read ahead"
    assert found == WHOLE
    assert sizes == [PIECE_BYTES] * 3 + [4096, 32]
    assert export.closed
    with pytest.raises(errors.Unavailable, match=UNKNOWN.text):
        harness.ask(1, id)


def test_an_export_begins_when_what_was_applied_is_on_disk() -> None:
    harness = SenderHarness()
    harness.durable, harness.applied = 4, 5
    harness.begin()
    assert harness.exports == []
    for harness.durable in (5, 6):
        harness.snapshots.turn()
    (export,) = harness.exports
    assert export.order == ExportOptions(5)


def test_whoever_waits_is_answered_when_there_is_something_or_after_a_while() -> None:
    harness = SenderHarness()
    harness.durable = -1
    id = harness.begin()
    harness.ask(1, id)
    harness.tick(WAIT_ELECTIONS * ELECTION - 1)
    assert harness.answers == {}
    harness.tick(1)
    assert harness.told(1) == pb.SnapshotResponse(version=version.ETCD)  # nothing yet
    harness.durable = 1
    harness.snapshots.turn()
    for call in range(window_for(0)):
        harness.ask(2 + call, id)
    with pytest.raises(errors.Refused, match=BUSY.text):
        harness.ask(2 + window_for(0), id)
    (export,) = harness.exports
    export.give(WHOLE[:-1])
    harness.snapshots.turn()
    assert harness.told(2).blob == WHOLE[:PIECE_BYTES]


def test_who_is_silent_is_given_up_and_who_holds_is_not() -> None:
    harness = SenderHarness()
    silent, holding = harness.begin(), harness.begin()
    for _ in range(3):
        harness.tick(SILENCE_ELECTIONS * ELECTION // 2)
        harness.ask(1, holding, hold=True)
        assert harness.told(1) == pb.SnapshotResponse()
    assert [export.closed for export in harness.exports] == [True, False]
    assert len(harness.snapshots) == 1
    with pytest.raises(errors.Unavailable, match=UNKNOWN.text):
        harness.ask(1, silent)


def test_a_client_cancels_its_own_and_no_other() -> None:
    harness = SenderHarness()
    id = harness.begin()
    for wrong in ({"identity": b"other"}, {"cancel": True, "identity": b"other"}):
        with pytest.raises(errors.Unavailable, match=UNKNOWN.text):
            harness.ask(1, id, **wrong)  # type: ignore[arg-type]
    harness.ask(1, id, cancel=True)
    assert harness.told(1) == pb.SnapshotResponse()
    assert harness.exports[0].closed
    assert not harness.snapshots


def test_too_many_at_once_are_refused() -> None:
    harness = SenderHarness()
    ids = {harness.begin() for _ in range(SIZES.exports)}
    assert len(ids) == SIZES.exports
    with pytest.raises(errors.Unavailable, match=TOO_MANY.text):
        harness.begin()
    harness.ask(1, ids.pop(), cancel=True)
    harness.told(1)
    assert harness.begin() not in ids


@pytest.mark.parametrize("members", [(0, 5), (5, 0)])
def test_clients_and_members_have_separate_limits(members: tuple[int, int]) -> None:
    harness = SenderHarness()
    for member in members:
        limit = MEMBER_SNAPSHOTS_MAX if member else SIZES.exports
        for number in range(limit):
            harness.begin(member=member * (number + 2))
        with pytest.raises(errors.Unavailable, match=TOO_MANY.text):
            harness.begin(member=member)
    assert len(harness.exports) == SIZES.exports + MEMBER_SNAPSHOTS_MAX


def test_a_member_that_begins_again_frees_the_slot_of_its_earlier_transfer() -> None:
    harness = SenderHarness()
    harness.begin(member=4)
    for _ in range(2 * MEMBER_SNAPSHOTS_MAX):
        harness.begin(member=5)
    assert len(harness.snapshots) == 2


@pytest.mark.parametrize("member", [0, 5])
def test_a_disconnected_client_frees_its_slot_at_once(member: int) -> None:
    harness = SenderHarness()
    for number in range(2 * SIZES.exports):
        harness.begin(b"%d" % number, member=member)
        harness.gone.add(b"%d" % number)
    harness.begin(b"connected")
    assert [export.closed for export in harness.exports] == [True] * 2 * SIZES.exports + [False]
    assert harness.transfers == ([member, (member, False)] * 2 * SIZES.exports if member else [])
    harness.gone.add(b"connected")
    harness.tick(1)
    assert harness.exports[-1].closed


def break_off(harness: SenderHarness) -> str:
    harness.exports[0].give(WHOLE[: PIECE_BYTES // 2])
    harness.exports[0].ended = True
    return "broken off"


def say_nothing(harness: SenderHarness) -> str:
    harness.exports[0].ended = True
    return "broken off"


def say_why(harness: SenderHarness) -> str:
    harness.exports[0].give(b"could not be started: for a reason", NO_SIZE)
    return "for a reason"


def full(harness: SenderHarness) -> str:
    harness.snapshots.abort_all(errors.Unavailable(NO_SPACE, errors.Code.RESOURCE_EXHAUSTED))
    return "no space left"


@pytest.mark.parametrize("fail", [break_off, say_nothing, say_why, full])
@pytest.mark.parametrize("early", [False, True])
def test_an_export_that_fails_is_told_to_its_client_now_or_when_it_asks(
    fail: Callable[[SenderHarness], str], early: bool
) -> None:
    harness = SenderHarness()
    id, other = harness.begin(), harness.begin(identity=b"other")
    if early:
        harness.ask(1, id)
    text = fail(harness)
    harness.snapshots.turn()
    if not early:
        harness.ask(1, id)
    assert text in harness.refused(1)
    assert harness.exports[0].closed
    assert len(harness.snapshots) == 1
    if fail is not full:
        harness.exports[1].give()
        harness.ask(2, other, b"other")
        assert harness.told(2).blob


def test_an_export_that_cannot_be_started_is_told() -> None:
    harness = SenderHarness()
    harness.refuse = OSError(24, "too many open files")
    id = harness.begin()
    harness.ask(1, id)
    assert "too many open files" in harness.refused(1)
    assert not harness.snapshots


def test_a_member_gets_files_of_a_store_that_has_the_entry_it_needs() -> None:
    harness = SenderHarness()
    harness.applied = 5
    with pytest.raises(errors.Unavailable, match="not applied"):
        harness.begin(member=3, applied=6)
    assert len(harness.snapshots) == 0
    harness.durable = 5
    id = harness.begin(member=3, applied=5, have=["a", "b"])
    (export,) = harness.exports
    assert export.order == ExportOptions(5, 3, ("a", "b"))
    export.give(bytes(4 + 32), 4)
    for number in range(2):
        harness.ask(number, id)
    assert harness.transfers == [3, (3, True)]
    harness.begin(member=2)
    harness.tick(SILENCE_ELECTIONS * ELECTION)
    assert harness.transfers[2:] == [2, (2, False)]


# ---- the gateway's part


class Apply:
    """Asked by the gateway; and the edge, told by it."""

    node = b"secret"

    def __init__(self) -> None:
        self.asked: deque[tuple[pb.SnapshotRequest, Callable[[int, bytes], None]]] = deque()
        self.sent: list[pb.SnapshotResponse] = []
        self.ended: list[tuple[int, int, str]] = []
        self.calls = SnapshotStreams(self, self)  # type: ignore[arg-type]

    def call(
        self, method: int, request: Message | bytes, then: Callable[[int, bytes], None], token: bytes, id: int
    ) -> None:
        assert method == Method.SNAPSHOT
        assert isinstance(request, pb.SnapshotRequest)
        self.asked.append((request, then))

    def send(self, id: int, payload: bytes) -> None:
        self.sent.append(pb.SnapshotResponse.FromString(payload))

    def end(self, id: int, status: int = 0, text: str = "") -> None:
        self.ended.append((id, status, text))

    def answer(self, **response: object) -> pb.SnapshotRequest:
        """The oldest request. Returns it."""
        request, then = self.asked.popleft()
        then(0, pb.SnapshotResponse(**response).SerializeToString())  # type: ignore[arg-type]
        return request

    def begun(self, id: int = 1 << 32) -> int:
        self.calls.begin(id, b"")
        assert self.answer(snapshot=5) == pb.SnapshotRequest()
        return id


NEXT, CANCEL, HOLD = (
    pb.SnapshotRequest(snapshot=5),
    pb.SnapshotRequest(snapshot=5, cancel=True),
    pb.SnapshotRequest(snapshot=5, hold=True),
)


def test_a_piece_becomes_etcds_messages() -> None:
    apply = Apply()
    id = apply.begun()
    assert apply.answer() == NEXT  # nothing yet
    assert apply.sent == []
    data = DATABASE[: 2 * BLOB_BYTES + 4096]
    assert apply.answer(blob=data, remaining_bytes=0) == NEXT
    assert [(len(one.blob), one.remaining_bytes, one.version) for one in apply.sent] == [
        (BLOB_BYTES, BLOB_BYTES + 4096, version.ETCD),
        (BLOB_BYTES, 4096, version.ETCD),
        (4096, 0, version.ETCD),
    ]
    assert apply.ended == []
    assert apply.answer(blob=bytes(32)) == NEXT
    assert apply.sent[-1] == pb.SnapshotResponse(blob=bytes(32), version=version.ETCD)
    assert apply.ended == [(id, 0, "")]
    assert not apply.calls
    assert not apply.asked


def test_a_slow_client_is_given_nothing_and_its_snapshot_is_held() -> None:
    apply = Apply()
    id = apply.begun()
    apply.calls.block(id, True)
    apply.answer(blob=bytes(4096), remaining_bytes=4096)  # was under way
    assert len(apply.sent) == 1
    assert not apply.asked
    for tick in range(1, HOLD_TICKS + 1):
        apply.calls.tick(tick)
    assert apply.answer() == HOLD
    assert not apply.asked
    apply.calls.block(id, False)
    assert apply.answer() == NEXT


def test_a_client_that_goes_takes_its_snapshot_along() -> None:
    apply = Apply()
    id = apply.begun()
    apply.calls.cancel(id)
    apply.answer(blob=bytes(4096), remaining_bytes=0)  # of nobody
    assert apply.sent == []
    assert [request for request, _ in apply.asked] == [CANCEL]
    apply.calls.block(id, True)
    apply.calls.cancel(id)  # no call of ours


def test_a_client_that_goes_before_its_snapshot_has_begun_takes_it_along_too() -> None:
    apply = Apply()
    apply.calls.begin(1 << 32, b"")
    apply.calls.cancel(1 << 32)
    assert len(apply.asked) == 1
    apply.answer(snapshot=5)
    assert apply.answer() == CANCEL
    assert not apply.asked


@pytest.mark.parametrize("begun", [False, True])
def test_what_apply_says_is_wrong_ends_the_call(begun: bool) -> None:
    apply = Apply()
    if begun:
        apply.begun()
    else:
        apply.calls.begin(1 << 32, b"")
    apply.asked.popleft()[1](14, b"lost")
    assert apply.ended == [(1 << 32, 14, "lost")]
    assert not apply.calls


def test_a_gateway_that_stops_says_so() -> None:
    apply = Apply()
    id = apply.begun()
    apply.calls.stop()
    assert apply.ended == [(id, errors.Stopped.code, errors.Stopped.text)]
    assert apply.asked[-1][0] == CANCEL


def test_a_snapshot_whose_flush_never_ends_is_refused_in_the_end() -> None:
    harness = SenderHarness()
    caller = Caller(b"c", 1, Method.SNAPSHOT)
    harness.applied = 5
    harness.snapshots.begin(caller, pb.SnapshotRequest())
    id = pb.SnapshotResponse.FromString(harness.answers[1][1]).snapshot
    for tick in range(1, SILENCE_ELECTIONS * ELECTION + 1):
        if harness.snapshots:
            harness.snapshots.tick(tick)
            if tick % (WAIT_ELECTIONS * ELECTION) == 1:
                harness.snapshots.request(replace(caller, id=1 + tick), pb.SnapshotRequest(snapshot=id))
    assert not harness.snapshots
    assert b"could not be started" in harness.answers[max(harness.answers)][1]
