"""Single cases of undo, against a keyspace in memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvorum import errors
from kvorum._client.steps import Step
from kvorum.undo import Conflict, UndoError, batches
from tests.kvorum.undo.world import Copy, World, contents, is_write


def after_deletion(count: int = 7, lease: int = 0) -> tuple[World, int]:
    """The keys p/0 ... are deleted, and p/kept is as it was."""
    world = World()
    if lease:
        world.grant(lease)
    for number in range(count):
        world.put(b"p/%d" % number, lease=lease)
    target = world.put(b"p/kept")
    world.delete(b"p/0", b"p/a")
    return world, target


def after_first_write(world: World, action: Callable[[], object]) -> None:
    def intercept(step: Step, perform: Callable[[], Any]) -> Any:
        result = perform()
        if is_write(step) and len(world.own) == 1:
            world.intercept = lambda step, perform: perform()
            action()
        return result

    world.intercept = intercept


def lose_response() -> None:
    raise errors.TimedOut


@pytest.mark.parametrize("limit", [1, 2, 127, 128, 129, 1000])
@pytest.mark.parametrize("wanted", [1, 128, 300])
def test_the_operation_limit_is_found(limit: int, wanted: int) -> None:
    assert World(limit).run(batches.operations_max(b"k", wanted)) == min(limit, wanted)


@pytest.mark.parametrize("during", [False, True])
@pytest.mark.parametrize(
    ("key", "verb"), [(b"p/6", "created"), (b"p/new", "created"), (b"p/kept", "changed"), (b"p/kept", "deleted")]
)
def test_any_change_in_the_range_stops_the_undo(key: bytes, verb: str, during: bool) -> None:
    world, target = after_deletion()

    def change() -> object:
        return world.delete(key) if verb == "deleted" else world.put(key, b"theirs")

    with closing(world.plan(b"p/", target)) as plan:
        after_first_write(world, change) if during else change()
        with pytest.raises(Conflict, match=f'{verb} the key "{key.decode()}"'):
            world.apply(plan)
        assert len(world.own) == (2 if during else 0)
        theirs = world.now.get(key)
        world.apply(plan, skip_conflicts=True)
    assert world.now.get(key) == theirs
    assert b"p/5" in world.now


def test_keys_that_are_deleted_again_after_a_lost_response_stay_deleted() -> None:
    world, target = after_deletion()
    with closing(world.plan(b"p/", target)) as plan:
        after_first_write(world, lose_response)
        with pytest.raises(errors.TimedOut):
            world.apply(plan)
        world.delete(b"p/0", b"p/a")
        with pytest.raises(Conflict, match='deleted the key "p/0"'):
            world.apply(plan)
    assert list(world.now) == [b"p/kept"]


def test_a_write_that_etcd_has_applied_beyond_its_quota_is_no_conflict() -> None:
    def report_quota() -> None:
        raise errors.also_ambiguous(errors.NoSpace, errors.NoSpace.text, errors.NoSpace.code)

    world, target = after_deletion()
    with closing(world.plan(b"p/", target)) as plan:
        after_first_write(world, report_quota)
        with pytest.raises(errors.NoSpace):
            world.apply(plan)
        world.apply(plan)
    assert contents(world.now, b"p/") == contents(world.states[target])


def test_own_writes_are_recognized_after_a_compaction() -> None:
    world, target = after_deletion()
    with closing(world.plan(b"p/", target)) as plan:
        after_first_write(world, lose_response)
        with pytest.raises(errors.TimedOut):
            world.apply(plan)
        world.store.compact(world.put(b"other"))
        world.apply(plan)
    assert contents(world.now, b"p/") == contents(world.states[target])


@pytest.mark.parametrize("detach", [False, True])
@pytest.mark.parametrize("when", ["before", "after the plan", "during"])
def test_a_lease_that_has_ended_is_not_used_even_if_its_id_is(when: str, detach: bool) -> None:
    world, target = after_deletion(lease=7)
    if when == "before":
        world.revoke(7)
        world.grant(7)
    with closing(world.plan(b"p/", target, detach=detach)) as plan:
        if when == "after the plan":
            world.revoke(7)
            world.grant(7)
        elif when == "during":
            after_first_write(world, lambda: world.revoke(7))
        world.apply(plan)
    assert {kv.lease for kv in world.now.values()} == {0}
    assert len(world.now) == 1 + detach * (4 if when == "during" else 7)


@pytest.mark.parametrize(
    ("name", "lease", "is_entry"),
    [
        (b"p/lock/1f", 31, True),
        (b"p/lock/000000000000001f", 31, True),
        (b"p/lock/1f-77aa", 31, True),
        (b"p/lock/-1f", -31, True),
        (b"p/lock/ffffffffffffffe1", -31, True),
        (b"p/service/1f0", 31, False),
        (b"p/1f/address", 31, False),
    ],
)
def test_a_released_entry_of_a_lock_is_not_put_back(name: bytes, lease: int, is_entry: bool) -> None:
    world = World()
    world.grant(lease)
    target = world.put(name, lease=lease)
    world.delete(name)
    with closing(world.plan(b"p/", target)) as plan:
        world.apply(plan)
        assert (plan.counts, name in world.now) == ({"lease-live" if is_entry else "create": 1}, not is_entry)


@pytest.mark.parametrize("overwrite", [False, True])
def test_a_resumed_plan_of_the_earlier_release_spares_a_held_lock(overwrite: bool, tmp_path: Path) -> None:
    world, target = after_deletion()
    world.grant(9)
    world.put(b"p/lock/9", lease=9)
    with closing(world.plan(b"p/", target, tmp_path / "state", overwrite=True)) as plan:
        after_first_write(world, lose_response)
        with pytest.raises(errors.TimedOut):
            world.apply(plan)
    with pytest.raises(UndoError, match="--live-leases overwrite"):
        world.plan(b"p/", target, tmp_path / "state")
    with closing(sqlite3.connect(tmp_path / "state")) as database, database:
        database.execute("UPDATE head SET json = json_remove(json, '$.overwrite_live')")
    with closing(world.plan(b"p/", target, tmp_path / "state", overwrite=overwrite)) as plan:
        world.apply(plan)
        assert plan.counts == {"create": 7, "delete" if overwrite else "lease-live": 1}
    assert (b"p/lock/9" in world.now) != overwrite


def test_a_member_with_lower_limits_gets_smaller_transactions() -> None:
    world, target = after_deletion()
    with closing(world.plan(b"p/", target)) as plan:
        world.operations = 2
        world.apply(plan)
    assert contents(world.now) == contents(world.states[target])


@pytest.mark.parametrize("prefix", [b"p/", b"p/0"])
def test_a_backup_of_another_cluster_is_refused(prefix: bytes) -> None:
    world, target = after_deletion()
    own, other = Copy(world, cluster_id=5), World()
    for _ in range(target):
        other.put(b"p/0", b"foreign")
    world.store.compact(world.revision)
    with pytest.raises(errors.Compacted, match="--archive or --snapshot"):
        world.plan(prefix, target)
    with pytest.raises(UndoError, match=r"another cluster.*p/kept"):
        world.plan(prefix, target, backup=Copy(other))
    with closing(world.plan(prefix, target, backup=own)) as plan:  # as after a restore, which changes the ID
        assert plan.verified
    world.delete(b"p/kept")
    with pytest.raises(UndoError, match="of the cluster 5"):
        world.plan(prefix, target, backup=own)


def test_the_state_file_serves_one_undo(tmp_path: Path) -> None:
    world, target = after_deletion()
    path = tmp_path / "state"
    with closing(world.plan(b"p/", target, path)) as plan:
        with pytest.raises(UndoError, match="another undo is using it"):
            world.plan(b"p/", target, path)
        after_first_write(world, lose_response)
        with pytest.raises(errors.TimedOut):
            world.apply(plan)
    assert path.stat().st_mode & 0o777 == 0o600
    with pytest.raises(UndoError, match=f"--to-revision {target} "):
        world.plan(b"p/", target - 1, path)
    with pytest.raises(UndoError, match="another cluster or prefix"):
        world.plan(b"p", target, path)
    with closing(world.plan(b"p/", target, path, restart=True)) as plan:
        assert (plan.resumed, plan.counts) == (False, {"create": 4})
    assert not path.exists()


def test_other_files_are_not_taken_for_state_files(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("precious")
    with closing(sqlite3.connect(tmp_path / "database")) as database:
        database.execute("CREATE TABLE precious (one)")
    for path in list(tmp_path.iterdir()):
        before = path.read_bytes()
        with pytest.raises(UndoError, match=path.name):
            World().plan(b"p/", 1, path)
        assert path.read_bytes() == before
