"""A renewal waits neither for a disk nor for a dead leader (cluster/apply/leases/keepalives.py)."""

from __future__ import annotations

import pytest

from kvorum import etcd_pb2 as pb
from tests.simulation.lease_call import Call
from tests.simulation.node import Node
from tests.simulation.quiet import quiet_cluster, roles
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND

SYNC = 1800 * MILLISECOND
PROMPT = 400 * MILLISECOND


def _grant(run: Run, member: Node, lease: int) -> None:
    call = Call(run, member.id, pb.LeaseGrantRequest(ID=lease, TTL=1000))
    run.let(PROMPT // 4)
    assert call.op.answer is not None


def _ttl(call: Call) -> int | None:
    answer = call.op.answer
    return answer.TTL if isinstance(answer, pb.LeaseKeepAliveResponse | pb.LeaseTimeToLiveResponse) else None


@pytest.mark.parametrize("slow", ["leader", pytest.param("follower", marks=pytest.mark.soak)])
def test_renewals_at_every_member_are_prompt_while_one_disk_is_slow(slow: str) -> None:
    """The writes make a slow leader hand over after a while, so it is then the slow follower."""
    with quiet_cluster(0, 3) as run:
        leader, (fast, other) = roles(run)
        _grant(run, fast, 7)
        disk = (leader if slow == "leader" else other).disk
        disk.sync_min = disk.sync_max = SYNC
        for _ in range(12):
            Probe(run, fast.id).ask()
            run.let(20 * MILLISECOND)
            calls = [Call(run, member, pb.LeaseKeepAliveRequest(ID=7)) for member in run.nodes]
            left = [Call(run, member, pb.LeaseTimeToLiveRequest(ID=7)) for member in run.nodes]
            run.let(PROMPT)
            assert [_ttl(call) for call in calls] == [1000] * 3
            assert all(_ttl(call) for call in left)
        assert (run.leader is leader) == (slow == "follower")


def test_a_slow_leader_does_not_answer_against_entries_that_it_cannot_apply_yet() -> None:
    with quiet_cluster(0, 3) as run:
        leader, (fast, _) = roles(run)
        _grant(run, fast, 7)
        leader.disk.sync_min = leader.disk.sync_max = SYNC // 2
        revoke = Call(run, fast.id, pb.LeaseRevokeRequest(ID=7))
        _grant(run, fast, 8)
        assert revoke.op.answer is not None
        calls = [Call(run, node.id, pb.LeaseKeepAliveRequest(ID=id)) for id in (7, 8) for node in (leader, fast)]
        run.let(SYNC + PROMPT)
        assert [_ttl(call) for call in calls] == [0, 0, 1000, 1000]
        assert run.world.seen["entries announced ahead of the disk"]


def test_a_renewal_that_was_sent_to_a_crashed_leader_goes_to_the_next_one() -> None:
    with quiet_cluster(0, 3) as run:
        leader, others = roles(run)
        _grant(run, leader, 7)
        leader.kill(leader.raft)
        calls = [Call(run, node.id, pb.LeaseKeepAliveRequest(ID=7)) for node in others]
        run.let(ELECTION // 4)
        assert [_ttl(call) for call in calls] == [1000, 1000]
