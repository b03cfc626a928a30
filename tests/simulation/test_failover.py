"""A crashed leader is replaced at once, and no failure of connections deposes a live one
(cluster/replica/health/crash_detector.py)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import permutations

import pytest

from cluster.raft.core import Raft, Role
from cluster.raft.message import Message, MessageType
from kvorum import etcd_pb2 as pb
from tests.simulation import wrong_detectors
from tests.simulation.connections import Pair, Proxy
from tests.simulation.node import Node, Shells
from tests.simulation.quiet import quiet_cluster, roles
from tests.simulation.run import ELECTION, Probe, Run
from tests.simulation.world import MILLISECOND

SOAK = pytest.mark.soak
OUTAGE = 300 * MILLISECOND
"""With the pause before the next attempt to connect, this is well below an election timeout."""


def _counting(seen: Counter[str]) -> Shells:
    class Counting(Raft):
        def replace_leader(self) -> None:
            seen["leader given up"] += 1
            super().replace_leader()

        def _prevails(self, m: Message) -> bool:
            before = self.role
            prevails = super()._prevails(m)
            seen["rival refused"] += prevails
            seen["withdrawn for a rival"] += self.role is not before
            seen["two candidates"] += m.type is MessageType.VOTE and before is Role.CANDIDATE
            return prevails

    return Shells(raft=Counting)


def _failover(run: Run, restart_after: int) -> int:
    """Kill the leader's raft process while requests are in flight. Returns the time until all are answered."""
    leader, others = roles(run)
    probes = [Probe(run, others[0].id), Probe(run, others[-1].id, pb.RangeRequest(key=b"probe"))]
    for probe in [Probe(run, leader.id), *probes]:
        probe.ask()
    run.let(run.world.rng.randrange(3 * MILLISECOND))  # so that the logs differ
    began = run.world.now
    leader.kill(leader.raft)
    run.world.after(restart_after, lambda: leader.start(leader.raft))
    probes.append(Probe(run, others[-1].id))
    probes[-1].ask()
    while not all(probe.answered for probe in probes):
        assert run.world.now < began + 5 * ELECTION
        run.let(5 * MILLISECOND)
    took = run.world.now - began
    run.let(ELECTION)
    return took


@pytest.mark.parametrize(
    ("members", "kills"), [(3, 4), *(pytest.param(members, 100, marks=SOAK) for members in (3, 4, 5, 7))]
)
def test_a_crashed_leader_is_replaced_at_once(members: int, kills: int) -> None:
    seen = Counter[str]()
    with quiet_cluster(0, members, _counting(seen)) as run:
        times = sorted(_failover(run, 400 * MILLISECOND) for _ in range(kills))
    assert times[kills // 2] <= 100 * MILLISECOND
    assert times[-1] <= 400 * MILLISECOND
    assert seen["rival refused"]
    assert seen["withdrawn for a rival"]
    assert seen["two candidates"] or members < 5


@pytest.mark.parametrize("members", [2, pytest.param(3, marks=SOAK), pytest.param(5, marks=SOAK)])
def test_a_leader_that_restarts_before_its_port_is_found_closed_ends_its_term(members: int) -> None:
    with quiet_cluster(0, members) as run:
        assert _failover(run, MILLISECOND) <= ELECTION // 2


@SOAK
def test_a_silent_machine_takes_the_election_timeout() -> None:
    with quiet_cluster(0, 3) as run:
        leader, _ = roles(run)
        leader.lose_power()
        run.let(ELECTION * 3 // 4)
        assert run.leader is None


# ---- failures of connections


def _links(node: Node, others: list[Node]) -> list[Pair]:
    return [pair for other in others for pair in ((node.id, other.id), (other.id, node.id))]


def _resets(run: Run) -> None:
    """A certificate reload, or a proxy that drops connections: those of the leader, or all, again and again."""
    rng, end = run.world.rng, run.world.now + OUTAGE
    pairs = _links(*roles(run)) if rng.random() < 0.7 else list(permutations(run.nodes, 2))
    while run.world.now < end:
        run.network.connections.reset(pairs)
        run.let(rng.randrange(MILLISECOND, 60 * MILLISECOND))


def _dropped_handshakes(run: Run) -> None:
    run.network.connections.fail(_links(*roles(run)), Proxy.DROPS, OUTAGE)


def _closed_port(run: Run) -> None:
    """A proxy before the leader's port restarts. The leader's own connections stay."""
    leader, others = roles(run)
    run.network.connections.fail([(other.id, leader.id) for other in others], Proxy.REFUSES, OUTAGE)


def _all_links_refuse(run: Run) -> None:
    """A proxy for all links restarts, and serves those of the leader last."""
    of_leader = _links(*roles(run))
    for pair in permutations(run.nodes, 2):
        run.network.connections.fail([pair], Proxy.REFUSES, OUTAGE if pair in of_leader else OUTAGE // 3)


def _minority_is_refused(run: Run) -> None:
    """To these followers, the leader looks exactly like a crashed one."""
    leader, others = roles(run)
    run.network.connections.fail(_links(leader, others[: len(run.nodes) // 2]), Proxy.REFUSES, OUTAGE)


def _restarted_follower(run: Run) -> None:
    follower = roles(run)[1][0]
    follower.kill(follower.raft)
    run.let(run.world.rng.randrange(OUTAGE))
    follower.start(follower.raft)


FAILURES = [_resets, _dropped_handshakes, _closed_port, _all_links_refuse, _minority_is_refused, _restarted_follower]


def _keeps_its_leader(run: Run, failure: Callable[[Run], None]) -> bool:
    leader, _ = roles(run)
    term = leader.term
    failure(run)
    run.let(ELECTION)
    return run.leader is leader and {node.term for node in run.nodes.values()} == {term}


@pytest.mark.parametrize(
    ("members", "rounds"), [(3, 1), *(pytest.param(members, 30, marks=SOAK) for members in (2, 3, 4, 5))]
)
def test_no_failure_of_connections_deposes_a_leader(members: int, rounds: int) -> None:
    seen = Counter[str]()
    with quiet_cluster(1, members, _counting(seen)) as run:
        for failure in FAILURES * rounds:
            seen.clear()
            assert _keeps_its_leader(run, failure), failure.__name__
            if failure is not _restarted_follower:
                assert bool(seen["leader given up"]) == (failure is _minority_is_refused and members > 2)
        assert run.world.seen["port closed while its member is heard"]


@pytest.mark.parametrize(
    ("shells", "failure"),
    [
        (Shells(raftd=wrong_detectors.TrustsAClosedConnection), _dropped_handshakes),
        (Shells(raftd=wrong_detectors.BlamesTheLeaderForAllLinks), _all_links_refuse),
        (Shells(raft=wrong_detectors.DecidesAlone), _minority_is_refused),
    ],
    ids=["TrustsAClosedConnection", "BlamesTheLeaderForAllLinks", "DecidesAlone"],
)
def test_the_mutant_deposes_a_leader(shells: Shells, failure: Callable[[Run], None]) -> None:
    with quiet_cluster(1, 3, shells) as run:
        assert not _keeps_its_leader(run, failure)
