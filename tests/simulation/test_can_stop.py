"""The verdict of `can-stop` (kvorum/_shared/overview/quorum.py) is what happens after the stop, whatever links are cut.

The survey is built from the metrics and the reads of the simulated members. A cut may drop the messages of one
direction or of both. A link on which only one end can dial carries both, and so is a working link here.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from itertools import combinations

import pytest

from cluster.replica.loop.raftd import REACH_TICKS
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.quorum import Answer, can_stop
from kvorum._shared.overview.survey import Seen, Survey
from tests.simulation.node import Node
from tests.simulation.pipes import TICK
from tests.simulation.quiet import quiet_cluster
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND
from tests.support.surveys import links, seen


def cut_links(run: Run, rng: random.Random) -> None:
    """Give the members random priorities, and cut random links. Writes leave the members behind that are cut off."""
    for node in run.nodes.values():
        node.config = node.config._replace(leader_priority=rng.randrange(3))
        node.kill(node.apply)
        node.start(node.apply)
    run.let(ELECTION)
    if rng.random() < 0.2:  # its disk hangs, so it cannot lead
        disk = rng.choice(list(run.nodes.values())).disk
        disk.sync_min = disk.sync_max = 1000 * ELECTION
        writes(run, run.nodes.values(), ELECTION)  # only a write reveals that
        run.let(3 * ELECTION)
    pairs = list(combinations(run.nodes, 2))
    for there in rng.sample(pairs, rng.randint(len(pairs) // 3, 2 * len(pairs) // 3 + 1)):
        back = there[::-1]
        run.network.blocked.update(rng.choice([[there], [back], [there, back], [there, back]]))
    writes(run, run.nodes.values(), ELECTION)
    run.let(REACH_TICKS * TICK + ELECTION)
    serves(run, list(run.nodes.values()))


def writes(run: Run, nodes: Iterable[Node], within: int) -> bool:
    """Whether one of these members completes a write in time."""
    probes = [Probe(run, node.id) for node in nodes]
    for probe in probes:
        probe.ask()
    end = run.world.now + within
    while not any(probe.answered for probe in probes) and run.world.now < end:
        run.let(50 * MILLISECOND)
    return any(probe.answered for probe in probes)


def serves(run: Run, nodes: list[Node]) -> bool:
    """Whether one of these members completes a write, once they have had the time for some elections."""
    return any(writes(run, nodes, 2 * ELECTION) for _ in range(5))


def survey(run: Run) -> Survey:
    reads = {id: Probe(run, id, pb.RangeRequest(key=b"probe")) for id in run.nodes}
    for read in reads.values():
        read.ask()
    run.let(ELECTION // 2)
    return Survey(1, [look(node, has_read=reads[id].answered) for id, node in run.nodes.items()])


def look(node: Node, *, has_read: bool) -> Seen:
    core, metrics = node.raftd.core, node.raftd.metrics
    inactive = [id for id, gauge in metrics.peer_active.items() if not gauge.value]
    reported = links(metrics.peer_active, inactive) | {"kvorum_raft_can_lead": metrics.can_lead.value}
    one = seen(node.id, metrics=reported, leader=core.leader, raftTerm=core.term)
    one.read_error = "" if has_read else "timeout"
    return one


def stop_in_order(run: Run, node: Node) -> None:
    """Stop a member as SIGTERM does, while clients write at the others."""
    node.applyd.shutdown.begin()
    while not node.applyd.shutdown.finished:
        for id in sorted(run.nodes.keys() - {node.id}):
            Probe(run, id).ask()
        run.let(TICK)
    for actor in node.actors:
        node.kill(actor)


def outcome(seed: int, size: int, *, is_orderly: bool) -> tuple[bool, bool, str]:
    """Stop a random member. Returns whether that was approved, whether the others then write, and the verdict."""
    rng = random.Random(f"links {seed} {size}")
    with quiet_cluster(seed, size) as run:
        cut_links(run, rng)
        found = survey(run)
        node = rng.choice([*run.nodes.values(), *filter(None, [run.leader] * size)])
        verdict = can_stop(found, node.id)
        if is_orderly:
            stop_in_order(run, node)
        else:
            node.lose_power()
        run.let(2 * ELECTION)  # a leader without a majority steps down
        survives = serves(run, [one for one in run.nodes.values() if one is not node])
        story = f"{verdict.text} Cut: {sorted(run.network.blocked)}"
        for one in run.nodes.values():  # the final checks restart them, without the faults
            one.lose_power()
    return verdict.answer is Answer.YES, survives, story


def cases(quick: int) -> list[object]:
    marks = [()] * quick + [pytest.mark.soak] * (60 - quick)
    return [pytest.param(seed, size, marks=mark) for seed, mark in enumerate(marks) for size in (3, 5)]


@pytest.mark.parametrize(("seed", "size"), cases(quick=3))
def test_a_stop_is_approved_exactly_if_the_others_go_on(seed: int, size: int) -> None:
    is_approved, survives, story = outcome(seed, size, is_orderly=False)
    if survives and not is_approved:  # then the handover of an orderly stop must be what fails
        _, survives, _ = outcome(seed, size, is_orderly=True)
    assert is_approved == survives, story


@pytest.mark.parametrize(("seed", "size"), cases(quick=1))
def test_the_others_go_on_after_an_approved_stop_under_writes(seed: int, size: int) -> None:
    """A refused stop may end well by luck: the leader's successor can bring a member that was cut off up to date."""
    is_approved, survives, story = outcome(seed, size, is_orderly=True)
    assert survives or not is_approved, story
