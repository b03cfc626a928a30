"""Members with other data than the majority are found, named, and stop serving."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.apply.corruption import Hash, corrupt, corrupt_state
from cluster.ipc.message_types import Propose
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.engine.base import Batch
from storage.proposal_format import PROPOSAL_HEAD, pack_proposal
from storage.state.hashes import SUM_LEVEL
from tests.apply.harness import ApplydHarness, get, proposals, put
from tests.support.stores import entry


@pytest.mark.parametrize(
    ("hashes", "wrong"),
    [
        ({}, []),
        ({1: (5, 7), 2: (5, 7), 3: (5, 7)}, []),
        ({1: (5, 7), 2: (5, 8), 3: (5, 7)}, [2]),
        ({1: (5, 7), 2: (5, 8)}, [0]),
        ({1: (5, 7), 2: (5, 8), 3: (5, 9)}, [0]),
        ({1: (5, 7), 2: (5, 7), 3: (6, 8)}, []),
    ],
)
def test_the_majority_is_right(hashes: dict[int, tuple[int, int]], wrong: list[int]) -> None:
    """Of three voters. Without a majority no member can be named, and other compaction points can't be compared."""
    assert corrupt({member: Hash(*each) for member, each in hashes.items()}, 3) == wrong


def test_learners_are_compared_and_have_no_vote() -> None:
    assert corrupt({1: Hash(5, 7), 2: Hash(5, 8), 3: Hash(5, 8)}, 1, {2, 3}) == [2, 3]
    assert corrupt({1: Hash(5, 7), 2: Hash(5, 8), 3: Hash(5, 8)}, 2, {3}) == [0]


RIGHT = {"entry": 9, "keys_hash": 1, "leases_hash": 2, "lease_index_hash": 3}
OWN_METHODS = (Method.HASH_CHECK, Method.ALARM)
INCONSISTENT = {**RIGHT, "keys_hash": 4, "inconsistent": True}


@pytest.mark.parametrize(
    ("answers", "wrong"),
    [
        ([RIGHT, RIGHT, RIGHT], []),
        ([RIGHT, {}, RIGHT], []),
        ([RIGHT, {}, {}], []),
        ([RIGHT, RIGHT, {**RIGHT, "lease_index_hash": 0}], []),
        ([RIGHT, RIGHT, {**RIGHT, "keys_hash": 4}], [3]),
        ([RIGHT, RIGHT, {**RIGHT, "leases_hash": 4}], [3]),
        ([RIGHT, RIGHT, {**RIGHT, "lease_index_hash": 4}], [3]),
        ([RIGHT, {}, {**RIGHT, "keys_hash": 4}], [0]),
        ([RIGHT, INCONSISTENT, INCONSISTENT], [2, 3]),
        ([{}, {}, INCONSISTENT], [3]),
        ([INCONSISTENT, INCONSISTENT, INCONSISTENT], [0]),
    ],
)
def test_the_newest_state_is_compared_among_members_that_report_it(answers: list[Any], wrong: list[int]) -> None:
    """{} is the answer of an earlier version."""
    assert corrupt_state({member: pb.HashCheck(**each) for member, each in enumerate(answers, 1)}, 3) == wrong


def sent(harness: ApplydHarness) -> list[tuple[Propose, int, Any]]:
    """The proposals with their methods and messages."""
    found = []
    for proposal in proposals(harness):
        (record,) = (each for each in wire.decode(proposal.data[PROPOSAL_HEAD:]) if each.method in OWN_METHODS)
        shape = pb.HashCheck if record.method == Method.HASH_CHECK else pb.AlarmRequest
        found.append((proposal, record.method, shape.FromString(record.payload)))
    return found


def reported(harness: ApplydHarness, member: int, check: pb.HashCheck) -> None:
    """Another member's answer is committed."""
    batch = wire.encode(Method.HASH_CHECK, Kind.CALL, 0, 0, check.SerializeToString())
    harness.commit(Propose(harness.session, 1, pack_proposal(member, 1, harness.index + 1, batch)))


