"""Whatever part of the apply process meets damage reports it, and the process keeps serving what it can."""

from __future__ import annotations

import pytest

from cluster.apply.damaged_history import WAIT_ELECTIONS, DamagedHistory
from cluster.apply.proposer.store_health import DAMAGED, StoreHealth
from cluster.apply.snapshots.catch_up import REPEAT_TICKS, Replaced, Replayed
from cluster.ipc.message_types import (
    Damaged,
    Fetch,
    History,
    HistoryRequest,
    Install,
    RevisionPart,
    RevisionRequest,
)
from cluster.ipc.snapshot_sources import encode_sources
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage import row_keys
from storage.engine.rocks_errors import StoreDamaged
from storage.state.membership import Contents
from tests.apply.fetching_member import SOURCES, Member
from tests.apply.harness import ELECTION, ApplydHarness, get, proposals, put
from tests.simulation.node import Store

FOUND = StoreDamaged("checksum mismatch")
KEY = (row_keys.LATEST + b"bad", row_keys.LATEST + b"bae")
HISTORY = (row_keys.REVISIONS, bytes([row_keys.REVISIONS[0] + 1]))


def call(method: Method, request, kind: Kind = Kind.CALL) -> bytes:
    return wire.encode(method, kind, 0, 9, request.SerializeToString())


def send(harness: ApplydHarness, frame: bytes) -> None:
    harness.turn(ClientFrame(b"c", frame))


def write(harness: ApplydHarness, frame: bytes) -> None:
    send(harness, frame)
    harness.commit(*proposals(harness))


def damaged(rows: tuple[bytes, bytes]) -> ApplydHarness:
    store = Store()
    harness = ApplydHarness(engine=store)
    harness.attach()
    harness.catch_up()
    for id, key in enumerate((b"bad", b"good", b"bad"), 1):
        write(harness, put(id, key))
    harness.tick(3)
    harness.inbox.clear()
    store.unreadable, store.in_turn = rows, True
    return harness


def expect_report(harness: ApplydHarness, *, stalled: int = 0) -> None:
    harness.tick(1)
    assert harness.sent_to_raft(Damaged)[-1] == Damaged(harness.session, stalled)
    send(harness, call(Method.STATUS, pb.StatusRequest()) + get(10, b"good", serializable=True))
    harness.turn()
    answers = harness.answers()
    assert f"{DAMAGED}: {FOUND}" in pb.StatusResponse.FromString(answers[9][1]).errors
    assert pb.RangeResponse.FromString(answers[10][1]).count == 1


EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
READS = {
    "get": (KEY, call(Method.RANGE, pb.RangeRequest(key=b"bad", serializable=True))),
    "range": (KEY, call(Method.RANGE, EVERYTHING)),
    "stream": (KEY, call(Method.RANGE_STREAM, EVERYTHING, Kind.STREAM_OPEN)),
    "past": (HISTORY, call(Method.RANGE, pb.RangeRequest(key=b"bad", revision=2, serializable=True))),
    "hash": (HISTORY, call(Method.HASH_KV, pb.HashKVRequest())),
}


@pytest.mark.parametrize("read", READS)
def test_a_read_that_meets_damage_fails_alone(read: str) -> None:
    rows, frame = READS[read]
    harness = damaged(rows)
    send(harness, frame)
    harness.turn()
    assert harness.answers()[9] == (Code.UNAVAILABLE, DAMAGED.encode())
    expect_report(harness)


def test_a_status_that_meets_damage_is_answered_without_the_changes() -> None:
    harness = damaged(HISTORY)
    send(harness, call(Method.STATUS, pb.StatusRequest(changes=5)))
    code, payload = harness.answers()[9]
    assert (code, list(pb.StatusResponse.FromString(payload).changes)) == (0, [])
    expect_report(harness)


def test_the_corruption_check_reports_damage() -> None:
    harness = damaged(HISTORY)
    harness.apply.raft.propose(Method.HASH_CHECK, pb.HashCheck())
    harness.commit(*proposals(harness))
    expect_report(harness)


