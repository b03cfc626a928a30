"""A cluster in which nothing happens but what a test does."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.simulation.faults import FaultPlan
from tests.simulation.network import Conditions
from tests.simulation.node import Node, Shells
from tests.simulation.plan import Plan
from tests.simulation.run import ELECTION, Run
from tests.simulation.world import SECOND


@contextmanager
def quiet_cluster(seed: int, members: int, shells: Shells | None = None) -> Iterator[Run]:
    """A cluster with a leader and without clients, whose dead processes stay dead."""

    def quiet(plan: Plan) -> None:
        plan.members, plan.spares, plan.grows, plan.polls, plan.alarms = members, 0, False, False, False
        plan.fault_plan, plan.usual_conditions, plan.wake_max = FaultPlan(SECOND, {}, 0.0), Conditions(), 1_000
        plan.habits.clients = plan.lease_clients = plan.stream_watchers = plan.broadcast_watchers = 0
        plan.session_clients = plan.session_lease_clients = 0
        plan.sizes.timeout_ticks = 70
        plan.knobs.checkpoint_seconds = 300.0  # a lease with a checkpoint waits for the disks (L9)

    run = Run(seed, plan=quiet, shells=shells)
    run.supervised = False
    with run.begun():
        for node in run.nodes.values():
            node.kill(node.watch)  # its ticks only cost time
        while run.leader is None:
            run.let(ELECTION // 4)
        run.let(ELECTION // 4)
        yield run
    assert run.report.wrong == []


def roles(run: Run) -> tuple[Node, list[Node]]:
    """The leader, and the other members in a random order."""
    leader = run.leader
    assert leader is not None
    others = [node for node in run.nodes.values() if node is not leader]
    run.world.rng.shuffle(others)
    return leader, others
