"""An archive through drills, repeated restores, wrong clocks, refusals and losses, as a restore reads it.

A restore gives production's state at the requested point or refuses, and a bump lies above all that the archive has.
Retention keeps the period. Once the faults stop, the archive ends with production's history alone, up to date.
"""

from __future__ import annotations

from collections import Counter
from itertools import combinations

import pytest

from kvorum._shared.backup import layout, point
from kvorum._shared.backup.point import Target
from kvorum.ctl.backup.agent.agent import CHECK_SECONDS
from kvorum.ctl.backup.retention import Retention, SteadyClock
from kvorum.ctl.backup.writer import DATED_HEAD_SECONDS
from tests.kvorum._shared.backup.sites import REFUSALS, RETENTION_SECONDS, SNAPSHOT_SECONDS, Site, World

EXPIRY_SECONDS = 3 * DATED_HEAD_SECONDS + RETENTION_SECONDS + SNAPSHOT_SECONDS


class Story:
    def __init__(self, seed: int, seen: Counter[str]) -> None:
        self.world, self.seen = World(seed, seen), seen
        self.random = self.world.random
        self.happened: set[str] = set()
        self.wrong_times: list[tuple[float, float]] = []
        self.world.run(20)
        self.began = self.world.now

    def episode(self) -> None:
        """Faults that coincide, and then enough calm for the agents to store a head."""
        world, random = self.world, self.random
        kinds = {kind for kind in ("drill", "restore", "clock", "refusal", "loss") if random.random() < 0.4}
        self.seen.update(combinations(sorted(kinds), 2))
        self.seen["second restore"] += "restore" in kinds & self.happened
        self.happened |= kinds
        began, world.has_faults = world.now, True
        if "restore" in kinds:
            world.running.clear()
            world.production = self.restore()
            world.run(15)
            self.began = world.now
        elif random.random() < 0.3:
            world.production.start()
            world.run(5)
        if "drill" in kinds:
            self.restore()
        if "clock" in kinds:
            random.choice(world.running).clock_error = random.choice([-1e5, -500, 500, 1e5])
        if "refusal" in kinds:
            world.bucket.refuses = set(random.sample(REFUSALS, random.choice([1, 2])))
        world.run(random.choice([10, 40, 160]), idle=random.random() < 0.2)
        if "loss" in kinds:
            prefix = random.choice(["", layout.SNAPSHOTS, layout.CHANGES, layout.HEADS, layout.MARKER])
            for name in [name for name in world.bucket.objects if name.startswith(prefix)]:
                del world.bucket.objects[name]
        if world.production.clock_error:
            self.wrong_times.append((began, world.now))
        world.production.clock_error, world.running, world.has_faults = 0, [world.production], False
        world.bucket.refuses &= {"delete", "delete some", "overwrite"}
        world.run(DATED_HEAD_SECONDS + 10)
        world.run(10, idle=True)

    def restore(self) -> Site:
        segments = filter(None, map(layout.parse_segment_name, self.world.bucket.objects))
        highest = max([segment.end.revision for segment in segments], default=0)
        site = self.world.restore()
        assert site.revision > max(highest, self.world.production.gauge("restorable_revision"))
        return site

    def check(self) -> None:
        world, production = self.world, self.world.production
        generation = production.agent.history.generation
        assert world.read(Target(generation=generation)) == (production, production.state())
        assert production.gauge("restorable_revision") == production.revision
        try:
            assert world.read(Target()) == (production, production.state())
        except point.Ambiguous:
            self.seen["ambiguous"] += 1
            assert "drill" in self.happened or "clock" in self.happened
        for _ in range(3):
            time = self.random.uniform(max(self.began, world.now - RETENTION_SECONDS), world.now - 15)
            time = round(time) + 0.25  # not the instant of a write
            if any(began - 5 <= time <= ended + 5 for began, ended in self.wrong_times):
                continue
            try:
                assert world.read(Target(time=time, generation=generation)) == (production, production.state(time))
                self.seen["time after a wrong clock" if self.wrong_times else "time"] += 1
            except point.Unavailable:
                assert self.happened & {"clock", "loss", "refusal"}

    def end(self) -> None:
        world, production = self.world, self.world.production
        world.bucket.refuses = set()
        world.run(EXPIRY_SECONDS + 60, step=10)
        world.run(CHECK_SECONDS + 10, idle=True)
        assert world.histories() == {production.agent.history}
        assert world.read(Target()) == (production, production.state())
        assert world.archive().catalogue().damage == []
        assert production.gauge("conflicting_histories") == 0