@pytest.mark.parametrize("bad", [1, 3])
def test_a_check_names_the_member_that_differs(bad: int) -> None:
    now = [0.0]
    harness = ApplydHarness(corruption_check=(60, False), clock=lambda: now[0])
    harness.attach()
    harness.catch_up()
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    harness.commit(*proposals(harness))
    harness.tick(5)
    assert proposals(harness) == []
    now[0] = 60.0
    harness.tick(1)
    ((proposal, method, check),) = sent(harness)
    assert (method, check) == (Method.HASH_CHECK, pb.HashCheck())
    harness.commit(proposal)
    ((proposal, _, own),) = sent(harness)
    assert (own.hash_revision, own.compact_revision) == (2, -1)
    harness.commit(proposal)
    other = pb.HashCheck(hash_revision=2, compact_revision=-1, hash=own.hash ^ 1, entry=own.entry)
    reported(harness, 2, own if bad == 3 else other)
    assert sent(harness) == []
    reported(harness, 3, other)
    ((proposal, _, alarm),) = sent(harness)
    assert alarm == pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=bad, alarm=pb.CORRUPT)
    harness.commit(proposal)
    harness.answers()
    harness.turn(ClientFrame(b"c", get(1, b"a", serializable=True)))
    assert harness.answers()[1][0] == (Code.DATA_LOSS if bad == 1 else Code.OK)


def test_a_member_can_ask_when_it_starts_and_old_checks_are_skipped() -> None:
    harness = ApplydHarness(corruption_check=(0, True))
    harness.attach(leader=2)
    reported(harness, 2, pb.HashCheck())
    harness.tick(1)
    assert sent(harness) == [], "it does not know yet how old it is"
    harness.catch_up()
    harness.tick(2)
    ((_, method, check),) = sent(harness)
    assert (method, check) == (Method.HASH_CHECK, pb.HashCheck())


def test_a_large_store_is_hashed_in_slices() -> None:
    harness = ApplydHarness(corruption_check=(0, True))
    harness.attach()
    harness.catch_up()
    for number in range(5):
        harness.turn(ClientFrame(b"c", b"".join(put(1, b"%d.%d" % (number, n)) for n in range(2000))))
        harness.commit(*proposals(harness))
    harness.tick(1)
    harness.commit(*proposals(harness))
    turns = 0
    while not harness.apply.idle:
        harness.turn()
        turns += 1
    assert turns > 3
    assert [check.hash_revision for _, _, check in sent(harness)] == [10_001]


def test_a_check_that_outlasts_the_interval_is_finished() -> None:
    now = [0.0]
    harness = ApplydHarness(corruption_check=(1, False), clock=lambda: now[0])
    harness.attach()
    harness.catch_up()
    for number in range(5):
        harness.turn(ClientFrame(b"c", b"".join(put(1, b"%d.%d" % (number, n)) for n in range(2000))))
        harness.commit(*proposals(harness))
    revisions: list[int] = []
    while len(revisions) < 3 and now[0] < 2000:
        now[0] += 2
        harness.tick(1)
        checks = sent(harness)
        revisions += [check.hash_revision for _, _, check in checks]
        if checks:
            harness.commit(*(proposal for proposal, _, _ in checks))
    assert revisions[:3] == [0, 10_001, 0]


def leading(now: list[float]) -> ApplydHarness:
    harness = ApplydHarness(clock=lambda: now[0])
    harness.attach()
    harness.catch_up()
    return harness


def committed(harness: ApplydHarness, *requests: Any) -> None:
    """Another member's requests are committed together, each in an entry of its own."""
    entries = []
    for number, request in enumerate(requests, harness.index + 1):
        if isinstance(request, pb.HashCheck):
            data = pack_proposal(2, 1, number, wire.encode(Method.HASH_CHECK, Kind.CALL, 0, 0, b""))
        else:
            data = entry(number, request, origin=2)
        entries.append(Propose(harness.session, 1, data))
    harness.commit(*entries)


