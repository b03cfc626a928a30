"""`python -m tests.system.random_faults --seed N`: a real cluster with clients, watchers and random faults.

    round:  clients write, watchers watch │ faults, one after the other, some at once │ quiet │ check everything

A round takes half a minute and combines the faults of test_kill, test_failpoints and test_watch: processes are killed
and paused, alone and together, all processes are killed at once, nodes are stopped cleanly, leadership is moved,
failpoints are hit. Clusters have one, three or five nodes and live for a few rounds. One more shape of cluster has
many watchers and a network that can be cut (many_watchers.py). After an error the program prints the faults before it
and fails. The same seed gives the same faults, but not at the same moments.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import kvorum
from kvorum.errors import KvorumError
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.failpoints import POINTS, STRUCK, FailpointCluster
from tests.system.harness.kills import kill, kill_cluster
from tests.system.harness.load import Load
from tests.system.harness.many_watchers import SETTINGS as MANY_WATCHERS
from tests.system.harness.many_watchers import run_with_faults
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.system.harness.promises import COMPLETE_SECONDS
from tests.system.harness.undisturbed import rss_bytes
from tests.system.harness.verdict import Judge
from tests.system.harness.watchers import Watcher

TIMINGS = ((50, 500), (20, 600), (100, 500))
"""Heartbeat intervals and election timeouts, in milliseconds. tests/system/faults/test_pauses.py has long ones."""
CHILDREN = ("raft", "apply", "watch")
ROUND_SECONDS = 25.0
ROUNDS = 5
"""How many rounds a cluster lives."""
SHAPES = {"1 member": 1, "3 members": 3, "5 members": 5, "many watchers": None}
RSS_BYTES_MAX = 384 << 20


class Round:
    """One round of a cluster. `done` has a line for each fault."""

    def __init__(self, cluster: FailpointCluster, dice: random.Random) -> None:
        self.cluster, self.dice = cluster, dice
        self.nodes = range(len(cluster.places))
        self.done: list[str] = []
        self.faults: dict[str, tuple[int, Callable[[], str]]] = {
            "kill": (6, self.kill),
            "kill two": (2, self.kill_two),
            "kill one kind everywhere": (1, self.kill_kind),
            "kill a node": (2, self.kill_node),
            "kill everything": (1, self.kill_everything),
            "stop": (1, self.stop),
            "pause": (5, self.pause),
            "strike": (5, self.strike),
            "move": (2, self.move),
        }

    def run(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        names, weights = list(self.faults), [weight for weight, _ in self.faults.values()]
        while time.monotonic() < until:
            time.sleep(self.dice.expovariate(1.5))
            name = self.dice.choices(names, weights)[0]
            self.done.append(f"{name} {self.faults[name][1]()}")

    def node(self) -> int:
        """A random node. In 40 % of the cases this is the leader, if there is one."""
        if self.dice.random() < 0.4:
            for node in self.nodes:
                with contextlib.suppress(OSError, AssertionError):
                    if self.cluster.metric(node, "etcd_server_is_leader") == 1:
                        return node
        return self.dice.choice(self.nodes)

    def kill(self) -> str:
        node, process = self.node(), self.dice.choice(CHILDREN)
        self.cluster.kill(node, process)
        return f"{process} of {node}"

    def kill_two(self) -> str:
        chosen = [(self.node(), self.dice.choice(CHILDREN)) for _ in range(2)]
        kill([self.cluster.pid(*each) for each in set(chosen)])
        return f"{chosen}"

    def kill_kind(self) -> str:
        process = self.dice.choice(CHILDREN)
        kill([self.cluster.pid(node, process) for node in self.nodes])
        return process

    def kill_node(self) -> str:
        node = self.node()
        self.cluster.kill(node, "supervisor")
        time.sleep(self.dice.random())
        self.cluster.start(node, wait=False)
        return str(node)

    def kill_everything(self) -> str:
        kill_cluster(self.cluster)
        for node in self.nodes:
            self.cluster.start(node, wait=False)
        return ""

    def stop(self) -> str:
        node = self.node()
        code = self.cluster.stop(node)
        assert code in (0, -signal.SIGTERM), f"node {node} ended with {code}"  # SIGTERM if Python had not started yet
        self.cluster.start(node, wait=False)
        return str(node)

    def pause(self) -> str:
        chosen = {(self.node(), self.dice.choice(CHILDREN)) for _ in range(self.dice.choice((1, 1, 2)))}
        seconds = self.dice.choice((0.1, 0.4, 1.0, 2.5))
        for each in chosen:
            self.cluster.pause(*each)
        time.sleep(seconds)
        self.cluster.resume()
        return f"{sorted(chosen)} {seconds}"

    def strike(self) -> str:
        node, point = self.node(), self.dice.choice([point for point in STRUCK if POINTS[point] != "supervisor"])
        action = self.dice.choice(("panic", "panic", "sleep(300)", "sleep(1500)"))
        self.cluster.arm(node, f"{point}:{self.dice.randrange(1, 20)}*{action}")
        time.sleep(self.dice.uniform(0.2, 1.5))
        self.cluster.disarm(node)
        return f"{node} {point} {action}"

    def move(self) -> str:
        with kvorum.client(self.cluster.endpoints, timeout=1.0) as client, contextlib.suppress(KvorumError):
            target = self.dice.choice(client.members).id
            client.move_leader(target)
        return ""


class RandomFaults:
    """The run for a seed. It prints a line for each round."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.calls = self.events = self.rounds = 0
        self.faults: Counter[str] = Counter()

    @staticmethod
    def shape_of(seed: int) -> str:
        return list(SHAPES)[seed % len(SHAPES)]

    def cluster(self, shape: str, rounds: int = ROUNDS) -> None:
        """Raises the first error, after a report of the faults before it."""
        with tempfile.TemporaryDirectory(prefix="kvorum.faults-") as directory:
            if nodes := SHAPES[shape]:
                heartbeat_ms, election_ms = TIMINGS[(self.seed + nodes) % len(TIMINGS)]
                settings = {"heartbeat-interval": str(heartbeat_ms), "election-timeout": str(election_ms)}
                with FailpointCluster(Path(directory) / "cluster", nodes=nodes, settings=settings) as cluster:
                    self._cluster(cluster, rounds)
            else:
                self._many_watchers(Path(directory) / "cluster", rounds)

    def _many_watchers(self, directory: Path, rounds: int) -> None:
        try:
            made: Cluster = PartitionedCluster(directory, Network(3), settings=MANY_WATCHERS)
        except NoNamespaces as reason:
            print(f"no partitions: {reason}")
            made = Cluster(directory, settings=MANY_WATCHERS)
        with made as cluster:
            judge = Judge(cluster)
            for _ in range(rounds):
                self.rounds += 1
                summary = run_with_faults(cluster, judge, name=f"{self.seed}.{self.rounds}", seconds=40.0)
                print(f"round {self.rounds}: {summary}")

    def _cluster(self, cluster: FailpointCluster, rounds: int) -> None:
        judge = Judge(cluster)
        biggest: Counter[str] = Counter()
        for _ in range(rounds):
            self.rounds += 1
            self._round(cluster, judge)
            for node in range(len(cluster.places)):
                for name, pid in cluster.pids(node).items():
                    biggest[name] = max(biggest[name], rss_bytes(pid) if pid else 0)
            sizes = ", ".join(f"{name} {size >> 20}" for name, size in biggest.items())
            print(
                f"round {self.rounds}: {len(cluster.places)} nodes, {self.calls} calls, {self.events} events, "
                f"{sum(self.faults.values())} faults so far; MiB: {sizes}"
            )
            assert max(biggest.values()) < RSS_BYTES_MAX

    def _round(self, cluster: FailpointCluster, judge: Judge) -> None:
        name = f"{self.seed}.{self.rounds}"
        round = Round(cluster, random.Random(name))
        watchers = [
            Watcher(cluster.endpoints[node:] + cluster.endpoints[:node], key, end, start=judge.first, prev_kv=node == 1)
            for node in range(len(cluster.places))
            for key, end in ((b"\0", b"\0"), ("g1/", "g10"))
        ]
        try:
            with Load(cluster.endpoints, seed=self.rounds, name=name, clients=8, pause=0.02) as load:
                round.run(ROUND_SECONDS)
                since = time.monotonic()
                for node in range(len(cluster.places)):
                    load.served_after(node, since, 60.0)
            first = judge.first
            judge(load.history)
            truth = {revision: events for revision, events in judge.truth.items() if revision >= first}
            for watcher in watchers:
                self._watched(watcher, truth, judge.before)
            for node in range(len(cluster.places)):
                assert "Traceback" not in cluster.log(node)
        except BaseException:
            print(
                f"round {name}, {len(cluster.places)} nodes, failed after these faults:\n  " + "\n  ".join(round.done)
            )
            raise
        self.calls += len(load.history)
        self.events += sum(len(watcher.events) for watcher in watchers)
        self.faults.update(each.split()[0] for each in round.done)

    def _watched(self, watcher: Watcher, truth: object, before: object) -> None:
        expected = watcher.expected(truth, before)  # type: ignore[arg-type]
        last = expected[-1].kv.mod_revision if expected else 0
        eventually(lambda: watcher.revision >= last, timeout=COMPLETE_SECONDS, what=f"revision {last} for a watcher")
        watcher.stop()
        assert watcher.wrong == []
        assert watcher.received()[: len(expected)] == expected, "a watcher received other events"


def main(argv: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.system.random_faults", description=__doc__.split("\n")[0])
    parser.add_argument("--seed", type=int, required=True, help="chooses the faults, and the shape unless it is given")
    parser.add_argument("--shape", choices=SHAPES)
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args(argv)
    RandomFaults(options.seed).cluster(options.shape or RandomFaults.shape_of(options.seed), options.rounds)


if __name__ == "__main__":
    main(sys.argv[1:])
