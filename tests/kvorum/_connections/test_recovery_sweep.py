"""Clients at any distance, with any timeout and any rate of calls, recover from one fault.

The judge: if a listed member serves, and a call on an open connection fits its timeout, then the client recovers
after a bounded number of failed calls. A watch recovers within a bounded time. Time is simulated.
"""

from __future__ import annotations

import itertools
from random import Random
from typing import NamedTuple

import pytest

from kvorum.core.watch import State
from kvorum.wire import Method
from tests.kvorum.simulated_client import GRPC_SILENCE_SECONDS, PROTOCOLS, World, freeze, kill, reset, stall
from tests.seeds import fixed_or_new

NEAR = 0.001
OUTAGE_SECONDS = 20
RECOVERY_SECONDS = GRPC_SILENCE_SECONDS + 12
"""Calls may fail for this long after a fault, however many they are."""
LATE_FAILURES_MAX = 12
"""After that time, this many more may fail. A rare call with a short timeout may advance a dial by one step only."""


def freeze_two(world, member):
    freeze(world, member)
    freeze(world, world.members[member.id % 3])


def isolate(world, member):
    member.state = "leaderless"


def outage(world, _):
    def end():
        for member in world.members:
            member.state = "serving"

    for member in world.members:
        freeze(world, member)
    world.after(OUTAGE_SECONDS, end)


FAULTS = (reset, stall, kill, freeze, freeze_two, isolate, outage)


class Case(NamedTuple):
    protocol: str
    round_trip: float
    timeout: float
    interval: float
    fault: object
    is_sync: bool = False
    is_first_near: bool = False
    has_user: bool = False
    method: Method = Method.RANGE
    seed: int | None = None

    def world(self):
        round_trips = [NEAR if self.is_first_near else self.round_trip, self.round_trip, self.round_trip]
        return World(self.protocol, round_trips, is_sync=self.is_sync, has_user=self.has_user, seed=self.seed)


def random_case(seed):
    rng = Random(seed)
    round_trip = rng.choice([0.0, 0.3, rng.uniform(0, 0.3), rng.uniform(0, 0.3)])
    shortest = 1.05 * round_trip + 0.01
    return Case(
        protocol=rng.choice(list(PROTOCOLS)),
        round_trip=round_trip,
        timeout=rng.choice([shortest, rng.uniform(shortest, 2), 1.0, 10.0]),
        interval=rng.choice([0.0, rng.uniform(0, 4), rng.uniform(0, 60)]),
        fault=rng.choice(FAULTS),
        is_sync=rng.random() < 0.5,
        is_first_near=rng.random() < 0.3,
        has_user=rng.random() < 0.3,
        method=rng.choice([Method.RANGE, Method.PUT]),
        seed=rng.choice([None, seed]),
    )


def failures_until_recovery(world, case, serving_at):
    """Call until three calls in a row succeed after `serving_at`. Returns the number of calls that have failed."""
    failures = late_failures = successes = 0
    while successes < 3 or world.now < serving_at:
        world.run(case.interval + 0.01)
        error = world.call(case.timeout, case.method).error
        successes = 0 if error else successes + 1
        failures += bool(error)
        late_failures += bool(error) and world.now > serving_at + RECOVERY_SECONDS
        assert late_failures <= LATE_FAILURES_MAX, f"{case} does not recover: {error}"
    return failures


def check_calls(case):
    """Returns the number of calls that the fault has failed."""
    with case.world() as world:
        failures_until_recovery(world, case, world.now)
        case.fault(world, world.member_at(world.calls.address))
        return failures_until_recovery(world, case, world.now + OUTAGE_SECONDS * (case.fault is outage))


def check_watch(case):
    with case.world() as world:
        watch = world.watch()
        world.run(RECOVERY_SECONDS, until=lambda: watch.state is State.LIVE)
        assert watch.state is State.LIVE, f"{case} does not start: {world.watches.endpoints.reasons()}"
        world.run(case.interval)
        first = world.watches.current
        case.fault(world, world.member_at(first.endpoint))

        def has_resumed():
            return watch.state is State.LIVE and world.watches.current is not first

        world.run(RECOVERY_SECONDS + OUTAGE_SECONDS * (case.fault is outage), until=has_resumed)
        assert has_resumed(), f"{case} does not resume: {world.watches.endpoints.reasons()}"


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_clients_recover(protocol):
    grid = itertools.product(
        (0.15, 0.3), (0.35, 1.0), (12.0,), (stall, freeze_two, isolate), (False, True), (False, True)
    )
    for parameters in grid:
        check_calls(Case(protocol, *parameters))


@pytest.mark.parametrize("check", [check_calls, check_watch])
def test_random_clients_recover(check):
    for seed in range(60):
        check(random_case(seed))


@fixed_or_new(range(60, 5000))
def test_further_random_clients_recover(seeds):
    for seed in seeds():
        check_calls(random_case(seed))
        check_watch(random_case(seed))


@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize("protocol", ["native", "curve", "tls"])
def test_a_distant_client_with_rare_calls_loses_none_to_a_stalled_connection(protocol, is_sync):
    assert check_calls(Case(protocol, 0.15, timeout=1.0, interval=12.0, fault=stall, is_sync=is_sync)) == 0


@pytest.mark.parametrize(("protocol", "seconds"), [("native", 3), ("lookup", 3), ("tls", 8.5), ("etcd", 8.5)])
def test_a_second_frozen_member_hardly_delays_the_recovery(protocol, seconds):
    with World(protocol, [NEAR] * 3) as world:
        world.call(1)
        freeze_two(world, world.members[0])
        assert world.call(seconds).error is None


def test_after_a_reset_a_distant_client_url_has_the_whole_dial_timeout():
    with World("tls", [NEAR, 0.1, 0.1]) as world:
        world.call(1)
        kill(world, world.members[0])
        assert world.call(0.7).error is None


def test_a_member_that_only_responds_to_hello_is_left_after_one_call():
    with World("native", [NEAR] * 3) as world:
        respond = world.response

        def response(member, record, *rest):
            return respond(member, record, *rest) if member.id > 1 or record.method == Method.HELLO else b""

        world.response = response
        assert [world.call(1.0).error is None for _ in range(2)] == [False, True]
