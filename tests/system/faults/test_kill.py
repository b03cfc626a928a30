"""Kills and pauses real processes under load: no acknowledged write is lost, and no answer is wrong (D1, D5).

Each kind of process dies on each node, on the leader and on followers, while clients at all nodes put, get, delete,
compare and swap, and change several keys at once. After every test the answers are checked (verdict.py). The time
without service is measured from the kill to the answer of the first change that was called after it, and printed at the
end.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import time
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from tests.checkers.history import revision_of
from tests.system.harness.cluster import PROCESSES, Cluster, eventually
from tests.system.harness.kills import kill, kill_cluster
from tests.system.harness.load import Load
from tests.system.harness.promises import FAILOVER_ELECTIONS, SPLIT_VOTE_ELECTIONS
from tests.system.harness.verdict import Judge, head
from tests.timing import upper_bound

ELECTION_SECONDS = 1.0
SILENT_SECONDS_MAX = FAILOVER_ELECTIONS * ELECTION_SECONDS
"""The time until the other nodes must acknowledge writes again. An election begins after one to two timeouts."""
SPLIT_SECONDS = SPLIT_VOTE_ELECTIONS * ELECTION_SECONDS
"""The additional time of a split vote (Raft paper 5.2)."""
RESTART_SECONDS_MAX = 20.0
"""The time until the node itself must serve again. This includes two starts of Python, on a busy machine."""
PAIRS = (("raft", "apply"), ("apply", "watch"), ("raft", "watch"))
WITHOUT_FAILPOINTS = ("forkserver", "gateway")
"""In `make integration`, test_failpoints.py kills the other processes."""
SETTINGS = {"heartbeat-interval": "100", "election-timeout": "1000"}


class Trio:
    """The cluster of this module's tests, its judge, and the measured times without service."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.judge = Judge(cluster)
        self.silences: list[str] = []

    def others(self, node: int) -> list[int]:
        return [other for other in range(len(self.cluster.places)) if other != node]

    def term(self, node: int) -> int:
        return int(self.cluster.metric(node, "kvorum_raft_term"))

    def in_turn(self) -> Iterator[int]:
        """The leader, then a follower of the present leader, then the third node."""
        leader = self.cluster.leader()
        yield leader
        left = self.others(leader)
        left.sort(key=lambda node: node == self.cluster.leader())
        yield from left

    def expect_service(self, load: Load, node: int, since: float, what: str, term: int) -> None:
        """Wait until the other nodes, and then `node` itself, acknowledge writes within their bounds."""
        struck = time.monotonic()  # `node` can have answered writes after `since`, before the signal took effect
        others = max(load.served_after(other, since, 30.0) for other in self.others(node))
        splits = max(0, max(self.term(other) for other in self.others(node)) - term - 1)
        stalled = load.stalls.seconds(since, since + others)
        bound = upper_bound(SILENT_SECONDS_MAX + splits * SPLIT_SECONDS + stalled)
        own = struck - since + load.served_after(node, struck, since + upper_bound(RESTART_SECONDS_MAX) - struck)
        self.note(f"{what}, {splits} split votes" if splits else what, others, own, stalled)
        assert others <= bound, "\n".join([self.silences[-1], *(self.cluster.log(one)[-1000:] for one in range(3))])

    def note(self, what: str, others: float, own: float, stalled: float) -> None:
        self.silences.append(
            f"{what:40} others {others:5.2f} s, itself {own:5.2f} s" + (f", machine {stalled:.2f} s" if stalled else "")
        )

    @contextlib.contextmanager
    def load(self, name: str, **habits: float) -> Iterator[Load]:
        """Run clients during the block, then check their history. If the block fails, too: the judge needs all calls
        for the next test."""
        load = Load(self.cluster.endpoints, seed=zlib.crc32(name.encode()), name=name, **habits)  # type: ignore[arg-type]
        try:
            with load:
                time.sleep(0.3)
                yield load
                eventually(lambda: len(load.history) > 100, what="enough calls to mean anything")
        finally:
            self.judge(load.history)
        for node in range(len(self.cluster.places)):
            assert "Traceback" not in self.cluster.log(node)


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Trio]:
    with Cluster(tmp_path_factory.mktemp("kill"), nodes=3, settings=SETTINGS, shared=True) as cluster:
        trio = Trio(cluster)
        yield trio
    with request.config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
        print(f"\nseconds until a change is acknowledged again (election timeout {ELECTION_SECONDS:g} s):")
        print(*trio.silences, sep="\n")
        print(f"{trio.judge.judged} calls were judged")


@pytest.mark.alone
@pytest.mark.parametrize(
    ("process", "nodes", "pause"),
    [
        *(pytest.param(name, 1, 0.05, id=f"{name}-leader") for name in WITHOUT_FAILPOINTS),
        *(pytest.param(name, 3, 0.02, id=f"{name}-all", marks=pytest.mark.soak) for name in PROCESSES),
    ],
)
def test_a_process_is_killed_on_each_node_in_turn(trio: Trio, process: str, nodes: int, pause: float) -> None:
    """First on the leader, then on a follower, then on the third node, whatever its role is then."""
    cluster = trio.cluster
    with trio.load(f"kill-{process}-{nodes}", pause=pause) as load:
        for node in itertools.islice(trio.in_turn(), nodes):
            role = "leader" if cluster.leader() == node else "follower"
            term, since = trio.term(trio.others(node)[0]), time.monotonic()
            cluster.kill(node, process)
            if process == "supervisor":
                cluster.start(node, wait=False)
            trio.expect_service(load, node, since, f"{process} of a {role} killed", term)


