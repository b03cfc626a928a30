"""What an undo writes and reports if a write has no session, and ends as Ambiguous."""

from __future__ import annotations

from types import SimpleNamespace

import click
import pytest

from kvorum import errors
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.history import undo
from tests.kvorum.undo.world import World, contents, is_write


@pytest.fixture
def world():
    world = World()
    world.put(b"a"), world.delete(b"a")
    return world


@pytest.fixture
def plan(world):
    def unreachable(request):
        raise errors.NoLeader

    with world.plan(b"a", 2) as plan, click.Context(undo.undo):
        plan._client = SimpleNamespace(call=unreachable, timeout=1)
        plan.apply = lambda **_: world.apply(plan)
        yield plan


def stop(world, plan, error, *, at=is_write, performed=False) -> str:
    """Fail a step, and return the command's message."""

    def intercept(step, perform):
        result = perform() if performed or not at(step) else None
        if at(step):
            raise error
        return result

    usual, world.intercept = world.intercept, intercept
    with pytest.raises(Failure) as stopped:
        undo._apply(plan, False, by_time=False)
    world.intercept = usual
    return stopped.value.text


@pytest.mark.parametrize("performed", [False, True])
def test_the_doubt_is_reported_until_it_is_settled(world, plan, performed: bool) -> None:
    doubt = "after 0 of 1 key, and perhaps one more transaction."
    assert doubt in stop(world, plan, errors.ConnectionLost, performed=performed)
    assert doubt in stop(world, plan, errors.NoLeader, at=lambda step: True)
    world.apply(plan)
    assert (world.own, contents(world.now), plan.last_revision, plan.in_doubt) == ([4], {b"a": (b"v", 0)}, 4, False)


@pytest.mark.parametrize("performed", [False, True])
def test_a_stop_looks_for_its_last_transaction_to_name_the_way_back(world, plan, performed: bool) -> None:
    plan._client.call = world._perform
    text = stop(world, plan, errors.ConnectionLost, performed=performed)
    assert text.endswith("undo --revision 4 --prefix a") == performed
    assert ("history -- a" in text) != performed
    assert ("watch --rev " in text) != performed, "etcd has no history"


def test_a_lost_read_and_a_refused_write_leave_no_doubt(world, plan) -> None:
    assert "after 0 of 1 key." in stop(world, plan, errors.ConnectionLost, at=lambda step: True)
    assert "after 0 of 1 key." in stop(world, plan, errors.NoLeader)


def test_a_creation_without_a_trace_is_repeated_with_a_warning(world, plan, caplog) -> None:
    stop(world, plan, errors.ConnectionLost, performed=True)
    world.delete(b"a")
    world.store.compact(world.revision)
    world.apply(plan)
    assert 'nothing shows whether the interrupted transaction created "a"' in caplog.text
    assert list(world.now) == [b"a"]
