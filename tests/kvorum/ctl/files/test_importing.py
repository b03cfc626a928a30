"""An import against a model: with small transactions, lost responses, crashes and other writers."""

import random

import pytest

from kvorum import errors
from kvorum.ctl.files.importing import ImportPlan, Wanted
from kvorum.undo import Conflict, UndoError, batches
from kvorum.undo.plan_file import Row
from tests.kvorum.undo.world import World, contents, is_write

KEYS = [b"o", b"p", b"p/", b"p/a", b"p/a/b", b"p/b", b"p/c", b"p/\xff", b"p0", b"q/a"]
INSIDE = [key for key in KEYS if key.startswith(b"p/")]


def plan_of(world, wanted):
    plan = ImportPlan(None)
    world.run(plan._prepare_import(wanted))
    return plan


@pytest.mark.parametrize("seed", range(25))
def test_the_result_is_that_of_the_model_and_an_undo_reverts_it(seed):
    rng, world = random.Random(seed), World(operations=2)
    world.grant(7)
    for key in rng.sample(KEYS, 6):
        world.put(key, rng.choice([b"", b"1"]), rng.choice([0, 0, 0, 7]))
    values = {key: rng.choice([b"", b"1", b"2"]) for key in sorted(rng.sample(INSIDE, rng.randrange(1, 6)))}
    wanted = Wanted(b"p/", values, prune=rng.random() < 0.5, overwrite_live=rng.random() < 0.3)
    before, base = world.now, world.revision
    expected = contents(before)
    for key in INSIDE:
        lease = before[key].lease if key in before else 0
        if lease and not wanted.overwrite_live:
            continue
        if key in values:
            expected[key] = (values[key], lease)
        elif wanted.prune:
            expected.pop(key, None)

    def unreliable(step, perform):
        if is_write(step) and rng.random() < 0.4:
            if rng.random() < 0.5:
                perform()
            raise rng.choice([errors.TimedOut(), KeyboardInterrupt()])
        return perform()

    world.intercept = unreliable
    while True:
        try:
            with plan_of(world, wanted) as plan:
                world.apply(plan)
                break
        except errors.TimedOut, KeyboardInterrupt:
            continue
    assert contents(world.now) == expected
    for key, kv in world.now.items():
        is_unchanged = key in before and before[key].value == kv.value
        assert kv.version == (before[key].version if key in before else 0) + (not is_unchanged)
    world.intercept = lambda step, perform: perform()
    with world.plan(b"p/", base, overwrite=wanted.overwrite_live) as undo:
        world.apply(undo)
    assert contents(world.now) == contents(before)


@pytest.mark.parametrize(
    ("changed", "prune", "stops"),
    [(b"p/a", False, True), (b"p/c", False, True), (b"p/b", False, False), (b"p/b", True, True), (b"q", True, False)],
)
def test_which_changes_since_the_plan_stop_it(changed, prune, stops):
    world = World()
    world.put(b"p/a", b"same")
    with plan_of(world, Wanted(b"p/", {b"p/a": b"same", b"p/c": b"new"}, prune)) as plan:
        world.put(changed, b"theirs")
        if stops:
            with pytest.raises(Conflict):
                world.apply(plan)
        else:
            world.apply(plan)
    assert world.now[changed].value == b"theirs"
    assert bool(world.own) != stops


@pytest.mark.parametrize("skip_conflicts", [False, True])
def test_the_run_after_a_conflict_lists_the_changed_key(skip_conflicts):
    world = World()
    wanted = Wanted(b"", {b"a": b"1", b"b": b"1"})
    with plan_of(world, wanted) as plan:
        world.put(b"a", b"theirs")
        with pytest.raises(Conflict):
            world.apply(plan)
    with plan_of(world, wanted) as plan:
        assert (plan.resumed, plan.counts) == (False, {"update": 1, "create": 1})
        world.apply(plan, skip_conflicts=skip_conflicts)
    assert contents(world.now) == {b"a": (b"1", 0), b"b": (b"1", 0)}


def test_a_value_that_no_transaction_can_hold_is_refused_before_any_write():
    with pytest.raises(UndoError, match='the key "b" needs a transaction'):
        plan_of(World(), Wanted(b"", {b"a": b"1", b"b": bytes(300)}))


def test_the_computed_size_of_a_write_is_that_of_protobuf():
    rng = random.Random(0)
    for _ in range(2000):
        key, value = b"k" * rng.randrange(1, 140), rng.choice([None, b"", bytes(rng.randrange(140)), bytes(16_300)])
        revision, lease = (
            rng.getrandbits(rng.randrange(63)),
            rng.choice([0, 1, -1]) * rng.getrandbits(rng.randrange(63)),
        )
        row = Row(1, key, "delete" if value is None else "update", revision, lease, False, 0, 0)
        size = len(batches.transaction([row], [value or b""]).payload)
        assert batches.request_bytes(key, value, revision, lease) == size


def test_a_plan_continues_after_its_state_file_could_not_be_written():
    world, values = World(operations=1), {b"a": b"1", b"b": b"1", b"c": b"1"}
    with plan_of(world, Wanted(b"", values)) as plan:
        database = plan._file._db

        def fail_the_next_save(step, perform):
            if is_write(step):
                database.execute("CREATE TRIGGER fails BEFORE INSERT ON head BEGIN SELECT RAISE(ABORT, 'full'); END")
            return perform()

        world.intercept = fail_the_next_save
        with pytest.raises(UndoError, match="full"):
            world.apply(plan)
        assert plan.in_doubt
        database.execute("DROP TRIGGER fails")
        world.intercept = lambda step, perform: perform()
        world.apply(plan)
    assert {key: (kv.value, kv.version) for key, kv in world.now.items()} == dict.fromkeys(values, (b"1", 1))
