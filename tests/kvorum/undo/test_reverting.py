"""Taking back chosen revisions: the cases that the model test does not reach."""

from __future__ import annotations

import pytest

from kvorum import errors
from kvorum._client.steps import WatchOnce
from kvorum.undo import UndoError
from kvorum.undo.plan_file import PlanFile
from kvorum.undo.revisions import Revisions
from tests.kvorum.undo.world import Copy, World, contents, is_write


def test_revisions_are_sorted_and_joined() -> None:
    assert str(Revisions.of("9,3-6, 4,7\n12")) == str(Revisions.of([12, 9, *range(3, 8)])) == "3-7,9,12"


@pytest.mark.parametrize("given", ["", [], 0, 1, -3, True, "5-", "5 - 7", "7-5", "010", "5..7", [2.5]])
def test_malformed_revisions_are_refused(given) -> None:
    with pytest.raises(ValueError, match=r"revision|range"):
        Revisions.of(given)


def test_changes_are_taken_back_one_after_the_other() -> None:
    world = World()
    revisions = [world.put(b"a", value) for value in (b"", b"1", b"2")]
    for revision in reversed(revisions):
        with world.revert(revision) as plan:
            world.apply(plan)
        assert contents(world.now) == contents(world.states[revision - 1])


@pytest.mark.parametrize(("between", "action"), [(b"former", "update"), (b"other", "conflict")])
def test_a_change_between_the_revisions_is_a_conflict_unless_it_restored_the_former_value(between, action) -> None:
    world = World()
    _, first, _, repetition = (world.put(b"a", value) for value in (b"former", b"new", between, b"new"))
    with world.revert([first, repetition]) as plan:
        assert plan.counts == {action: 1}
        world.apply(plan, skip_conflicts=True)
    assert world.now[b"a"].value == (b"former" if action == "update" else b"new")


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_key_that_another_client_has_put_with_the_same_value_is_a_conflict(is_compacted: bool) -> None:
    world = World()
    ours = world.put(b"a")
    theirs = world.put(b"a")
    if is_compacted:
        world.store.compact(theirs)
    with world.revert(ours, backup=Copy(world)) as one, world.revert([ours, theirs], backup=Copy(world)) as both:
        assert (one.counts, both.counts) == ({"conflict": 1}, {"delete": 1})


def test_the_rules_for_leases_apply() -> None:
    world = World()
    world.grant(7)
    put = world.put(b"a", lease=7)
    with world.revert(put) as spared, world.revert(put, live_leases="overwrite") as deleted:
        assert (spared.counts, deleted.counts) == ({"lease-live": 1}, {"delete": 1})
    world.revoke(7)
    world.grant(7)
    with world.revert(put + 1) as skipped, world.revert(put + 1, ended_leases="detach") as detached:
        assert skipped.counts == {"lease-ended": 1}
        world.apply(detached)
    assert contents(world.now) == {b"a": (b"v", 0)}


def test_a_compaction_during_the_replay_does_not_make_an_update_a_creation() -> None:
    world = World()
    world.put(b"a", b"old")
    update = world.put(b"a", b"new")

    def compact(step, perform):
        if isinstance(step, WatchOnce):
            world.store.compact(update)
        return perform()

    world.intercept = compact
    with pytest.raises(errors.Compacted, match="--archive"):
        world.revert(update)


def test_a_backup_of_another_cluster_is_refused() -> None:
    world = World()
    other = World()
    world.put(b"a", b"ours")
    other.put(b"a", b"theirs")
    world.store.compact(world.put(b"b"))
    with pytest.raises(UndoError, match="another cluster"):
        world.revert(3, backup=Copy(other))


def lose_writes(world: World, plan) -> None:
    def lose(step, perform):
        if is_write(step):
            raise errors.TimedOut
        return perform()

    world.intercept = lose
    with pytest.raises(errors.TimedOut):
        world.apply(plan)


def test_a_wider_deletion_is_not_taken_for_the_lost_transaction() -> None:
    world = World()
    world.put(b"b")
    with world.revert(world.put(b"a")) as plan:
        lose_writes(world, plan)
        world.delete(b"a", b"c")
        world.apply(plan)
        assert (plan.remaining, plan.written_revisions, plan._unaccounted_key()) == (0, [], b"a")