def own_answer(harness: ApplydHarness, *later: Any) -> pb.HashCheck:
    """Commit a check with these requests behind it, and then this member's answer."""
    committed(harness, pb.HashCheck(), *later)
    ((proposal, _, answer),) = sent(harness)
    harness.commit(proposal)
    found: pb.HashCheck = answer
    return found


def alarmed(harness: ApplydHarness) -> list[int]:
    return [alarm.memberID for _, _, alarm in sent(harness)]


def test_a_check_that_a_compaction_overtakes_is_logged(capfd):
    harness = leading([0.0])
    for number in range(5):
        harness.turn(ClientFrame(b"c", b"".join(put(1, b"%d.%d" % (number, n)) for n in range(2000))))
        harness.commit(*proposals(harness))
    committed(harness, pb.CompactionRequest(revision=10_001))
    committed(harness, pb.HashCheck(), pb.PutRequest(key=b"a"), pb.CompactionRequest(revision=10_002))
    while not harness.apply.idle:
        harness.turn()
    assert sent(harness) == []
    assert "the corruption check at revision 10001 is abandoned" in capfd.readouterr().err


def test_an_answer_describes_the_store_as_of_the_entry_that_asked() -> None:
    alone, followed = leading([0.0]), leading([0.0])
    later = pb.LeaseGrantRequest(ID=7, TTL=60), pb.PutRequest(key=b"b", lease=7)
    assert own_answer(followed, *later) == own_answer(alone)
    assert followed.apply.keyspace.attached(7) == [b"b"]


def test_a_member_whose_newest_rows_differ_is_named_although_its_history_is_right() -> None:
    right, damaged = leading([0.0]), leading([0.0])
    for harness in (right, damaged):
        committed(harness, pb.PutRequest(key=b"a", value=b"right"))
    engine, batch = damaged.apply.keyspace.engine, Batch()
    batch.put(b"ka", (engine.get(b"ka") or b"").replace(b"right", b"wrong"))
    engine.write(batch)
    good, bad = own_answer(right), own_answer(damaged)
    assert good.hash == bad.hash
    reported(right, 2, good)
    reported(right, 3, bad)
    assert alarmed(right) == [3]


def test_a_late_answer_to_an_earlier_check_at_the_same_revision_is_ignored() -> None:
    harness = leading([0.0])
    earlier = own_answer(harness, pb.LeaseGrantRequest(ID=7, TTL=60))
    own = own_answer(harness)
    assert (own.hash_revision, own.leases_hash != earlier.leases_hash) == (earlier.hash_revision, True)
    reported(harness, 2, own)
    reported(harness, 3, earlier)
    reported(harness, 3, own)
    assert alarmed(harness) == []


def test_a_report_that_names_no_entry_is_ignored() -> None:
    """0.1.0 sends such reports, and its hash is wrong while it sweeps a large lease."""
    harness = leading([0.0])
    own = own_answer(harness)
    wrong = pb.HashCheck(hash_revision=own.hash_revision, compact_revision=own.compact_revision, hash=own.hash ^ 1)
    for member in (2, 3):
        reported(harness, member, wrong)
    own_answer(harness)  # the next check ends this one
    assert alarmed(harness) == []


def test_a_sum_is_compared_with_sums_only(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = ApplydHarness(corruption_check=(0, True))
    harness.attach()
    harness.catch_up()
    harness.tick(1)
    monkeypatch.setattr(harness.apply.raft.features, "level", lambda: SUM_LEVEL)
    monkeypatch.setattr(harness.apply.raft.features, "all_published", lambda: True)
    harness.commit(*proposals(harness))
    ((proposal, _, own),) = sent(harness)
    assert own.compact_revision == -2
    harness.commit(proposal)
    reported(harness, 2, own)
    ordered = pb.HashCheck(hash_revision=own.hash_revision, compact_revision=-1, hash=own.hash ^ 1, entry=own.entry)
    reported(harness, 3, ordered)
    assert sent(harness) == []