def test_the_sweep_reports_damage_and_fails_a_physical_compaction(monkeypatch) -> None:
    harness = damaged((b"\xfe", b"\xff"))
    monkeypatch.setattr(harness.keyspace, "sweep", lambda: harness.keyspace.engine.get(b"\xfe"))
    harness.apply.space.sweeper.urgent = True
    write(harness, call(Method.COMPACT, pb.CompactionRequest(revision=4, physical=True)))
    harness.turn()
    assert harness.answers()[9][1].startswith(DAMAGED.encode())
    assert not harness.apply.space.sweeper.busy
    expect_report(harness)


def test_a_damaged_store_is_not_defragmented() -> None:
    harness = damaged(KEY)
    harness.apply.health.found(FOUND)
    send(harness, call(Method.DEFRAGMENT, pb.DefragmentRequest()))
    harness.tick(1)
    assert harness.answers()[9][0] == Code.FAILED_PRECONDITION


def test_the_entries_before_one_that_meets_damage_are_applied_and_no_later_ones() -> None:
    harness, pending = damaged(KEY), []
    deletion = call(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"bad", prev_kv=True))
    for frame in (put(4, b"before"), put(5, b"half") + deletion, put(6, b"after")):
        send(harness, frame)
        pending += proposals(harness)
    harness.commit(*pending)
    write(harness, put(7, b"later"))
    assert (list(harness.answers()), harness.keyspace.revision) == ([4], 5)
    assert harness.keyspace.engine.get(row_keys.LATEST + b"half") is None
    expect_report(harness, stalled=1)


# ---- the replacement


def test_only_a_damaged_store_is_replaced_by_an_older_one_or_by_the_log() -> None:
    member = Member(Contents(1, 1, b""))
    member.harness.catch_up()
    for id in (1, 2):
        write(member.harness, put(id, b"key"))
    member.harness.turn(Install(member.session, 0), Install(member.session, 1))
    member.catch_up.health.found(FOUND)
    with pytest.raises(Replaced):
        member.harness.turn(Install(member.session, 1))
    with pytest.raises(Replayed):
        member.harness.turn(Install(member.session, 0))


def test_sources_that_keep_failing_are_tried_less_often_and_a_new_one_at_once() -> None:
    member = Member()
    member.catch_up.health.found(FOUND)
    for _ in range(70):
        member.harness.turn(Fetch(member.session, 40, encode_sources(SOURCES[:1])))
        member.fetcher.going = False
        member.tick(REPEAT_TICKS)
    assert len(member.fetcher.started) == 7
    member.harness.turn(Fetch(member.session, 40, encode_sources(SOURCES)))
    assert len(member.fetcher.started) == 8


# ---- the history of watches


class Feed:
    """Revision 5 is unreadable."""

    def __init__(self) -> None:
        self.served: list[object] = []
        self.sent: list[object] = []
        self.health = StoreHealth(str)
        self.history = DamagedHistory(self, self.health, self.sent.append, ELECTION)

    def handle(self, request, term: int) -> None:
        if request[2] == 5 or (isinstance(request, HistoryRequest) and request.bytes_max > 1):
            raise FOUND
        self.served.append(request)

    def wait(self, *, replacing: bool) -> None:
        for _ in range(WAIT_ELECTIONS * ELECTION):
            self.history.tick(replacing=replacing)


def test_watchers_get_the_readable_history_then_wait_for_a_replacement_and_are_cancelled_without_one() -> None:
    feed = Feed()
    feed.history.handle(HistoryRequest(1, 1, 4, 1000), 1)
    assert (feed.served, feed.health.damage) == ([HistoryRequest(1, 1, 4, 1)], str(FOUND))
    feed.history.handle(HistoryRequest(1, 2, 5, 1000), 1)
    feed.wait(replacing=True)
    assert feed.sent == []
    feed.wait(replacing=False)
    assert feed.sent == [History(1, 2, 5, 4, 6, [])]


def test_a_large_revision_that_meets_damage_does_not_look_complete() -> None:
    feed = Feed()
    feed.history.handle(RevisionRequest(1, 1, 5), 1)
    feed.handle = lambda request, term: feed.served.append(request)
    feed.history.handle(RevisionRequest(1, 1, 5), 1)
    feed.wait(replacing=False)
    assert (feed.served, feed.sent) == ([], [RevisionPart(1, 1, 5, 0, 6, [])])
