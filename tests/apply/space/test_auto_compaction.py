"""When old history is compacted without an operator: etcd's schedules, and only by the leader."""

from __future__ import annotations

import pytest

from cluster.apply.space.auto_compaction import REVISION_SECONDS, ByRevision, Periodic
from cluster.ipc.message_types import Status
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Method
from storage.proposal_format import PROPOSAL_HEAD
from tests.apply.harness import ApplydHarness, proposals, put


@pytest.mark.parametrize(
    ("retention", "seconds", "first"), [(60, 6, 10), (3600, 360, 10), (10 * 3600, 360, 100), (5400, 360, 15)]
)
def test_periodic_keeps_the_history_of_the_retention(retention: int, seconds: float, first: int) -> None:
    """One revision a sample. The first compaction comes after the retention, and then one every ten samples."""
    schedule, compacted, at = Periodic(retention, 2), -1, []
    assert schedule.seconds == seconds
    for sample in range(1, first + 31):
        target = schedule.sample(2 + sample, compacted)
        if target:
            assert target == 2 + sample - first
            at.append(sample)
            compacted = target
    assert at == [first, first + 10, first + 20, first + 30]


def test_periodic_tries_again_at_the_next_sample_and_waits_for_something_new() -> None:
    schedule = Periodic(60, 3)
    assert [schedule.sample(5, -1) for _ in range(10)] == [0] * 9 + [3]
    assert schedule.sample(5, -1) == 5, "the first one did not arrive"
    assert [schedule.sample(5, 5) for _ in range(30)] == [0] * 30
    assert [schedule.sample(6, 5) for _ in range(11)] == [0] * 10 + [6]


def test_by_revision_keeps_so_many_revisions() -> None:
    schedule = ByRevision(100)
    assert schedule.seconds == 300
    assert [schedule.sample(revision, -1) for revision in (1, 101, 102, 500)] == [0, 0, 2, 400]
    assert schedule.sample(500, 400) == 0


@pytest.mark.parametrize("leader", [1, 2])
def test_the_leader_proposes_it(leader: int) -> None:
    now = [0.0]
    harness = ApplydHarness(auto_compaction=("revision", 2), clock=lambda: now[0])
    harness.attach()
    harness.catch_up()
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"a") + put(3, b"a")))
    harness.commit(*proposals(harness))
    harness.turn(Status(harness.session, 1, leader, 0))
    harness.tick(1)
    assert proposals(harness) == []
    now[0] = REVISION_SECONDS
    harness.tick(2)
    asked = proposals(harness)
    assert len(asked) == (leader == 1)
    for proposal in asked:
        (record,) = wire.decode(proposal.data[PROPOSAL_HEAD:])
        assert (record.method, pb.CompactionRequest.FromString(record.payload).revision) == (Method.COMPACT, 2)
        harness.commit(proposal)
        assert harness.keyspace.compacted == 2
