"""What diff and undo make of the cluster's answer about a time, and a diff that a compaction overtakes."""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.undo import UndoError, moments
from kvorum.undo.comparing import Side
from kvorum.undo.selection import Selection
from tests.undo.world import Copy, World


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
