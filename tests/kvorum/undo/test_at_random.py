"""Random undos with other writers, lost responses, late requests, kills and compactions, against a model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum import errors
from kvorum._client.steps import NextPart, Step, WatchOnce
from kvorum.undo import Conflict
from kvorum.undo.plan import BasePlan
from kvorum.undo.plan_file import WRITES
from kvorum.undo.reading import Diff
from tests.kvorum.undo.world import Copy, World, contents, is_write

KEYS = [head + tail for head in (b"\0", b"a", b"a\xff", b"b", b"\xff") for tail in (b"", b"\0", b"1", b"\xff\xff")]
QUEUE = {b"a/1": 1, b"a/2": 2, b"a/2-9f": 2}
"""The entries of a lock, and the leases that they are named after."""
KEYS += QUEUE
PREFIXES = [b"", b"", b"a", b"a\xff", b"\xff"]
RARE = {"conflict", "skipped", "lease-ended", "too-large", "backup", "resumed", "watch", "late", "lost response"}
RARE |= {"one transaction", "several transactions", "lease ended during", "stream reopened", "compacted during"}
RARE |= {"spared a leased key", "spared a released entry", "overwrote a leased key"}


class Killed(Exception):
    """Ends a run without reaching its steps."""


class Trial:
    def __init__(self, seed: int, path: Path, seen: Counter[str]) -> None:
        self.random = random = Random(seed)
        self.path, self.seen = path, seen
        self.world = World(random.choice([1, 2, 3, 5, 50]), random.choice([120, 2000]))
        self.prefix, self.detach = random.choice(PREFIXES), random.random() < 0.3
        self.others, self.compacts = random.choice([0, 0, 0.03, 0.15]), random.random() < 0.25
        self.overwrite = random.random() < 0.3
        self.late: Callable[[], Any] | None = None
        self.lease_ids = iter(range(1, 1000))

    def write(self, *, unique: bool = False) -> None:
        random, world = self.random, self.world
        key, dice = random.choice(KEYS), random.random()
        if dice < 0.08:
            world.grant(next(self.lease_ids))
        elif dice < (0.3 if unique else 0.11) and world.leases:
            world.revoke(random.choice(list(world.leases)))
        elif dice < 0.3:
            world.delete(key, b"\0" if random.random() < 0.2 else b"")
        else:
            value = (
                b"other %d" % world.revision
                if unique
                else random.choice([b"", b"x", b"y", b"z" * 40] * 2 + [b"L" * 110])
            )
            lease = QUEUE[key] if QUEUE.get(key) in world.leases else random.choice([0, *world.leases])
            world.put(key, value, lease)

    def intercept(self, step: Step, perform: Callable[[], Any]) -> Any:
        random, world = self.random, self.world
        if random.random() < self.others:
            self.write(unique=True)
        if self.others and world.leases and is_write(step) and random.random() < 0.2:
            world.revoke(random.choice(list(world.leases)))
        if random.random() < 0.05:
            world.put(b"c")  # outside of most prefixes
        if self.compacts and random.random() < 0.03 and world.store.keyspace.compacted < world.revision:
            world.store.compact(world.revision)
            self.seen["compacted during"] += 1
        if self.late and random.random() < 0.2:
            late, self.late, before = self.late, None, len(world.own)
            with suppress(errors.LeaseNotFound):
                late()
            self.seen["late"] += len(world.own) - before
        self.seen["watch"] += isinstance(step, WatchOnce)
        if isinstance(step, NextPart) and step.parts and random.random() < 0.05:
            self.seen["stream reopened"] += 1
            raise errors.ConnectionLost
        if is_write(step) and random.random() < 0.3:
            outcome = random.choice(["applied", "applied", "lost", "late", "refused"])
            if outcome == "refused":
                raise errors.NoSpace
            if outcome == "applied":
                perform()
                self.seen["lost response"] += 1
            elif outcome == "late":
                self.late = perform
            raise random.choice([Killed, KeyboardInterrupt, errors.TimedOut])
        return perform()

    def run(self) -> None:
        world, random = self.world, self.random
        world.grant(next(self.lease_ids))
        for _ in range(30):
            self.write()
        target = world.revision
        backup = Copy(world)
        for _ in range(random.randrange(25)):
            self.write()
        self.check_diff(target)
        if self.compacts and random.random() < 0.5:
            world.store.compact(world.revision)
        world.intercept = self.intercept
        plan = world.plan(self.prefix, target, self.path, detach=self.detach, overwrite=self.overwrite, backup=backup)
        shown = {change.key: change for change in plan.changes()}
        self.check_plan(plan, target)
        self.seen["backup"] += bool(plan.source)
        self.seen["one transaction" if plan.transactions == 1 else "several transactions"] += bool(plan.transactions)
        transactions, skip = plan.transactions, False
        conflicts = []
        while True:
            try:
                world.apply(plan, skip_conflicts=skip)
                break
            except Conflict as conflict:
                self.seen["conflict"] += 1
                conflicts.append((conflict.key, self.changed_by_others(conflict.key, plan.base_revision)))
                skip = True
            except Killed, KeyboardInterrupt, errors.TimedOut, errors.NoSpace:
                pass
            plan.close()
            plan = world.plan(self.prefix, target, self.path, detach=self.detach, overwrite=self.overwrite)
            assert plan.resumed
            self.seen["resumed"] += 1
        assert self.compacts or all(real for _, real in conflicts)
        assert skip or len(world.own) <= transactions
        self.check_writes(plan, shown)
        plan.close()
        assert not list(self.path.parent.iterdir())

    def check_diff(self, target: int) -> None:
        old, new = (contents(self.world.states[at], self.prefix) for at in (target, self.world.revision))
        diff, found = Diff(self.prefix, target, None), []
        while page := self.world.run(diff.page()):
            found += [(one.key, one.old and one.old.value, one.new and one.new.value) for one in page]
        differing = sorted(key for key in old | new if old.get(key) != new.get(key))
        assert found == [(key, old.get(key, [None])[0], new.get(key, [None])[0]) for key in differing]

    def check_plan(self, plan: BasePlan, target: int) -> None:
        old, state = (contents(self.world.states[at], self.prefix) for at in (target, plan.base_revision))
        for change in plan.changes():
            self.seen[change.action] += 1
            assert not change.lease_ended or change.lease not in self.world.leases
            if change.action == "lease-live":
                present = state.get(change.key, (b"", 0))[1]
                assert not self.overwrite
                assert change.lease == (present or QUEUE[change.key])
                self.seen["spared a leased key" if present else "spared a released entry"] += 1
                state.pop(change.key, None)
                old.pop(change.key, None)
            elif change.action == "delete":
                del state[change.key]
            else:
                assert change.action != "create" or change.key not in state
                assert change.action != "too-large" or len(change.value) > 100
                state[change.key] = change.value, change.lease
        for key in old | state:
            detached = self.detach and old[key][1] not in self.world.leases and state[key] == (old[key][0], 0)
            assert detached or old[key] == state[key]

    def changes_of(self, key: bytes, base: int) -> list[int]:
        states = self.world.states
        return [at for at in range(base + 1, self.world.revision + 1) if states[at].get(key) != states[at - 1].get(key)]

    def changed_by_others(self, key: bytes, base: int) -> bool:
        return bool(set(self.changes_of(key, base)) - set(self.world.own))

    def ended_before(self, lease: int, revision: int) -> bool:
        return any(end.lease_ended == lease and end.revision < revision for end in self.world.lease_ends)

    def check_writes(self, plan: BasePlan, shown: dict[bytes, Any]) -> None:
        states, base = self.world.states, plan.base_revision
        final = {change.key: change for change in plan.changes()}
        for key in (*KEYS, b"c"):
            own = [at for at in self.changes_of(key, base) if at in self.world.own]
            change = final.get(key)
            for at in own:
                assert change is not None
                assert shown[key].action in WRITES
                assert states[at - 1].get(key) == states[base].get(key), "another's write was overwritten"
                is_detached = self.detach and self.ended_before(shown[key].lease, at)
                assert change.lease_ended or not is_detached
                if at == own[-1] and change.action in ("create", "update"):
                    assert change.lease_ended == is_detached
                lease = 0 if is_detached else shown[key].lease
                planned = None if shown[key].action == "delete" else (shown[key].value, lease)
                assert contents(states[at]).get(key) == planned
                was_leased = key in states[at - 1] and states[at - 1][key].lease != 0
                self.seen["overwrote a leased key"] += was_leased
                assert self.overwrite or not (was_leased or (planned and planned[1] == QUEUE.get(key)))
            assert self.compacts or len(own) <= 1
            if change is None:
                continue
            self.seen["skipped"] += change.action == "conflict"
            self.seen["lease ended during"] += change.lease_ended and not shown[key].lease_ended
            if change.action in WRITES:
                assert change.done
                assert own or (change.action == "delete" and self.changed_by_others(key, base))
            elif not self.compacts:
                if own:  # a resumed run skips a key that it has written, if that write is no longer there
                    assert plan.resumed
                    assert change.done
                    assert self.changed_by_others(key, own[0])
                    lease_is_gone = change.action == "lease-ended" and change.lease not in self.world.leases
                    assert change.action == "conflict" or lease_is_gone
                assert change.action != "conflict" or self.changed_by_others(key, base)


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.soak)])
def test_only_the_shown_writes_are_made_and_none_of_others_is_overwritten(seeds: range, tmp_path: Path) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        try:
            Trial(seed, tmp_path / "state", seen).run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert {name for name in RARE if not seen[name]} == set()
