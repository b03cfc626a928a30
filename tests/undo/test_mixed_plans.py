"""Random imports and reverts, with interruptions and other writers: nothing changes that a plan did not list."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum import errors
from kvorum.recipes.steps import Step
from kvorum.undo import Conflict
from kvorum.undo.importing import ImportPlan, Wanted
from kvorum.undo.plan import BasePlan
from kvorum.undo.plan_file import WRITES
from tests.undo.world import Copy, World, is_write

KEYS = [folder + name for folder in (b"app/", b"stock/", b"web/") for name in (b"", b"1", b"2", b"\xff")]
RARE = {
    "changed since",
    "changed between",
    "already back",
    "backup",
    "resumed",
    "abandoned",
    "alternated",
    "settled",
    "repeated",
}


class Trial:
    def __init__(self, seed: int, path: Path, seen: Counter[str]) -> None:
        self.random = Random(seed)
        self.path = path
        self.seen = seen
        self.world = World(self.random.choice([1, 2, 5]), 2000)
        self.world.intercept = self.intercept
        self.others = self.random.choice([0, 0.03, 0.15])
        self.printed: list[list[int]] = []

    def value(self, key: bytes, revision: int) -> bytes | None:
        kv = self.world.states[revision].get(key)
        return kv and kv.value

    def touched(self, revision: int) -> list[bytes]:
        states = self.world.states
        return [key for key in KEYS if states[revision].get(key) != states[revision - 1].get(key)]

    def write_as_another(self) -> None:
        key = self.random.choice(KEYS)
        if self.random.random() < 0.3:
            self.world.delete(key, self.random.choice([b"", key + b"\xff"]))
        elif self.world.now and self.random.random() < 0.3:
            key = max(self.world.now.values(), key=lambda kv: kv.mod_revision).key
            self.world.put(key, self.world.now[key].value)
        else:
            self.world.put(key, b"other %d" % self.world.revision)

    def intercept(self, step: Step, perform: Callable[[], Any]) -> Any:
        if self.random.random() < self.others:
            self.write_as_another()
        if is_write(step) and self.random.random() < 0.15:
            if self.random.random() < 0.6:
                perform()
            raise self.random.choice([KeyboardInterrupt, errors.TimedOut])
        return perform()

    def run(self) -> None:
        self.world.put(KEYS[0])
        for _ in range(10):
            self.random.choice([self.import_keys, self.revert, self.revert, self.write_as_another])()

    def import_keys(self) -> None:
        random = self.random
        prefix = random.choice([b"", b"app/"])
        keys = [key for key in KEYS if key.startswith(prefix)]
        values = {key: random.choice([b"", b"x", b"y"]) for key in sorted(random.sample(keys, len(keys) // 2))}
        plan = ImportPlan(None)
        self.world.run(plan._prepare_import(Wanted(prefix, values, random.random() < 0.3), dry_run=False))
        self.apply(plan, None)

    def revert(self) -> None:
        random = self.random
        world = self.world
        if self.printed and random.random() < 0.6:
            chosen = random.choice(self.printed[-2:])
        else:
            chosen = sorted({random.randint(2, world.revision) for _ in range(3)})
        if random.random() < 0.1 and world.store.keyspace.compacted < world.revision:
            world.store.compact(random.randint(max(world.store.keyspace.compacted, 0) + 1, world.revision))
        prefix = random.choice([b"", b"", b"web/"])
        plan = world.revert(chosen, self.path, prefix, Copy(world))
        self.seen["backup"] += bool(plan.source)
        listed = {one.key: (one.action, one.value if one.action in WRITES else b"") for one in plan.changes()}
        expected = {key: self.expected(key, chosen, plan) for key in KEYS if key.startswith(prefix)}
        assert listed == {key: change for key, change in expected.items() if change}
        if "conflict" in plan.counts:
            writes = len(world.own)
            with pytest.raises(Conflict):
                world.apply(plan)
            assert len(world.own) == writes
        self.apply(plan, lambda: world.revert(chosen, self.path, prefix))
        self.path.unlink(missing_ok=True)

    def expected(self, key: bytes, chosen: list[int], plan: BasePlan) -> tuple[str, bytes] | None:
        """A backup shows consecutive revisions as one step."""
        spans: list[list[int]] = []
        for revision in chosen:
            if spans and spans[-1][1] == revision - 1 and spans[-1][0] < self.world.store.keyspace.compacted:
                spans[-1][1] = revision
            else:
                spans.append([revision - 1, revision])
        steps = [(self.value(key, before), self.value(key, after)) for before, after in spans]
        steps = [(old, new) for old, new in steps if old != new]
        if [new for _, new in steps[:-1]] != [old for old, _ in steps[1:]]:
            self.seen["changed between"] += 1
            return "conflict", b""
        if not steps or steps[0][0] == steps[-1][1]:
            return None
        wanted = steps[0][0]
        present = self.value(key, plan.base_revision)
        if present == wanted:
            self.seen["already back"] += 1
            return None
        if present != steps[-1][1]:
            self.seen["changed since"] += 1
            return "conflict", b""
        kv = self.world.states[plan.base_revision].get(key)
        if kv and kv.version > 1 and kv.mod_revision not in chosen:
            previous = kv.mod_revision - 1
            if previous < self.world.store.keyspace.compacted or self.value(key, previous) == present:
                self.seen["repeated"] += 1
                return "conflict", b""
        if wanted is None:
            return "delete", b""
        action = "create" if present is None else "update"
        return action, wanted

    def apply(self, plan: BasePlan, reopen: Callable[[], BasePlan] | None) -> None:
        world = self.world
        world.own.clear()
        listed = {
            one.key: None if one.action == "delete" else one.value for one in plan.changes() if one.action in WRITES
        }
        while True:
            try:
                world.apply(plan, skip_conflicts="conflict" in plan.counts or self.random.random() < 0.5)
                assert not plan.remaining
                break
            except (Conflict, KeyboardInterrupt, errors.TimedOut):
                if reopen is None or self.random.random() < 0.3:
                    was_in_doubt = plan.in_doubt
                    world.run(plan._settle())
                    self.seen.update(abandoned=1, settled=was_in_doubt and not plan.in_doubt)
                    break
            plan.close()
            plan = reopen()
            self.seen["resumed"] += plan.resumed
        with plan:
            self.check_writes(plan, listed)

    def check_writes(self, plan: BasePlan, listed: dict[bytes, bytes | None]) -> None:
        """Another client's deletion of exactly the keys of a lost transaction counts as that transaction."""
        world = self.world
        written = plan.written_revisions
        assert set(world.own) <= set(written)
        for revision in written:
            for key in self.touched(revision):
                if revision in world.own or key.startswith(plan._keys.key):
                    assert self.value(key, revision) == listed.pop(key)
                    assert world.states[revision - 1].get(key) == world.states[plan.base_revision].get(key)
                    assert key.startswith(plan._keys.key)
        if plan._unaccounted_key() is None:
            assert not [one.key for one in plan.changes() if one.done and one.key in listed]
        if written:
            self.printed.append(written)
            self.seen["alternated"] += written[-1] - written[0] >= len(written)


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 400), marks=pytest.mark.soak)])
def test_nothing_changes_that_the_plan_did_not_list(seeds: range, tmp_path: Path) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        try:
            Trial(seed, tmp_path / "state", seen).run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert set(+seen) == RARE
