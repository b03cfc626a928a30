"""A renewal waits neither for a disk nor for a dead leader (cluster/apply/leases/keepalives.py)."""

from __future__ import annotations

import pytest

from kvorum import etcd_pb2 as pb
from tests.simulation.lease_call import Call
from tests.simulation.network import Conditions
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


def _lose_a_follower_and_stall_the_other(run: Run, write: object) -> tuple[Node, Node]:
    """One follower acknowledges `write`, of whose commit nobody else learns. Returns the leader and the other."""
    leader, (gone, slow) = roles(run)
    run.network.conditions = Conditions(delay_min=10 * MILLISECOND, delay_max=10 * MILLISECOND)
    run.let(ELECTION + PROMPT)
    slow.disk.sync_min = slow.disk.sync_max = 2 * SYNC
    call = Call(run, gone.id, write)
    run.let(18 * MILLISECOND)
    run.network.blocked |= {(gone.id, leader.id), (gone.id, slow.id)}
    run.let(PROMPT // 4)
    assert call.op.answer is not None
    assert leader.raftd.core.commit < gone.raftd.core.commit
    slow.disk.sync_min = slow.disk.sync_max = MILLISECOND
    return leader, slow


def test_renewals_are_prompt_while_reads_wait_for_an_open_offer() -> None:
    """L9. Only the lease that the offered entry ends must wait."""
    with quiet_cluster(0, 3) as run:
        _grant(run, run.leader, 7)
        _grant(run, run.leader, 8)
        leader, slow = _lose_a_follower_and_stall_the_other(run, pb.LeaseRevokeRequest(ID=8))
        revoked = Call(run, leader.id, pb.LeaseKeepAliveRequest(ID=8))
        for _ in range(7):
            calls = [Call(run, node.id, pb.LeaseKeepAliveRequest(ID=7)) for node in (leader, slow)]
            run.let(PROMPT)
            assert [_ttl(call) for call in [*calls, revoked]] == [1000, 1000, None]
        run.let(SYNC)
        assert _ttl(revoked) == 0
