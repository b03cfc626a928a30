"""Random imports, copies, moves and reverts, with interruptions and other writers: nothing changes that a plan did not
list.

Trial drives the plans. CommandTrial drives the commands, and follows the reverts and remedies that they print.
"""

from __future__ import annotations

import re
import shlex
import sqlite3
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Step
from kvorum.ctl.base.options import Settings
from kvorum.ctl.copying.planning import TransferPlan
from kvorum.ctl.copying.transfer import MissingSource, Transfer
from kvorum.ctl.files.importing import ImportPlan, Wanted
from kvorum.ctl.main import main
from kvorum.undo import Conflict, plan_undo
from kvorum.undo.plan import BasePlan
from kvorum.undo.plan_file import WRITES
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection
from tests.kvorum.undo.world import Copy, World, is_write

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
    "copied",
    "moved",
    "move skipped a late conflict",
    "destination kept",
}


@pytest.fixture(autouse=True)
def _skip_fsync(monkeypatch) -> None:
    connect = sqlite3.connect

    def without_fsync(*arguments, **options):
        db = connect(*arguments, **options)
        db.execute("PRAGMA synchronous = OFF")
        return db

    monkeypatch.setattr(sqlite3, "connect", without_fsync)


class Trial:
    def __init__(self, seed: int, path: Path, seen: Counter[str]) -> None:
        self.random = Random(seed)
        self.path = path
        self.seen = seen
        self.world = World(self.random.choice([1, 2, 3, 5]), 2000)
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
        for _ in range(14):
            self.random.choice([self.import_keys, self.transfer, self.revert, self.revert, self.write_as_another])()

    def transfer(self) -> None:
        random = self.random
        world = self.world
        exact = random.random() < 0.2
        source, destination = random.sample(KEYS if exact else [b"app/", b"stock/", b"web/"], 2)
        is_move = world.operations > 1 and random.random() < 0.7
        transfer = Transfer(Selection(source, exact), destination, is_move, random.random() < 0.6, force=True)
        plan = TransferPlan(None, transfer)
        try:
            world.run(plan._prepare_transfer())
        except MissingSource:
            plan.close()
            return
        base = world.states[plan.base_revision]
        pairs = {
            key: destination + key[len(source) :]
            for key in base
            if key == source or (not exact and key.startswith(source))
        }
        expected = {}
        for old, new in pairs.items():
            is_equal = new in base and base[new].value == base[old].value
            if new in base and not is_equal and not transfer.overwrite:
                expected[new] = ("conflict", b"")
            elif is_move or not is_equal:
                expected[new] = ("update" if new in base else "create", base[old].value)
                expected |= {old: ("delete", b"")} if is_move else {}
        assert {one.key: (one.action, one.value) for one in plan.changes()} == expected
        self.apply(plan, None)
        for revision in world.own:
            touched = self.touched(revision)
            self.seen["moved" if is_move else "copied"] += 1
            for old, new in pairs.items():
                assert (old in touched) == (is_move and new in touched), "a source goes with its destination's write"
                if is_move and new in touched:
                    assert self.value(new, revision) == self.value(old, revision - 1)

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
        for key in self.kept(chosen, expected):
            self.seen["destination kept"] += 1
            expected[key] = None
        assert listed == {key: change for key, change in expected.items() if change}
        if "conflict" in plan.counts:
            writes = len(world.own)
            with pytest.raises(Conflict):
                world.apply(plan)
            assert len(world.own) == writes
        self.apply(plan, lambda: world.revert(chosen, self.path, prefix))
        self.path.unlink(missing_ok=True)

    def kept(self, chosen: list[int], expected: dict[bytes, tuple[str, bytes] | None]) -> set[bytes]:
        """The keys that a revert would write, but which have the value that was moved from a key that it skips."""
        compacted = self.world.store.keyspace.compacted
        spans = Revisions.of(chosen).spans
        sources: dict[bytes, bytes] = {}
        for revision in (one for first, last in spans if first > compacted for one in range(first, last + 1)):
            changes = [(key, self.value(key, revision - 1), self.value(key, revision)) for key in sorted(expected)]
            deleted = [(key, old) for key, old, new in changes if old is not None and new is None]
            now = self.world.states[revision]
            moves = []
            for new in (key for key in sorted(expected) if key in now and now[key].mod_revision == revision):
                twin = next((one for one in deleted if one[1] == now[new].value), None)
                if twin is None:
                    break
                deleted.remove(twin)
                moves.append((twin[0], new))
            else:
                for old, new in moves:
                    sources[new] = sources.get(old, old)
        skipped = {key for key, change in expected.items() if change and change[0] == "conflict"}
        kept: set[bytes] = set()
        for _ in sources:
            for new, old in sources.items():
                steps = [self.steps(key, chosen) for key in (old, new)]
                has_value = all(steps) and steps[0][0][0] == steps[1][-1][1] is not None
                if has_value and old in skipped | kept and new not in skipped and expected[new]:
                    kept.add(new)
        return kept

    def steps(self, key: bytes, chosen: list[int]) -> list[tuple[bytes | None, bytes | None]]:
        """The key's values before and after each chosen change. A backup shows consecutive revisions as one step."""
        spans: list[list[int]] = []
        for revision in chosen:
            if spans and spans[-1][1] == revision - 1 and spans[-1][0] < self.world.store.keyspace.compacted:
                spans[-1][1] = revision
            else:
                spans.append([revision - 1, revision])
        steps = [(self.value(key, before), self.value(key, after)) for before, after in spans]
        return [(old, new) for old, new in steps if old != new]

    def expected(self, key: bytes, chosen: list[int], plan: BasePlan) -> tuple[str, bytes] | None:
        steps = self.steps(key, chosen)
        if any(old not in (previous, steps[0][0]) for (_, previous), (old, _) in pairwise(steps)):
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
                if isinstance(plan, TransferPlan) and plan.transfer.is_move and plan.transfer.overwrite:
                    self.seen["move skipped a late conflict"] += "conflict" in plan.counts
                break
            except Conflict, KeyboardInterrupt, errors.TimedOut:
                if isinstance(plan, TransferPlan) and self.random.random() < 0.6:  # as the console continues a plan
                    continue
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


