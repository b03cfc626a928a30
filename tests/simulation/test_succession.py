"""One rule chooses the successor of a leader (cluster/raft/succession.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from cluster.raft.succession import PROBATION_ELECTIONS
from kvorum import etcd_pb2 as pb
from kvorum import wire
from storage.sizes.disk import HANDOVER_BYTES
from tests.simulation.node import Node
from tests.simulation.quiet import quiet_cluster, roles
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND

PROBATION = PROBATION_ELECTIONS * ELECTION


@contextmanager
def sites(*priorities: int) -> Iterator[tuple[Run, Node, Node, Node]]:
    """The leader, a near and a far follower, with these priorities. The far one has the higher ID."""
    with quiet_cluster(0, 3) as run:
        leader, others = roles(run)
        near, far = sorted(others, key=lambda node: node.id)
        deliver = run.network.deliver

        def delayed(to: int, sender: int, frame: bytes) -> None:
            run.world.after(20 * MILLISECOND if far.id in (to, sender) else 0, lambda: deliver(to, sender, frame))

        run.network.deliver = delayed
        for node, priority in zip((leader, near, far), priorities, strict=True):
            node.config = node.config._replace(leader_priority=priority)
            node.kill(node.apply)
            node.start(node.apply)
        run.let(3 * ELECTION // 2)
        assert run.leader is leader
        yield run, leader, near, far
        for node in (leader, near, far):  # the final checks restart them, without the faults
            node.lose_power()


def next_leader(run: Run, old: Node, within: int) -> Node | None:
    end = run.world.now + within
    while run.leader in (old, None) and run.world.now < end:
        run.let(10 * MILLISECOND)
    return run.leader


def stop(run: Run, node: Node) -> None:
    node.applyd.shutdown.begin()


def lose_apply(run: Run, node: Node) -> None:
    node.kill(node.apply)
    run.let(ELECTION)


def fill_disk(run: Run, node: Node) -> None:
    node.raftd.wal.free_bytes = lambda: HANDOVER_BYTES - 1


def remove(run: Run, node: Node) -> None:
    class Operator:
        member = 0  # it is not told of broken connections

        def receive(self, frame: bytes) -> None:
            assert not any(record.status for record in wire.decode(frame))

    run.hub.clients[b"remover"] = Operator()
    request = pb.MemberRemoveRequest(ID=node.id).SerializeToString()
    run.hub.to_member(node.id, b"remover", wire.encode(wire.Method.MEMBER_REMOVE, wire.Kind.CALL, 0, 1, request))


def crash(run: Run, node: Node) -> None:
    node.kill(node.raft)


def fall_silent(run: Run, node: Node) -> None:
    node.lose_power()
    run.let(ELECTION // 3)


def stall_disk(run: Run, node: Node) -> None:
    node.raftd.core.appended = lambda append: None
    Probe(run, run.leader.id).ask()
    run.let(ELECTION // 3)


@pytest.mark.parametrize("cause", [stop, lose_apply, fill_disk, remove])
@pytest.mark.parametrize("far_priority", [0, 1])
def test_priority_decides_and_then_distance(cause: Callable[[Run, Node], None], far_priority: int) -> None:
    with sites(2, 0, far_priority) as (run, leader, near, far):
        term = leader.term
        cause(run, leader)
        assert next_leader(run, leader, ELECTION // 2) is (far if far_priority else near)
        assert run.leader.term == term + 1


@pytest.mark.parametrize("fault", [crash, fall_silent, stall_disk])
def test_health_comes_before_priority(fault: Callable[[Run, Node], None]) -> None:
    with sites(2, 1, 0) as (run, leader, near, far):
        fault(run, near)
        run.let(10 * MILLISECOND)
        stop(run, leader)
        assert next_leader(run, leader, ELECTION // 8) is far


def test_the_second_priority_leads_while_the_first_is_down() -> None:
    with sites(0, 2, 1) as (run, leader, near, far):
        crash(run, near)
        assert next_leader(run, leader, PROBATION) is far


def test_an_equal_priority_does_not_take_over() -> None:
    with sites(1, 1, 1) as (run, leader, _, _):
        assert next_leader(run, leader, PROBATION) is leader


def test_two_stopping_members_leave_the_leadership_to_the_third() -> None:
    with sites(2, 1, 0) as (run, leader, near, far):
        term = leader.term
        stop(run, near)
        stop(run, leader)
        run.let(ELECTION // 2)
        assert (run.leader, far.term) == (far, term + 2)


@pytest.mark.parametrize("size", [3, 5])
def test_the_leadership_does_not_circle_among_stopping_members(size: int) -> None:
    with quiet_cluster(0, size) as run:
        leader, others = roles(run)
        term = leader.term
        for node in (*others, leader):
            stop(run, node)
        run.let(ELECTION)
        assert run.leader.term == term + size - 1
        for node in (*others, leader):
            node.kill(node.apply)
            node.start(node.apply)
        run.let(ELECTION)
        last = run.leader
        stop(run, last)
        assert next_leader(run, last, ELECTION) not in (last, None)
        last.lose_power()


def test_a_member_in_a_crash_loop_takes_over_only_when_that_has_ended() -> None:
    with sites(0, 1, 0) as (run, leader, near, _):
        for _ in range(2):
            crash(run, near)
            run.let(ELECTION // 10)
            near.start(near.raft)
            assert next_leader(run, leader, PROBATION - ELECTION) is leader
        assert next_leader(run, leader, PROBATION) is near


@pytest.mark.soak
def test_a_member_that_has_failed_as_the_leader_waits_twice_as_long() -> None:
    with sites(1, 2, 0) as (run, leader, near, _):
        assert next_leader(run, leader, PROBATION) is near
        lose_apply(run, near)
        assert next_leader(run, near, ELECTION) is leader
        near.start(near.apply)
        assert next_leader(run, leader, 2 * PROBATION - ELECTION) is leader
        assert next_leader(run, leader, PROBATION) is near


def test_an_orderly_stop_does_not_lengthen_the_wait() -> None:
    with sites(1, 2, 0) as (run, leader, near, _):
        assert next_leader(run, leader, PROBATION) is near
        run.let(ELECTION // 2)
        stop(run, near)
        assert next_leader(run, near, ELECTION) is leader
        near.kill(near.apply)
        near.start(near.apply)
        assert next_leader(run, leader, PROBATION + 2 * ELECTION) is near
