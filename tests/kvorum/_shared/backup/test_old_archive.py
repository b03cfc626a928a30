"""One point costs the same in an archive of any age, and is the one that a full listing gives."""

import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from kvorum._shared.backup import directory, layout, point, s3
from kvorum._shared.backup.archive import Archive, ArchiveError
from kvorum._shared.backup.layout import RecordedHash
from kvorum._shared.backup.point import Target
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup.agent.agent import Agent, Policy
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.writer import Writer
from tests.kvorum._shared.backup import sites
from tests.kvorum._shared.backup.fake_s3 import Blob
from tests.kvorum._shared.backup.model import MemoryStore
from tests.kvorum._shared.backup.s3 import fake_s3  # noqa: F401
from tests.kvorum._shared.backup.sites import World

INTERVAL = sites.SNAPSHOT_SECONDS


@pytest.fixture(autouse=True)
def keep_everything(monkeypatch):
    monkeypatch.setattr(sites, "RETENTION_SECONDS", 1e5)
    monkeypatch.setattr("kvorum._shared.backup.choice.time", Mock(time=lambda: 3e9))


def aged(intervals):
    world = World()
    site = world.production
    for step in range(int(intervals * INTERVAL / 2)):
        world.now += 2
        world.random.seed(step % 20)  # each interval has the same changes
        site.write()
        while site.agent.follow():
            pass
        if site.agent.take_snapshot():
            name, data = layout.encode_hash(site.agent.history, RecordedHash(site.revision, 0, step))
            world.bucket.put(name, data)
    return world


class Counted:
    """Counts what the callers of a store receive."""

    def __init__(self, store, monkeypatch):
        self.counts = Counter()
        listing, get = store.list, store.get

        def counted_list(prefix="", *, after=""):
            self.counts["listings"] += 1
            for stored in listing(prefix, after=after):
                self.counts["names"] += not stored.name.startswith(layout.SNAPSHOTS)
                yield stored

        def counted_get(name):
            kind = "manifests" if name.startswith(layout.SNAPSHOTS) and name.endswith(".json") else "downloads"
            self.counts[kind] += 1
            for chunk in get(name):
                self.counts["bytes"] += len(chunk) * name.endswith(".seg")
                yield chunk

        monkeypatch.setattr(store, "list", counted_list)
        monkeypatch.setattr(store, "get", counted_get)

    def of(self, work):
        self.counts.clear()
        work()
        return Counter(self.counts)