@pytest.mark.parametrize("seeds", [range(30), pytest.param(range(30, 400), marks=pytest.mark.soak)])
def test_nothing_changes_that_the_plan_did_not_list(seeds: range, tmp_path: Path) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        try:
            Trial(seed, tmp_path / "state", seen).run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert set(+seen) == RARE


@pytest.mark.parametrize(("source", "destination"), [(b"a/", b"b/"), (b"b/", b"a/")])
def test_the_undo_of_a_move_and_its_undo_keep_each_value_somewhere(source: bytes, destination: bytes) -> None:
    world = World(2, 2000)
    values = {b"1", b"2", b"3"}
    for value in values:
        world.put(source + value, value)
    world.put(destination + b"2", b"overwritten")
    start = world.revision
    with TransferPlan(None, Transfer(Selection(source), destination, is_move=True, overwrite=True)) as plan:
        world.run(plan._prepare_transfer())
        world.apply(plan)
        written = plan.written_revisions
    for _ in range(2):
        with world.revert(written) as undo:
            keys = [change.key for change in undo.changes()]
            assert keys == sorted(keys)
            world.apply(undo)
            written = undo.written_revisions
    for revision in range(start, world.revision + 1):
        assert values <= {kv.value for kv in world.states[revision].values()}


@pytest.mark.parametrize("is_restricted", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("names", [[b"a/", b"b/"], [b"b/", b"a/"], [b"a/", b"tmp/", b"b/"]])
def test_the_undo_of_a_move_keeps_the_destination_of_a_skipped_source(
    names, is_late: bool, is_restricted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source is created again before the undo is planned, or before it is resumed.

    A restricted user may read only the moved prefixes, so each of them has its own watch.
    """

    def parts_of(keys: Selection):
        yield None
        return [Selection(name) for name in sorted(names)] if is_restricted else [keys]

    monkeypatch.setattr("kvorum.undo.readable.parts_of", parts_of)
    world = World(4, 2000)
    for number in b"1", b"2", b"3":
        world.put(names[0] + number, b"equal")
    for source, destination in pairwise(names):
        with TransferPlan(None, Transfer(Selection(source), destination, is_move=True)) as plan:
            world.run(plan._prepare_transfer())
            world.apply(plan)
    moves = list(world.own)
    if is_late:
        with world.revert(moves, tmp_path / "state") as undo:
            undo._accept_known_conflicts()
    world.put(names[0] + b"2", b"default")
    with world.revert(moves, tmp_path / "state") as undo:
        assert undo.resumed == is_late
        world.apply(undo, skip_conflicts=True)
    assert {key: kv.value for key, kv in world.now.items()} == {
        names[0] + b"1": b"equal",
        names[0] + b"2": b"default",
        names[0] + b"3": b"equal",
        names[-1] + b"2": b"equal",
    }


class Killed(BaseException):
    """Ends a command without a message, and leaves its last transaction in doubt."""


@dataclass
class Job:
    """A command, and what its runs have shown and done since its last new plan."""

    words: list[str]
    reverts: Job | None = None
    base_revision: int = 0
    actions: dict[bytes, str] = field(default_factory=dict)
    own: list[int] = field(default_factory=list)
    taken_back: set[int] = field(default_factory=set)
    """The revisions of its printed reverts."""
    unreported: set[int] = field(default_factory=set)
    """Those of them that it may not know, because the revert was killed."""
    remedies: list[list[str]] = field(default_factory=lambda: [[]])


class CommandTrial:
    """Other clients write only between the commands, so that a reported count can be compared with the store."""

    SOURCES = tuple(b"app/%d" % number for number in range(8))
    KEYS = (*SOURCES, *(b"new/%d" % number for number in range(8)))

    def __init__(self, seed: int, directory: Path, seen: Counter[str], monkeypatch, capsys) -> None:
        self.random = Random(seed)
        self.directory = directory
        self.seen = seen
        self.capsys = capsys
        self.world = world = World(self.random.choice([1, 2, 3]), 2000)
        self.open: list[Job] = []
        self.by_commands: list[int] = []
        client = SimpleNamespace(hello=lambda: pb.HelloResponse(version="0", request_bytes_max=2000))
        client.plan_undo = partial(plan_undo, client)
        monkeypatch.setattr(Settings, "connected", lambda _: nullcontext(client))
        monkeypatch.setattr("kvorum._client.steps._do", lambda _, step, deadline: self.perform(step))
        monkeypatch.setenv("XDG_STATE_HOME", str(directory))
        for key in self.random.sample(self.SOURCES, 6) + self.random.sample(self.KEYS[8:], 2):
            world.put(key, b"secret %d" % world.revision)

    def perform(self, step: Step) -> Any:
        if is_write(step) and self.random.random() < 0.25:
            if self.random.random() < 0.7:
                self.world._perform(step)
            raise self.random.choice([KeyboardInterrupt, errors.TimedOut, errors.TimedOut, Killed])
        return self.world._perform(step)

    def run(self) -> None:
        world = self.world
        target = world.revision
        world.delete(b"app/", b"app/4")
        for key in self.SOURCES[4:]:
            world.put(key, b"secret mistake %d" % world.revision)
        file = self.directory / "keys.yaml"
        file.write_text("".join(f"{number}: secret file\n" for number in range(1, 7)))
        words = self.random.choice(
            [
                ["undo", "--revision", f"{target + 1}-{world.revision}"],
                ["undo", "--revision", f"{target + 1}-{world.revision}", "--state-file", f"{self.directory}/plan"],
                ["undo", "--prefix", "app/", "--to-revision", str(target)],
                ["import", str(file), "--prefix", "app/", "--prune", "--force"],  # it may keep no present key
                ["copy", "--prefix", "app/", "new/", "--overwrite"],
                ["move" if world.operations > 1 else "copy", "--prefix", "app/", "new/", "--overwrite"],
            ]
        )
        self.execute(Job(words))
        for _ in range(10):
            dice = self.random.random()
            if dice < 0.15:
                self.write_as_another()
            elif dice < 0.2 and world.store.keyspace.compacted < world.revision:
                world.store.compact(world.revision)
            elif self.open:
                self.execute(self.open.pop(self.random.choice([-1, -1, 0])))

    def write_as_another(self) -> None:
        key = self.random.choice(self.random.choice([self.SOURCES, self.KEYS]))
        if self.random.random() < 0.5:
            self.world.delete(key)
        else:
            self.world.put(key, b"secret other %d" % self.world.revision)

    def execute(self, job: Job) -> None:
        world = self.world
        world.own.clear()
        remedy = self.random.choice(job.remedies)
        try:
            code = main([*job.words, *remedy, "--yes"])
        except Killed:
            code = None
        out, err = self.capsys.readouterr()
        assert "secret" not in out + err
        if not out and "no key starts with" in err:
            assert code
            assert not world.now.keys() & self.SOURCES
            return
        if not out:
            assert "compacted" in err
            assert job.actions == {} or "--restart" in remedy or not job.own, "an undo that has begun can finish"
            return
        self.note_plan(job, out)
        if job.reverts and "a later revision has changed" in err:
            assert self.has_other_writers(job), "the printed revert works as printed"
        job.own += world.own
        self.by_commands += world.own
        if job.reverts:
            job.reverts.taken_back.update(world.own)
            job.reverts.unreported.update(world.own[-1:] if code is None else [])
        self.check_preserved(job)
        if job.words[0] == "move":
            self.check_moved()
        if code == 0:
            self.check_result(job, out)
        else:
            self.check_stop(job, err)
            self.open.append(job)
        if printed := re.search(r"To revert .*, run:\n  kvorumctl (.*)", out + err):
            words = shlex.split(printed[1])
            if job.reverts:  # a transaction in doubt is recognized by its writes, which another command can make too
                job.reverts.taken_back.update(one for one in self.by_commands if one in Revisions.of(words[2]))
            if all(one.words != words for one in self.open) and self.random.random() < 0.6:
                self.open.append(Job(words, job))

    def has_other_writers(self, revert: Job) -> bool:
        """Whether a revision follows that the command does not name. Earlier reverts do not count."""
        chosen = Revisions.of(revert.words[2])
        later = {one for one in range(chosen.first, self.world.revision + 1) if one not in chosen}
        return bool(later - revert.reverts.taken_back) or self.world.store.keyspace.compacted >= chosen.first

    def note_plan(self, job: Job, out: str) -> None:
        listing = out.partition("\nWrote ")[0]
        actions = {key.encode(): action for action, key in re.findall(r"^  (\w+) +(\w+/\d)", listing, re.M)}
        if out.startswith("Resuming"):
            assert actions.keys() == job.actions.keys()
            self.seen["resumed after a compaction"] += self.world.store.keyspace.compacted > job.base_revision
            return
        job.base_revision = int(re.search(r"(?:at|from) revision (\d+)", out)[1])
        job.actions = actions
        job.own = []
        job.taken_back = set()

    def changes_of(self, key: bytes, job: Job) -> list[int]:
        """The revisions that have written the key since the plan was made."""
        states = self.world.states
        revisions = range(job.base_revision + 1, self.world.revision + 1)
        return [one for one in revisions if states[one].get(key) != states[one - 1].get(key)]

    def check_preserved(self, job: Job) -> None:
        """A plan overwrites nothing that was written after it, except by itself or by an undo of its writes."""
        for key in self.KEYS:
            changes = self.changes_of(key, job)
            for earlier, revision in zip([0, *changes], changes, strict=False):
                if revision in self.world.own:
                    assert job.actions[key] != "skip"
                    is_repeated = earlier in job.taken_back
                    self.seen["repeated after a revert"] += is_repeated
                    assert not earlier or is_repeated or self.is_recreated(key, job, revision)

    def check_moved(self) -> None:
        """Each transaction has deleted exactly the sources whose values it has written."""
        for revision in self.world.own:
            before = self.world.states[revision - 1]
            after = self.world.states[revision]
            deleted = {b"new/" + key[4:]: before[key].value for key in before.keys() - after.keys()}
            assert deleted == {key: kv.value for key, kv in after.items() if kv.mod_revision == revision}
            self.seen["moved"] += 1

    def is_recreated(self, key: bytes, job: Job, revision: int) -> bool:
        """A missing key has no revision to compare, so a plan cannot tell that it has existed in between."""
        return key not in self.world.states[revision - 1] and key not in self.world.states[job.base_revision]

    def is_as_planned(self, key: bytes, job: Job) -> bool:
        world = self.world
        if job.actions[key] == "delete":
            return key not in world.now
        if job.words[0] == "import":
            planned = b"secret file"
        elif job.words[0] in ("copy", "move"):
            planned = world.states[job.base_revision][b"app/" + key[4:]].value
        elif job.words[1] == "--revision":
            chosen = Revisions.of(job.words[2])
            states = world.states
            first = next(one for one in states if one in chosen and states[one].get(key) != states[one - 1].get(key))
            planned = states[first - 1][key].value
        else:
            planned = world.states[int(job.words[-1])][key].value
        return key in world.now and world.now[key].value == planned

    def check_result(self, job: Job, out: str) -> None:
        result = re.search(r"^Wrote (\d+) keys?(?: and skipped (\d+))?\.", out, re.M)
        if result is None:
            assert not job.actions
            return
        skipped = {key.encode() for key in re.findall(r"^  skip +(\w+/\d)", out[result.end() :], re.M)}
        kept = self.kept_destinations(job, skipped)
        written = job.actions.keys() - skipped - kept
        assert (int(result[1]), int(result[2] or 0)) == (len(written), len(skipped))
        assert all(self.is_as_planned(key, job) for key in written)
        for key in skipped:
            changes = self.changes_of(key, job)
            self.seen["lost a write"] += bool(set(changes) & set(job.own))
            known = {*job.own, *job.taken_back} - job.unreported
            is_certain = self.world.store.keyspace.compacted <= job.base_revision
            assert job.actions[key] == "skip" or not is_certain or set(changes) - known

    def kept_destinations(self, job: Job, skipped: set[bytes]) -> set[bytes]:
        """The keys that the undo of a move has listed, and then left alone because it has skipped their sources."""
        if job.reverts is None or job.reverts.words[0] != "move":
            return set()
        destinations = {b"new/" + key[4:] for key in skipped.intersection(self.SOURCES)}
        unwritten = {key for key in job.actions if set(job.own).isdisjoint(self.changes_of(key, job)[-1:])}
        return (destinations & unwritten) - skipped

    def check_stop(self, job: Job, err: str) -> None:
        job.remedies = [[], ["--skip-conflicts"]]
        if "--skip-conflicts" in err:
            self.seen["conflict"] += 1
            job.remedies = [["--skip-conflicts"]] * 3 + [["--restart"]] * ("--restart" in err)
        if stop := re.search(r"stopped after (\d+) of (\d+) keys?(, and perhaps)?", err):
            writes = [key for key, action in job.actions.items() if action != "skip"]
            changed = [key for key in writes if self.changes_of(key, job)]
            latest = [key for key in changed if self.changes_of(key, job)[-1] in self.world.own]
            assert len(latest) <= int(stop[1]) <= len(changed)
            assert int(stop[1]) <= int(stop[2]) <= len(writes)
            if "--skip-conflicts" in err:
                lost = re.search(r"Of the written keys, (\d+) changed since", err)
                assert int(stop[1]) - int(lost[1] if lost else 0) <= sum(self.is_as_planned(key, job) for key in writes)


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 600), marks=pytest.mark.soak)])
def test_the_commands_report_what_is_in_the_store(seeds: range, tmp_path: Path, monkeypatch, capsys) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        directory = tmp_path / str(seed)
        directory.mkdir()
        try:
            with monkeypatch.context() as patch:  # a remaining patch would keep the trial's store in memory
                CommandTrial(seed, directory, seen, patch, capsys).run()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert set(+seen) == {"conflict", "lost a write", "moved", "repeated after a revert", "resumed after a compaction"}
