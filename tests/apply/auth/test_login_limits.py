"""Wrong passwords are limited for each address and each user, and nobody holds up the logins of others."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.apply.auth.login_limits import (
    ADDRESS,
    TRACKED_MAX,
    USER,
    USER_AT_ADDRESS,
    FairQueue,
    LoginLimits,
    Rate,
    network,
)

CHECKED, WAITS, REFUSED = "checked", "waits", "refused"


class World:
    def __init__(self) -> None:
        self.now = 1000.0
        self.limits = LoginLimits(lambda: self.now)

    def guess(self, user: str = "ada", address: str = "10.0.0.1") -> str:
        if self.limits.refusal_seconds(user, address):
            return REFUSED
        if self.limits.must_wait(address):
            return WAITS
        self.limits.failed(user, address)
        return CHECKED


class Model:
    """Keeps every guess. No period may have more of them than the rate allows."""

    def __init__(self) -> None:
        self.times: dict[object, list[float]] = {}

    def exceeds(self, key: object, rate: Rate, now: float) -> bool:
        periods = enumerate(reversed(self.times.get(key, [])), 2)
        return any((count - rate.burst) * rate.seconds > now - since for count, since in periods)

    def guess(self, user: str, address: str, now: float) -> str:
        if self.exceeds((user, address), USER_AT_ADDRESS, now) or self.exceeds(user, USER, now):
            return REFUSED
        if self.exceeds(address, ADDRESS, now):
            return WAITS
        for key in ((user, address), user, address):
            self.times.setdefault(key, []).append(now)
        return CHECKED


@pytest.mark.parametrize(
    ("users", "addresses", "limited"),
    [(1, 1, {REFUSED}), (1, 50, {REFUSED}), (99, 1, {WAITS}), (3, 2, {REFUSED, WAITS})],
)
def test_the_limits_agree_with_the_model(users: int, addresses: int, limited: set[str]) -> None:
    """The names differ only after a long prefix."""
    dice = random.Random(1)
    world = World()
    model = Model()
    outcomes = set()
    for _ in range(1500):
        world.now += dice.choices([0, 0.25, 5, 100], [300, 200, 3, 1])[0]
        user = "x" * 300 + str(dice.randrange(users))
        address = f"10.0.0.{dice.randrange(addresses)}"
        outcome = world.guess(user, address)
        assert outcome == model.guess(user, address, world.now)
        assert not world.limits.refusal_seconds("root", address)
        outcomes.add(outcome)
    assert outcomes == {CHECKED} | limited


def test_guesses_for_one_user_from_one_address_affect_nobody_else() -> None:
    world = World()
    for _ in range(1000):
        world.now += 0.25
        world.guess("ada", "10.0.0.1")
        assert not world.limits.must_wait("10.0.0.1")
        assert not world.limits.refusal_seconds("ada", "10.0.0.2")


def test_a_network_of_ipv6_is_one_client() -> None:
    assert network("2001:db8:1:2::1") == network("2001:db8:1:2:ffff::9%eth0") != network("2001:db8:1:3::1")


def test_the_memory_is_bounded_and_is_given_back() -> None:
    world = World()
    for i in range(TRACKED_MAX + 10):
        world.guess(f"{i}" + "x" * 1000, f"{i}")
    tables = world.limits._pairs, world.limits._users, world.limits._addresses
    assert {len(table) for table in tables} == {TRACKED_MAX}
    assert all(len(repr(next(iter(table._full_at)))) < 300 for table in tables)
    world.now += 60
    world.guess()
    assert {len(table) for table in tables} == {1}


def queue_of(items: str) -> FairQueue[str]:
    """The first two letters of an item are its path."""
    queue = FairQueue[str]()
    for item in items.split():
        queue.add(item[:2], item)
    return queue


def test_each_level_is_served_round_robin() -> None:
    queue = queue_of("ax1 ax2 ay1 bx1 cx1 bx2")
    assert [queue.pop() for _ in range(7)] == ["ax1", "bx1", "cx1", "ay1", "bx2", "ax2", None]


def test_a_branch_that_must_wait_is_passed_over() -> None:
    queue = queue_of("ax1 ba1")
    assert [queue.pop(lambda key: key == "a") for _ in range(2)] == ["ba1", None]
    assert queue.pop() == "ax1"


def test_the_largest_branch_loses_its_last_item() -> None:
    queue = queue_of("ax1 ax2 ay1 bx1")
    assert queue.evict() == "ax2"
    queue.add("bx", "bx2")
    assert queue.evict() == "bx2"


@given(st.lists(st.sampled_from(["pop", "evict", "ax", "ay", "bx", "cx"]), max_size=200))
def test_the_queue_loses_nothing(steps: list[str]) -> None:
    queue = FairQueue[int]()
    inside = set()
    for number, step in enumerate(steps):
        if step not in ("pop", "evict"):
            inside.add(number)
            queue.add(step, number)
        elif inside:
            inside.remove(queue.pop() if step == "pop" else queue.evict())
        else:
            assert queue.pop() is None
        assert len(queue) == len(inside)