def assert_no_growth(young, old, *ignored):
    assert young["names"]
    for kind in old.keys() - ignored:
        assert old[kind] <= 1.5 * young[kind], (kind, young, old)


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["directory", "bucket"])
def test_one_point_costs_the_same_at_any_age(kind, tmp_path, request, monkeypatch):
    server = request.getfixturevalue("fake_s3") if kind == "bucket" else None
    monkeypatch.setattr(s3, "PAGE_OBJECTS", 60)
    shutdown = ThreadPoolExecutor.shutdown  # cancelling downloads would leave their number to chance
    monkeypatch.setattr(ThreadPoolExecutor, "shutdown", lambda pool, *_, **__: shutdown(pool))

    def costs(intervals):
        world, root = aged(intervals), tmp_path / str(intervals)
        for name, data in world.bucket.objects.items():
            if server:
                server.objects[f"archive/{intervals}/{name}"] = Blob(data)
            else:
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_bytes(data)
        store = open_store(f"{server.location}/{intervals}" if server else str(root))
        counted, archive = Counted(store, monkeypatch), Archive(store)
        middle = archive.index().snapshots[intervals // 2].point

        def read(target):
            return lambda: point.read(archive, target, lambda reading: list(reading.changes()), pytest.fail)

        for work in (
            read(Target()),
            read(Target(revision=middle.revision + 3)),
            read(Target(time=middle.time + 9)),
            lambda: Retention(archive, 1e5).run(world.now, pytest.fail),
        ):
            before = len(server.operations) if server else 0
            counts = counted.of(work)
            if server:
                counts["requests"] = len(server.operations) - before - counts["manifests"]
            yield counts

    for young, old in zip(list(costs(7)), list(costs(28)), strict=True):
        assert_no_growth(young, old, "manifests")
        assert old["manifests"] <= 28


def test_the_agent_starts_and_checks_at_the_same_cost_at_any_age(monkeypatch):
    def costs(intervals):
        world = aged(intervals)
        counted = Counted(world.bucket, monkeypatch)
        world.production.start()
        return counted.of(world.production.agent.follow), counted.of(world.production.agent.check_archive)

    young, old = costs(2), costs(20)
    assert_no_growth(young[0], old[0], "manifests")
    assert_no_growth(young[1], old[1])


@pytest.mark.parametrize("fault", ["removed", "truncated"])
def test_an_idle_agent_does_not_list_a_directory_until_a_segment_is_lost(tmp_path, monkeypatch, fault):
    world, store = World(), open_store(str(tmp_path))
    site = world.production
    agent = Agent(Archive(store), Writer(store), site, Policy(1e6), lambda: world.now, site.metrics)
    for _ in range(6):
        world.now += 3
        site.write()
        agent.follow()
        agent.flush()
        agent.take_snapshot()
    agent.check_archive()
    scanned, scan = [], directory._first_entries
    monkeypatch.setattr(directory, "_first_entries", lambda *given: scanned.append(str(given[0])) or scan(*given))

    def lists_segments():
        scanned.clear()
        world.now += 60
        agent.check_archive()
        return any("changes/" in folder for folder in scanned)

    assert not lists_segments()
    lost = sorted(tmp_path.glob("changes/*/*"))[-2]
    lost.unlink() if fault == "removed" else lost.write_bytes(b"")
    assert lists_segments()
    while agent.follow():
        pass
    agent.flush()
    (chain,) = Archive(store).catalogue().chains
    assert (chain.broken, chain.end.revision) == (None, site.revision)


def test_the_agent_still_notices_an_altered_newest_manifest():
    world = aged(3)
    archive = Archive(world.bucket)
    *older, newest = archive.index().snapshots
    world.bucket.objects[newest.manifest] = world.bucket.objects[newest.manifest].replace(b"size", b"sise")
    assert archive.index(reread=False).snapshots == older


def test_a_directory_is_listed_in_batches(tmp_path, monkeypatch):
    monkeypatch.setattr(directory, "BATCH_NAMES", 2)
    draw = random.Random(0)

    def word():
        return "a" + "".join(draw.choices("ab-.0", k=draw.randrange(3)))

    names = {"/".join(word() for _ in range(draw.randint(1, 3))) for _ in range(400)}
    names = {name for name in names if not any(other.startswith(f"{name}/") for other in names)}
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    store, model = open_store(str(tmp_path)), MemoryStore(dict.fromkeys(names, b""))
    for _ in range(100):
        prefix, after = (draw.choice(sorted(names))[: draw.randrange(size)] for size in (4, 12))
        listed, expected = ([each.name for each in one.list(prefix, after=after)] for one in (store, model))
        assert listed == expected
    folders = sorted({name[: name.index("/") + 1] for name in names if "/" in name})
    assert list(store.folders("")) == list(model.folders("")) == folders


def disturbed(seed):
    """An archive with drills, restores, pauses, gaps, clocks that were set, and lost objects."""
    world = World(seed)
    draw, site = world.random, world.production
    world.run(3 * INTERVAL)
    for _ in range(5):
        event = draw.choice(["none", "none", "idle", "gap", "clock", "drill", "restore", "pause"])
        if event == "gap":
            world.now += draw.uniform(1, 60)
            for _ in range(3):
                site.write()
            site.dropped = len(site.items)
        elif event == "clock":
            site.clock_error += draw.choice([-1, 1]) * draw.choice([10, 30, 100, 1000])
        elif event == "pause":
            world.now += draw.uniform(1, 200)
        elif event in ("drill", "restore"):
            new = world.restore()
            if event == "restore":
                site = world.production = new
                world.running = [new]
        world.run(draw.uniform(1.2, 3) * INTERVAL, idle=event == "idle")
        world.running = [site]
    for name in draw.sample(sorted(world.bucket.objects), draw.choice([0, 0, 1, 4])):
        del world.bucket.objects[name]
    return world


@pytest.mark.integration
@pytest.mark.parametrize("seeds", [range(5), pytest.param(range(5, 120), marks=pytest.mark.soak)], ids=["few", "many"])
def test_an_excerpt_gives_what_a_full_listing_gives(seeds, monkeypatch):
    seen, catalogue = Counter(), Archive.catalogue

    def outcome(world, target, *, is_full):
        calls = []

        def listing(archive, target=None):
            calls.append(None)
            calls[-1] = catalogue(archive, None if is_full else target)
            return calls[-1]

        with monkeypatch.context() as patch:
            patch.setattr(Archive, "catalogue", listing)
            try:
                return world.read(target), calls
            except (point.Unavailable, ArchiveError) as error:
                return (type(error), str(error)), calls

    for seed in seeds:
        world = disturbed(seed)
        draw, full = world.random, world.archive().catalogue()
        tails = world.archive().catalogue(Target())
        assert (tails.reach, tails.conflicts, tails.histories) == (full.reach, full.conflicts, full.histories), seed
        targets = [Target()]
        for _ in range(8):
            chain = draw.choice(full.chains)
            start = chain.snapshot.point
            revision = start.revision + draw.randrange(-1, 6)
            targets += [
                Target(revision=revision, generation=draw.choice([None, chain.generation])),
                Target(revision, None, chain.generation, start.position.entry + draw.randrange(-1, 6)),
                Target(time=start.time + draw.uniform(-10, 50), generation=draw.choice([None, chain.generation])),
            ]
        for target in targets:
            found, calls = outcome(world, target, is_full=False)
            assert found == outcome(world, target, is_full=True)[0], (seed, target)
            kind = "time" if target.time else "revision" if target.revision else "newest"
            seen[kind, "excerpt" if len(calls) == 1 and calls[0].is_excerpt else "all"] += 1
        seen["conflicts"] += bool(full.conflicts)
        seen["damage"] += bool(full.damage)
    assert len(+seen) == 8, seen
    assert all(seen[kind, "excerpt"] > seen[kind, "all"] for kind in ("time", "revision")), seen