@pytest.mark.alone
@pytest.mark.soak
@pytest.mark.parametrize("process", ["raft", "apply", "watch"])
def test_a_process_is_paused_for_longer_than_an_election(trio: Trio, process: str) -> None:
    """T6: a process that continues must not answer from its old state."""
    cluster = trio.cluster
    with trio.load(f"pause-{process}") as load:
        for node in itertools.islice(trio.in_turn(), 2):
            role = "leader" if cluster.leader() == node else "follower"
            term, since = trio.term(trio.others(node)[0]), time.monotonic()
            cluster.pause(node, process)
            time.sleep(2.5 * ELECTION_SECONDS)
            cluster.resume()
            trio.expect_service(load, node, since, f"{process} of a {role} paused", term)


@pytest.mark.soak
def test_two_processes_of_a_node_are_killed_at_once(trio: Trio) -> None:
    """Both sides of the connection between them lose their state."""
    cluster = trio.cluster
    with trio.load("two") as load:
        for node, processes in zip(trio.in_turn(), PAIRS, strict=True):
            term, since = trio.term(trio.others(node)[0]), time.monotonic()
            kill([cluster.pid(node, process) for process in processes])
            trio.expect_service(load, node, since, f"{' and '.join(processes)} killed", term)


@pytest.mark.soak
def test_the_raft_processes_of_all_nodes_are_killed_at_once(trio: Trio) -> None:
    """The apply processes continue, with proposals whose outcome is unknown."""
    cluster = trio.cluster
    with trio.load("all-raft") as load:
        for _ in range(2):
            time.sleep(0.4)
            since = time.monotonic()
            kill([cluster.pid(node, "raft") for node in range(3)])
            silent = max(load.served_after(node, since, 30.0) for node in range(3))
            trio.note("all raft processes killed", silent, silent, load.stalls.seconds(since))


@pytest.mark.soak(except_for=["1"])
@pytest.mark.parametrize("rounds", [1, 3])
def test_everything_is_killed_at_once_and_nothing_acknowledged_is_lost(trio: Trio, rounds: int) -> None:
    """D1: kill -9 of all processes of all members at any instant."""
    cluster = trio.cluster
    with trio.load(f"all-{rounds}", clients=8, pause=0.005) as load:
        for round in range(rounds):
            time.sleep(0.3 + 0.17 * round)
            kill_cluster(cluster)
            for node in range(3):
                cluster.start(node, wait=False)
            since = time.monotonic()
            silent = max(load.served_after(node, since, 60.0) for node in range(3))
            trio.note("everything killed and started again", silent, silent, load.stalls.seconds(since))


@pytest.mark.soak
def test_a_single_node_loses_nothing_either(tmp_path: Path) -> None:
    """D1 with one member: there is no other copy."""
    with Cluster(tmp_path, nodes=1, settings=SETTINGS) as cluster:
        judge = Judge(cluster)
        with Load(cluster.endpoints, seed=30, name="lone", clients=4, pause=0.005) as load:
            for process in ("raft", "apply", "watch", "supervisor", "raft", "supervisor"):
                time.sleep(0.3)
                since = time.monotonic()
                if process == "supervisor":
                    kill_cluster(cluster)
                    cluster.start(0, wait=False)
                else:
                    cluster.kill(0, process)
                load.served_after(0, since, RESTART_SECONDS_MAX)
        judge(load.history)
        assert "Traceback" not in cluster.log(0)


def test_the_judge_finds_false_answers(trio: Trio) -> None:
    """The check finds each kind of error: here each history has one false answer."""
    with Load(trio.cluster.endpoints, seed=40, name="lies") as load:
        time.sleep(1.0)
    puts = [op for op in load.history if isinstance(op.request, pb.PutRequest) and op.answer is not None]
    gets = [op for op in load.history if isinstance(op.answer, pb.RangeResponse) and op.answer.kvs]
    lost = copy.copy(puts[0])
    lost.answer = pb.PutResponse()
    lost.answer.header.revision = head(trio.cluster) + 5
    stale = copy.copy(gets[-1])
    stale.answer = pb.RangeResponse.FromString(stale.answer.SerializeToString())  # type: ignore[union-attr]
    stale.answer.kvs[0].value = b"of another world"
    refused = copy.copy(puts[-1])
    refused.answer, refused.error = None, ValueError  # type: ignore[assignment]
    early = copy.copy(puts[0])
    early.called, early.returned = puts[-1].returned, puts[-1].returned  # type: ignore[assignment]
    early.called += 0.001  # type: ignore[operator]
    for lie, true in ((lost, puts[0]), (stale, gets[-1]), (refused, puts[-1]), (early, puts[0])):
        with pytest.raises(AssertionError):
            trio.judge([lie if op is true else op for op in load.history])
    trio.judge(load.history)
    assert max(revision_of(op.answer) for op in puts) in trio.judge.truth  # type: ignore[arg-type]