def test_a_state_file_resumes_only_the_same_revisions(tmp_path) -> None:
    world = World()
    world.put(b"a")
    world.put(b"b")
    with world.revert(2, tmp_path / "state") as plan:
        lose_writes(world, plan)
    with pytest.raises(UndoError, match="other keys or revisions"):
        world.revert("2-3", tmp_path / "state")
    with pytest.raises(UndoError, match="other keys or revisions"):
        world.plan(b"", 1, tmp_path / "state")


def test_a_state_file_of_an_earlier_release_knows_the_revisions_of_its_puts() -> None:
    world = World(operations=1)
    target = world.put(b"a")
    world.delete(b"a")
    world.put(b"b")
    with world.plan(b"", target) as plan:
        world.apply(plan)
        plan._file.update([row._replace(done=True) for row in plan._file.rows()])
        assert (plan.written_revisions, plan._unaccounted_key()) == (world.own[:1], b"b")


def test_the_journal_of_a_killed_process_is_removed_with_the_state_file(tmp_path) -> None:
    PlanFile(tmp_path / "state").close(remove=False)
    (tmp_path / "state-journal").write_bytes(bytes(512) + b"old pages")
    PlanFile(tmp_path / "state").close(remove=True)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("is_compacted", [False, True])
def test_only_revisions_that_wrote_no_selected_key_select_nothing(is_compacted: bool) -> None:
    world = World()
    world.put(b"b")
    world.put(b"a")
    repetition = world.put(b"a")
    if is_compacted:
        world.store.compact(world.put(b"c"))
    for prefix, selects_nothing in (b"a", False), (b"b", True):
        with world.revert(repetition, prefix=prefix, backup=Copy(world)) as plan:
            assert (plan.counts, plan._selects_nothing) == ({}, selects_nothing)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_only_the_history_shows_a_key_that_the_revisions_created_and_deleted(is_compacted: bool) -> None:
    world = World()
    world.put(b"b")
    created = world.put(b"a")
    world.delete(b"a", b"b")
    if is_compacted:
        world.store.compact(world.put(b"c"))
    with world.revert([created, created + 1], prefix=b"a", backup=Copy(world)) as plan:
        assert (plan.counts, plan._selects_nothing) == ({}, is_compacted)


def test_a_resumed_plan_counts_only_the_writes_that_are_still_there(tmp_path) -> None:
    world = World(operations=4)
    world.grant(7)
    for key in (b"changed", b"expired", b"kept", b"repeated", b"unwritten"):
        target = world.put(key, lease=7 if key == b"expired" else 0)
    world.delete(b"a", b"z")

    def stop_after_one(step, perform):
        if is_write(step) and world.own:
            raise errors.NoLeader
        return perform()

    usual, world.intercept = world.intercept, stop_after_one
    with world.plan(b"", target, tmp_path / "state") as plan, pytest.raises(errors.NoLeader):
        world.apply(plan)
    world.intercept = usual
    world.put(b"changed", b"theirs")
    world.revoke(7)
    world.store.compact(world.put(b"repeated"))
    with world.plan(b"", target, tmp_path / "state") as plan:
        world.apply(plan, skip_conflicts=True)
        assert [one.action for one in plan.changes()] == ["conflict", "lease-ended", "create", "create", "create"]
    assert contents(world.now) == {b"changed": (b"theirs", 0)} | dict.fromkeys(
        (b"kept", b"repeated", b"unwritten"), (b"v", 0)
    )


@pytest.mark.parametrize("lease", [0, 7])
def test_a_resumed_plan_needs_no_request_for_each_lost_write(lease: int, tmp_path) -> None:
    world = World(operations=50, request_bytes=10_000)
    world.grant(7)
    keys = [b"k%02d" % number for number in range(51)]
    for key in keys:
        target = world.put(key, lease=lease)
    world.delete(b"k", b"l")

    def stop_after_one(step, perform):
        if is_write(step) and world.own:
            raise errors.NoLeader
        return perform()

    world.intercept = stop_after_one
    with world.plan(b"", target, tmp_path / "state") as plan, pytest.raises(errors.NoLeader):
        world.apply(plan)
    lost = list(world.now)
    world.revoke(7)
    for key in list(world.now):
        world.put(key, b"theirs")
    steps = []
    world.intercept = lambda step, perform: steps.append(step) or perform()
    with world.plan(b"", target, tmp_path / "state") as plan:
        world.apply(plan, skip_conflicts=True)
        assert plan.counts["lease-ended" if lease else "conflict"] >= len(lost) > 30
    assert len(steps) < 30
