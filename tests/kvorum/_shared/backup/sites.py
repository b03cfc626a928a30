"""Production, drills and their agents around one bucket in memory. The bucket knows the true time of each write."""

from __future__ import annotations

import itertools
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from kvorum._shared.backup import layout, point
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.layout import History
from kvorum._shared.backup.objects import ObjectExists, StoredObject, StoreError, StoreUnavailable
from kvorum.ctl.backup.agent.agent import Agent, Policy
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.writer import Writer
from tests.kvorum._shared.backup.model import Item, MemoryStore, ModelCluster, ids_of

SNAPSHOT_SECONDS, RETENTION_SECONDS = 40.0, 100.0
REFUSALS = ("delete", "delete some", "overwrite", "list", "snapshot", "everything")


class Bucket(MemoryStore):
    """Fails the test if an agent deletes a snapshot that the retention period needs."""

    def __init__(self, clock: Callable[[], float], seen: Counter[str]) -> None:
        self.objects: dict[str, bytes] = {}
        super().__init__(self.objects)
        self._clock, self._seen = clock, seen
        self.written: dict[str, float] = {}
        self.refuses: set[str] = set()

    def _refuse(self, kind: str, applies: bool = True) -> None:
        if "everything" in self.refuses:
            raise StoreUnavailable("down")
        if applies and kind in self.refuses:
            self._seen[f"refused {kind}"] += 1
            raise StoreError(f"refused {kind}")

    def put(self, name: str, data: bytes | Iterable[bytes], *, replace: bool = False, expected_bytes: int = 0) -> int:
        if name in self.objects and not replace:
            raise ObjectExists(name)
        self._refuse("overwrite", name in self.objects)
        self._refuse("snapshot", name.endswith(".db"))
        self.written[name] = self._clock()
        return super().put(name, data)

    def list(self, prefix: str = "", *, after: str = "") -> Iterator[StoredObject]:
        self._refuse("list")
        return iter([each._replace(modified=self.written[each.name]) for each in super().list(prefix, after=after)])

    def delete(self, name: str) -> None:
        self._refuse("delete")
        self._refuse("delete some", int(self.written.get(name, 0)) % 3 == 0)
        if name in self.objects and name.endswith(".json") and (named := layout.parse_snapshot_name(name)):
            cutoff = self._clock() - RETENTION_SECONDS
            times = {each: self.written[each] for each in self.objects if str(named[0]) in each and each != name}
            old = [each for each, time in times.items() if time <= cutoff and each.startswith(layout.SNAPSHOTS)]
            positions = [self._position(each, named[0]) for each in old if each.endswith(".json")]
            has_ended = all(time <= cutoff for each, time in times.items() if not each.startswith(layout.HASHES))
            assert has_ended or any(each >= self._position(name, named[0]) for each in positions), name
            self._seen["removed a history" if has_ended else "removed a snapshot"] += 1
        super().delete(name)

    def _position(self, manifest: str, history: History) -> layout.Position:
        return layout.decode_manifest(manifest, history, self.objects[manifest]).point.position


class Site(ModelCluster):
    """A cluster with its own clock and agent."""

    def __init__(self, world: World) -> None:
        super().__init__(world.random, lambda: world.now + self.clock_error, lambda: None)
        self.world, self._ids, self.clock_error = world, world.ids, 0.0
        self.made: dict[int, float] = {}
        """The true time of each item that was made here."""
        self.start()

    def start(self, *, adopt: bool = False) -> None:
        bucket, self.metrics = self.world.bucket, BackupMetrics()
        archive, policy = Archive(bucket), Policy(SNAPSHOT_SECONDS, adopt)
        self.agent = Agent(archive, Writer(bucket), self, policy, lambda: self.world.now, self.metrics)
        self.retention = Retention(archive, RETENTION_SECONDS, adopt=adopt)

    def write(self) -> None:
        count, self.applied = len(self.items), self.applied + 1
        self.items.append(Item(next(self._ids), self.revision, None, self.applied, int(self._clock() * 1000)))
        super().write()
        self.made |= {item.id: self.world.now for item in self.items[count:]}

    def work(self, *, removes: bool) -> None:
        with suppress(StoreError):
            while self.agent.follow():
                pass
        for step in (self.agent.check_archive, self.agent.take_snapshot):
            with suppress(StoreError):
                step()
        if removes and self.agent.history:
            with suppress(StoreError):
                now = self.world.now + self._random.choice([0, 0, 1e6, -1e6]) * self.world.has_faults
                self.retention.run(now, lambda _: None, self.agent.history)

    def state(self, at: float = float("inf")) -> list[int]:
        return [item.id for item in self.items if not item.time_ms and self.made.get(item.id, 0) <= at]

    def gauge(self, name: str) -> float:
        return next(each.samples[0].value for each in self.metrics.collect() if each.name == f"kvorum_backup_{name}")


class World:
    def __init__(self, seed: int = 0, seen: Counter[str] | None = None) -> None:
        self.random, self.now, self.ids = Random(seed), 2e9, itertools.count(1)
        self.seen = Counter[str]() if seen is None else seen
        self.bucket = Bucket(lambda: self.now, self.seen)
        self.has_faults = False
        self.production = Site(self)
        self.sites, self.running = [self.production], [self.production]

    def run(self, seconds: float, *, step: float = 5.0, idle: bool = False) -> None:
        for _ in range(int(seconds / step)):
            for site in self.running:
                self.now += step / len(self.running)
                if not idle and self.random.random() < 0.6:
                    site.write()
                site.work(removes=self.random.random() < 0.3)

    def archive(self) -> Archive:
        """As a reader with its own key sees it."""
        bucket = Bucket(lambda: self.now, Counter())
        bucket.objects |= self.bucket.objects
        bucket.written = self.bucket.written
        return Archive(bucket)

    def histories(self) -> set[History]:
        return {snapshot.history for snapshot in self.archive().index().snapshots}

    def read(self, target: point.Target) -> tuple[Site, list[int]]:
        """The cluster whose state a restore returns, and that state."""
        archive, items = self.archive(), {item.id: item for site in self.sites for item in site.items}

        def database(blocks) -> SimpleNamespace:
            ids = json.loads(blocks.read(0, blocks.size))
            index = items[ids[-1]].entry if ids else 0
            return SimpleNamespace(ids=ids, entries=lambda _: [(b"consistent_index", index.to_bytes(8, "big"))])

        def consume(reading: point.Reading) -> tuple[Site, list[int]]:
            with reading.snapshot() as snapshot:
                ids = [id for id in snapshot.ids if not items[id].time_ms]
            ids += [id for change in reading.changes() for id in ids_of(change)]
            return next(site for site in self.sites if site.history == reading.chain.snapshot.history.id), ids

        with patch("kvorum._shared.backup.point.SnapshotCopy", database):
            return point.read(archive, target, consume, lambda _: None)

    def restore(self) -> Site:
        """A new, running cluster from a recent point of production, with a bump."""
        source, site = self.production, Site(self)
        assert source.agent.history is not None
        site.applied = max(source.applied - self.random.randrange(10), 1)
        site.items = [item for item in source.items if item.entry <= site.applied]
        site.dropped, site.revision = len(site.items), self.archive().catalogue().highest_revision + 1
        site.cluster_id = source.cluster_id if self.random.random() < 0.3 else len(self.sites) + 1
        site.snapshot_id = layout.restored_id(source.agent.history, 7)
        self.sites.append(site)
        self.running.append(site)
        return site
