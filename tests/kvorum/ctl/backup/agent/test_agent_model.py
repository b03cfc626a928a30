"""Two agents and their retention on one archive, with kills and failures between any two operations.

At any time, every chain must restore a state that the cluster once had, and an archive that had a chain keeps one. Once
the faults stop, the newest chain must restore the cluster's current state.
"""

from __future__ import annotations

import io
import json
from collections import Counter
from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest

from kvorum import errors
from kvorum._shared.backup import layout
from kvorum._shared.backup.archive import Archive, Chain, DamagedPiece
from kvorum._shared.backup.objects import StoreUnavailable
from kvorum.ctl.backup.agent import agent
from kvorum.ctl.backup.agent.agent import Agent, Policy
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.writer import Writer
from tests.kvorum._shared.backup.model import MemoryStore, ModelCluster, ids_of

SNAPSHOT_SECONDS, RETENTION_SECONDS = 15.0, 25.0
FOREIGN = dict.fromkeys(["notes.txt", "snapshots/old.db", "changes/000000-mine", "heads/a.json", "hashes/x"], b"mine")


class Killed(BaseException):
    pass


class World:
    def __init__(self, seed: int, seen: Counter[str], agents: int = 2) -> None:
        self.random, self.seen, self.now = Random(seed), seen, 1000.0
        self.objects = dict(FOREIGN)
        self.cluster = ModelCluster(self.random, lambda: self.now, lambda: self.interrupt(errors.NoLeader()))
        self.faults = False
        self.busy: list[tuple[int, str]] = []
        self.tasks = [self.start() for _ in range(agents)]
        self.had_chain = False

    def start(self) -> dict[str, Callable[[], object]]:
        faults, self.faults = self.faults, False
        store = MemoryStore(self.objects, lambda: self.interrupt(StoreUnavailable("down")))
        archive = Archive(store)
        self.faults = faults
        worker = Agent(
            archive, Writer(store), self.cluster, Policy(SNAPSHOT_SECONDS), lambda: self.now, BackupMetrics()
        )
        retention = Retention(archive, RETENTION_SECONDS)

        def remove() -> None:
            clock_error = self.random.choice([0, 0, 0, 1e9, -100])
            self.seen["removed"] += worker.history is not None and retention.run(
                self.now + clock_error, lambda _: None, worker.history
            )

        return {
            "follow": worker.follow,
            "snapshot": lambda: worker.take_snapshot() or worker.record_hash(),
            "retention": remove,
            "check": worker.check_archive,
        }

    def interrupt(self, failure: Exception) -> None:
        if not self.faults:
            return
        chance = self.random.random()
        if chance < 0.01:
            raise Killed
        if chance < 0.03:
            raise failure
        if chance < 0.25 and len(self.busy) < 3:
            self.seen["interleaved"] += 1
            self.step()

    def step(self) -> None:
        self.now += self.random.random()
        if self.random.random() < 0.4:
            self.cluster.write()
            return
        who = self.random.randrange(len(self.tasks))
        task = self.random.choice(["follow"] * 6 + ["snapshot"] * 2 + ["retention", "check"])
        if (who, task) in self.busy:
            return
        self.busy.append((who, task))
        try:
            self.tasks[who][task]()
        except StoreUnavailable, errors.Unavailable, errors.HistoryChanged:
            self.seen["failed"] += 1
        except Killed:
            self.seen[f"killed in {task}"] += 1
            self.tasks[who] = self.start()
        finally:
            self.busy.pop()

    def disaster(self) -> None:
        kind = self.random.choice(["dropped", "dropped", "restored", "old copies"])
        snapshots = self.archive().index().snapshots
        if kind == "dropped":
            self.cluster.dropped = len(self.cluster.items)
        elif kind == "restored" and snapshots:
            self.cluster.go_back(restored_from=snapshots[-1].history)
        elif kind == "old copies":
            self.cluster.go_back(restored_from=None)
            self.tasks = [self.start() for _ in self.tasks]

    def settle(self) -> Chain:
        """Let the first agent finish its work without faults, and return the newest chain."""
        self.faults = False
        for pause in (0, agent.FLUSH_SECONDS, agent.HEAD_SECONDS):
            self.now += pause
            self.tasks[0]["check"]()
            while self.tasks[0]["follow"]():
                pass
            self.tasks[0]["snapshot"]()
        return self.archive().catalogue().chains[-1]

    def archive(self) -> Archive:
        return Archive(MemoryStore(self.objects))

    def restored(self, chain: Chain) -> list[int]:
        file = io.BytesIO()
        self.archive().copy_snapshot(chain.snapshot, file)
        changes = self.archive().changes(chain._replace(broken=None))
        return [*json.loads(file.getvalue()), *[id for change in changes for id in ids_of(change)]]

    def check(self) -> None:
        assert FOREIGN.items() <= self.objects.items()
        if not self.archive().index().snapshots:
            assert not self.had_chain
            return
        self.had_chain = True
        chains = self.archive().catalogue().chains
        for chain in chains:
            ids = self.restored(chain)
            prefixes = [timeline[: len(ids)] for timeline in self.cluster.timelines]
            matches = [prefix for prefix in prefixes if [item.id for item in prefix] == ids]
            assert matches, chain
            assert (matches[0][-1].revision if ids else 1) == chain.end.revision
            segments = list(self.archive().segments(chain))
            self.seen["overlap"] += any(b.after < a.end.position for a, b in pairwise(segments))
            self.seen["partial revision"] += any(segment.end.position.sub_revision for segment in segments)
        histories = {chain.snapshot.history for chain in chains}
        self.seen["several histories"] += len(histories) > 1
        self.seen["one ID twice"] += len(histories) > len({history.id for history in histories})
        self.seen["gap"] += any(
            chain.generation == chains[-1].generation and chain.end[0] < chains[-1].snapshot.point[0]
            for chain in chains
        )


