"""A refused CURVE key is treated like a refused certificate (docs/internals/protocol.md, C26). Time is simulated."""

from __future__ import annotations

import pickle

import pytest

from kvorum import errors
from kvorum.core.watch import State
from kvorum.core.watch_refusals import PATIENCE_SECONDS
from tests.kvorum.simulated_client import World, kill, reset

CAUSE = "does not allow this client's CURVE key"


@pytest.fixture(params=[0.001, 0.3])
def world(request):
    with World("curve", [request.param] * 3, listed=1) as world:
        yield world


def set_state(members, state):
    for member in members:
        member.state = state


def revoke(world):
    set_state(world.members, "refusing")
    for member in world.members:
        reset(world, member)


def running_watch(world):
    watch = world.watch()
    world.run(10)
    assert watch.state is State.LIVE
    world.watches.deliveries.clear()
    return watch


@pytest.mark.parametrize("timeout", [1.5, 60])
def test_a_call_is_refused_with_the_cause(world, timeout):
    revoke(world)
    error = world.call(timeout).error
    assert isinstance(pickle.loads(pickle.dumps(error)), errors.Refused)
    assert not isinstance(error, errors.Unavailable), "a loop that retries an outage would never end"
    assert CAUSE in error.text


def test_a_call_waits_until_its_key_is_allowed(world):
    revoke(world)
    world.after(100, lambda: set_state(world.members, "serving"))
    assert world.call(120).error is None


def test_a_new_watch_waits_until_its_key_is_allowed(world):
    running_watch(world)
    revoke(world)
    watch = world.watch()
    world.run(20)
    error = world.watches.not_created(20)
    assert isinstance(error, errors.Refused)
    assert CAUSE in error.text
    set_state(world.members, "serving")
    world.run(10)
    assert watch.state is State.LIVE
    assert not isinstance(world.watches.not_created(20), errors.Refused)


def test_one_member_that_allows_the_key_is_enough(world):
    watch = running_watch(world)
    revoke(world)
    world.members[2].state = "serving"
    assert world.call(10).error is None
    world.run(2 * PATIENCE_SECONDS)
    assert watch.state is State.LIVE


def test_a_running_watch_outlasts_a_rotation(world):
    watch = running_watch(world)
    for _ in range(2):
        revoke(world)
        world.run(PATIENCE_SECONDS - 10)
        set_state(world.members, "serving")
        world.run(10)
        assert watch.state is State.LIVE


@pytest.mark.parametrize("trouble", ["none", "a member is down", "the calls' connection lasts"])
def test_a_running_watch_ends_with_the_cause(world, trouble):
    watch = running_watch(world)
    if trouble == "the calls' connection lasts":
        set_state(world.members, "refusing")
        world.sockets[-1].end("connection lost")
    else:
        revoke(world)
    if trouble == "a member is down":
        kill(world, world.members[2])
    world.run(PATIENCE_SECONDS - 1)
    assert watch.state is State.WAITING
    world.run(15)
    ((_, error, _),) = world.watches.deliveries
    assert isinstance(error, errors.Refused)
    assert CAUSE in error.text
