"""What diff and undo make of the cluster's answer about a time, and a diff that a compaction overtakes."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import changes
from kvorum.ctl.history.comparing import Side
from kvorum.undo import UndoError, moments, planning
from kvorum.undo.selection import Selection
from tests.kvorum.undo.world import Copy, World


def ask(**answer: int) -> tuple[int, list[str]]:
    world, warnings = World(), []
    world.intercept = lambda step, perform: pb.RevisionTimeResponse(**answer)
    return world.run(moments.revision_at(1e9, "--from", warnings.append)), warnings


def test_an_uncertain_time_is_refused_and_not_left_to_an_archive() -> None:
    with pytest.raises(UndoError, match=r"between revision 4 and revision 9.*--from") as refused:
        ask(earliest_revision=4, latest_revision=9)
    assert not isinstance(refused.value, moments.UnknownTime)
    with pytest.raises(moments.UnknownTime, match="--archive"):
        ask()


def test_lesser_doubt_is_reported() -> None:
    assert ask(revision=4) == (4, [])
    assert "a clock was wrong" in ask(revision=4, overruled=True)[1][0]
    assert "ahead of" in ask(revision=4, now_ms=int(time.time() + 3600) * 1000)[1][0]
    assert "behind" in ask(revision=4, now_ms=int(time.time() - 3600) * 1000)[1][0]


@pytest.mark.parametrize("has_backup", [False, True])
@pytest.mark.parametrize("pages_before", [0, 2])
def test_a_backup_continues_where_a_compaction_ends_the_reading(pages_before: int, has_backup: bool) -> None:
    world = World()
    target = max(world.put(b"p/%d" % number) for number in range(10))
    world.delete(b"p/", b"p0")
    with ExitStack() as stack:
        side = Side(Selection(b"p/"), Copy(world) if has_backup else None, stack)
        world.run(side.open_cluster(target, None, "--from", pytest.fail))
        found = [kv for _ in range(pages_before) for kv in world.run(side.page())]
        world.store.compact(world.revision)
        if not has_backup:
            with pytest.raises(errors.Compacted, match="--archive"):
                world.run(side.page())
            return
        while page := world.run(side.page()):
            found += page
    assert found == list(world.states[target].values())


def young(writes: int, first_write_ms: int) -> World:
    """A cluster that knows no revision for any time. `first_write_ms` is 0 if it was restored."""
    world, method = World(), changes.locate_time(0).method
    for number in range(writes):
        world.put(b"p/%d" % number)
    answer = pb.RevisionTimeResponse(times_ms=[first_write_ms]).SerializeToString()

    def intercept(step: Any, perform: Callable[[], Any]) -> Any:
        return step.read(answer) if getattr(step, "method", None) == method else perform()

    world.intercept = intercept
    return world


def side_at(world: World, seconds: float, warnings: list[str]) -> Side:
    side = Side(Selection(b"p/"), None, ExitStack())
    world.run(side.open_cluster(None, seconds, "--from", warnings.append))
    return side


@pytest.mark.parametrize(("writes", "first_write_ms"), [(0, 0), (3, 2000)])
def test_before_the_first_write_a_diff_has_no_keys_and_an_undo_is_refused(writes: int, first_write_ms: int) -> None:
    world, warnings = young(writes, first_write_ms), list[str]()
    side = side_at(world, 1, warnings)
    assert (side.revision, list(world.run(side.page()) or ())) == (1, [])
    assert "before the cluster's first write" in warnings[0]
    with pytest.raises(UndoError, match=r"would delete every selected key.*--to-revision 1"):
        world.run(planning.revision_of(planning.Target(Selection(b"p/"), None, 1, False, None)))


@pytest.mark.parametrize("first_write_ms", [0, 500])
def test_an_unknown_time_that_may_have_had_keys_is_not_taken_for_the_empty_cluster(first_write_ms: int) -> None:
    with pytest.raises(moments.UnknownTime, match="--archive"):
        side_at(young(3, first_write_ms), 1, [])


def test_a_diff_from_before_the_first_write_fails_after_a_compaction() -> None:
    world = young(3, 2000)
    world.store.compact(3)
    with pytest.raises(errors.Compacted, match="--archive"):
        world.run(side_at(world, 1, []).page())