def simulate(seeds: range) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        print("seed", seed)
        world = World(seed, seen)
        world.faults = True
        for number in range(300):
            world.step()
            if seed % 2 and world.random.random() < 0.02:
                world.disaster()
            if number % 30 == 0:
                world.check()
        newest = world.settle()
        world.check()
        assert world.restored(newest) == [item.id for item in world.cluster.items]
        assert newest.broken is None
        assert world.now - newest.end.time <= agent.HEAD_SECONDS + 0.01
    rare = ["removed", "failed", "interleaved", "overlap", "partial revision", "several histories", "one ID twice"]
    rare += ["gap", "killed in follow", "killed in snapshot", "killed in retention"]
    assert all(seen[state] for state in rare), seen


@pytest.mark.integration
def test_random_faults() -> None:
    simulate(range(16))


@pytest.mark.soak
def test_many_random_faults() -> None:
    simulate(range(16, 150))


def steady(seconds: int, agents: int = 1) -> World:
    """A world with writes, and without faults or retention."""
    world = World(0, Counter(), agents)
    for _ in range(seconds):
        world.now += 1
        for tasks in world.tasks:
            world.cluster.write()
            while tasks["follow"]():
                pass
            tasks["snapshot"]()
    world.settle()
    return world


def test_a_restart_leaves_no_gap_and_takes_no_snapshot() -> None:
    world = steady(2)
    before = world.archive().index().snapshots
    for _ in range(5):
        world.cluster.write()
    world.tasks = [world.start()]
    while world.tasks[0]["follow"]():
        pass
    world.now += agent.FLUSH_SECONDS
    world.tasks[0]["follow"]()
    world.tasks[0]["snapshot"]()
    chains = world.archive().catalogue().chains
    assert [chain.snapshot for chain in chains] == before
    assert all(world.restored(chain) == [item.id for item in world.cluster.items] for chain in chains)


def test_an_idle_cluster_adds_no_object_and_its_time_advances() -> None:
    world = steady(5)
    names = set(world.objects)
    for _ in range(20):
        world.now += agent.HEAD_SECONDS
        world.cluster.applied += 1
        world.tasks[0]["follow"]()
    assert set(world.objects) == names
    assert world.now - world.archive().catalogue().chains[-1].end.time <= agent.HEAD_SECONDS


@pytest.mark.parametrize("fault", ["missing", "truncated", "altered", "swapped"])
def test_each_damaged_segment_is_named_with_the_last_good_point(fault: str) -> None:
    world = steady(25)
    chain = world.archive().catalogue().chains[0]
    segments, good = list(world.archive().segments(chain)), chain.snapshot.point
    assert len(segments) > 5
    for segment in segments:
        data, objects = world.objects[segment.name], dict(world.objects)
        other = world.objects[segments[segment == segments[0]].name]
        objects[segment.name] = {"truncated": data[:-1], "swapped": other}.get(fault, data[:-1] + b"!")
        if fault == "missing":
            del objects[segment.name]
        archive = Archive(MemoryStore(objects))
        with pytest.raises(DamagedPiece) as raised:
            list(archive.changes(archive.catalogue().chains[0]))
        assert raised.value.name.startswith(f"changes/{segment.history}/{segment.end.position}")
        assert raised.value.last_good == good
        assert fault == "swapped" or fault in raised.value.reason
        good = segment.end


def test_another_agents_copy_replaces_an_altered_segment() -> None:
    world = steady(25, agents=2)
    chain = world.archive().catalogue().chains[0]
    name = list(world.archive().segments(chain))[3].name
    world.objects[name] = world.objects[name][:-1] + b"!"
    assert world.restored(chain) == [item.id for item in world.cluster.items]


def test_retention_keeps_the_period_and_does_not_rely_on_a_damaged_snapshot() -> None:
    world = steady(100)
    snapshots = world.archive().index().snapshots
    old = [snapshot for snapshot in snapshots if snapshot.point.time <= world.now - 10 - RETENTION_SECONDS]
    for snapshot in snapshots[len(old) - 1 :]:
        world.objects[snapshot.name] = world.objects[snapshot.name][:-1] + b"!"
    damage: list[DamagedPiece] = []
    assert Retention(world.archive(), RETENTION_SECONDS).run(world.now + 1e9, damage.append)
    chains = world.archive().catalogue().chains
    assert [chain.snapshot for chain in chains] == snapshots[len(old) - 2 :]
    assert world.restored(chains[0]) == [item.id for item in world.cluster.items]
    assert damage[-1].name == old[-1].name


def test_the_agent_replaces_a_lost_snapshot() -> None:
    world = steady(5)
    for snapshot in world.archive().index().snapshots:
        del world.objects[snapshot.name]
    world.now += agent.CHECK_SECONDS
    assert world.restored(world.settle()) == [item.id for item in world.cluster.items]


def test_another_cluster_and_a_newer_format_are_refused() -> None:
    world = steady(5)
    world.cluster.history, world.cluster.cluster_id = 5, 0xABC
    with pytest.raises(layout.ArchiveError, match="cluster abc was not restored from it"):
        world.settle()
    world.objects[layout.MARKER] = b'{"format": 2}'
    with pytest.raises(layout.ArchiveError, match="has format 2"):
        world.archive()