def simulate(seeds: range) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        print("seed", seed)
        story = Story(seed, seen)
        for _ in range(5):
            story.episode()
            story.check()
        story.end()
    rare = [*combinations(sorted(["drill", "restore", "clock", "refusal", "loss"]), 2), "second restore", "ambiguous"]
    rare += ["time", "time after a wrong clock", "removed a history", "removed a snapshot"]
    rare += [f"refused {kind}" for kind in REFUSALS[:-1]]
    assert all(seen[state] for state in rare), seen


def test_random_operations() -> None:
    simulate(range(6))


@pytest.mark.soak
def test_many_random_operations() -> None:
    simulate(range(6, 80))


def started() -> World:
    world = World()
    world.run(30)
    return world


@pytest.mark.parametrize("refuses", [set(), {"overwrite"}])
def test_a_drill_beside_an_idle_cluster_is_reported_and_expires(refuses: set[str]) -> None:
    world = started()
    world.bucket.refuses, own = refuses, world.production.agent.history
    drill = world.restore()
    world.run(10, idle=True)
    world.running.remove(drill)
    world.production.start()
    world.run(DATED_HEAD_SECONDS + CHECK_SECONDS + 5, idle=True)
    assert world.production.gauge("conflicting_histories") == 2
    world.run(EXPIRY_SECONDS, step=10, idle=True)
    assert (world.histories(), world.production.gauge("conflicting_histories")) == ({own}, 0)


def test_a_drill_that_outlives_production_removes_it_only_with_adopt() -> None:
    world = started()
    drill = world.restore()
    world.run(20)
    world.running.remove(world.production)
    world.run(EXPIRY_SECONDS, step=10)
    assert len(world.histories()) == 2
    drill.start(adopt=True)
    world.run(60)
    assert world.histories() == {drill.agent.history}


def test_a_short_period_does_not_end_a_history_between_two_heads() -> None:
    world = started()
    drill = world.restore()
    world.running.remove(world.production)
    world.run(7, step=1)
    assert Retention(world.archive(), 1).run(world.now, print, drill.agent.history) == 0


@pytest.mark.parametrize("prefix", ["", layout.SNAPSHOTS, layout.CHANGES, layout.MARKER])
def test_the_metric_admits_a_loss_until_it_is_repaired(prefix: str) -> None:
    world = started()
    world.run(5, idle=True)
    production = world.production
    for name in [name for name in world.bucket.objects if name.startswith(prefix)]:
        del world.bucket.objects[name]
    world.now += CHECK_SECONDS
    production.agent.check_archive()
    assert (production.gauge("restorable_revision") < production.revision) == (prefix != layout.MARKER)
    world.run(20, idle=True)
    assert world.read(Target()) == (production, production.state())
    assert (production.gauge("restorable_revision"), world.archive().catalogue().damage) == (production.revision, [])


@pytest.mark.parametrize("refuses", ["delete", "delete some"])
def test_refused_deletions_leave_no_damage(refuses: str) -> None:
    world = started()
    world.bucket.refuses = {refuses}
    for _ in range(8):
        world.run(50, step=7)
        assert world.archive().catalogue().damage == []
    assert world.seen[f"refused {refuses}"]
    assert bool(world.seen["removed a snapshot"]) == (refuses == "delete some")


def test_a_jump_of_the_machines_clock_counts_only_if_it_lasts() -> None:
    walls, monotonics = iter([100, 9000, 120, 50, 140]), iter(range(0, 50, 10))
    clock = SteadyClock(lambda: next(walls), lambda: next(monotonics))
    assert [clock.now() for _ in range(4)] == [120, 120, 50, 140]
