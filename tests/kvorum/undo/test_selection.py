"""A diff or an undo of exactly one key, and the neighbours of a prefix."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import errors
from kvorum._client.steps import NextPart
from kvorum.ctl.base.plans import state_file
from kvorum.undo import UndoError
from kvorum.undo.reading import Diff
from kvorum.undo.selection import Selection
from tests.kvorum.undo.world import Copy, World, contents

KEYS = [b"\0", b"\0\0", b"a", b"a\0", b"a0", b"\xff", b"\xff\xff"]


def break_streams(step, perform):
    if isinstance(step, NextPart) and step.parts:
        raise errors.ConnectionLost
    return perform()


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("key", KEYS)
def test_other_keys_are_neither_written_nor_conflicts(key: bytes, compacted: bool) -> None:
    world = World()
    target = max(world.put(one, b"old") for one in KEYS)
    backup = Copy(world)
    for one in KEYS:
        world.put(one, b"new")
    world.intercept = break_streams
    diff = Diff(key, target, None, exact=True)
    assert [[one.key for one in world.run(diff.page())] for _ in range(2)] == [[key], []]
    if compacted:
        world.store.compact(world.revision)
    with world.plan(key, target, exact=True, backup=backup) as plan:
        expected = contents(world.states[world.put(key + b"\0", b"later")]) | {key: (b"old", 0)}
        world.apply(plan)
    assert contents(world.now) == expected


@pytest.mark.parametrize(("exact", "stored"), [(False, "61"), (True, "key:61")])
def test_a_key_and_a_prefix_do_not_resume_each_other(exact: bool, stored: str, tmp_path: Path) -> None:
    world, path = World(), tmp_path / "state"
    world.put(b"a"), world.put(b"a0")
    with world.plan(b"a", 1, path, exact=exact) as plan:
        plan._file.update(started=True)
    with closing(sqlite3.connect(path)) as database:
        assert json.loads(database.execute("SELECT json FROM head").fetchone()[0])["prefix"] == stored
    with pytest.raises(UndoError, match="other keys"):
        world.plan(b"a", 1, path, exact=not exact)
    with world.plan(b"a", 1, path, exact=exact) as plan:
        assert plan.resumed
        world.apply(plan)
    assert list(world.now) == [b"a0"] * exact


def test_a_prefix_keeps_the_file_name_of_0_4_0_and_a_key_has_another() -> None:
    names = [state_file("undo", 1, Selection(b"a", exact)).name for exact in (False, True)]
    assert names == ["undo-1-ca978112ca1bbdca.db", "undo-1-key-ca978112ca1bbdca.db"]


@pytest.mark.parametrize(
    ("keys", "neighbours"),
    [
        (Selection(b"prod"), [b"prod-eu/a", b"prod.a", b"products/1"]),
        (Selection(b"user/1"), [b"user/10"]),
        (Selection("café".encode()), ["cafés".encode()]),
        (Selection(b"prod", exact=True), []),
        *((Selection(prefix), []) for prefix in (b"", b"prod/", b"prod.", b"prod-", b"products")),
    ],
)
def test_only_a_prefix_without_a_separator_has_neighbours(keys: Selection, neighbours: list[bytes]) -> None:
    stored = ["cafés".encode(), *b"prod prod-eu/a prod.a prod/a products/1 user/1 user/10".split()]
    assert list(keys.neighbours(key for key in stored if key.startswith(keys.key))) == neighbours
