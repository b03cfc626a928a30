"""Wrong passwords are limited for each address and each user, and nobody holds up the logins of others."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from cluster.apply.auth.login_limits import (
    ADDRESS_FAILURES,
    MINUTE,
    OVER_MAX,
    PAUSE_SECONDS_MAX,
    TRACKED_MAX,
    USER_FAILURES,
    FairQueue,
    LoginLimits,
    network,
)


class World:
    def __init__(self) -> None:
        self.now = 1000.0
        self.limits = LoginLimits(lambda: self.now)

    def guess(self, user: str = "ada", address: str = "10.0.0.1") -> bool:
        """Try a wrong password. Returns whether it was checked."""
        if self.limits.pause(user, address):
            return False
        self.limits.failed(user, address)
        return True


def test_after_ten_failures_each_pause_is_longer_and_the_last_ones_are_a_minute() -> None:
    world = World()
    assert all(world.guess() for _ in range(ADDRESS_FAILURES))
    pauses = []
    for _ in range(8):
        pauses.append(world.limits.pause("ada", "10.0.0.1"))
        world.now += pauses[-1]
        assert world.guess(), "the pause has ended"
    assert pauses == [2, 4, 8, 16, 32, 60, 60, 60]


def test_a_pause_ends_early_for_nobody_and_concerns_every_user_of_the_address() -> None:
    world = World()
    for _ in range(ADDRESS_FAILURES):
        world.guess("ada")
    assert world.limits.pause("bob", "10.0.0.1")
    assert not world.limits.pause("ada", "10.0.0.2"), "nobody can lock ada out from one address"


def test_a_user_is_protected_from_many_addresses() -> None:
    """Whether there is such a user makes no difference: the limits know nothing of that."""
    world = World()
    checked = [world.guess("ada", f"10.0.0.{host}") for host in range(USER_FAILURES + 1)]
    assert checked == [True] * USER_FAILURES + [False]
    assert not world.limits.pause("bob", "10.0.1.1")


def test_a_network_of_ipv6_is_one_client() -> None:
    assert network("2001:db8:1:2::1") == network("2001:db8:1:2:ffff::9%eth0") != network("2001:db8:1:3::1")


@given(st.lists(st.floats(0, 100), max_size=300))
def test_the_failures_in_any_time_are_bounded(pauses: list[float]) -> None:
    """As many at once as the limit and a few more, and then as many as the limit in each minute."""
    world, failed = World(), []
    for pause in pauses:
        world.now += pause / 10
        if world.guess():
            failed.append(world.now)
    for first, since in enumerate(failed):
        for last in range(first, len(failed)):
            most = ADDRESS_FAILURES + OVER_MAX + (failed[last] - since) * ADDRESS_FAILURES / MINUTE
            assert last - first + 1 <= most + 1e-6


@given(st.lists(st.floats(MINUTE / ADDRESS_FAILURES, 100), max_size=100))
def test_a_program_that_fails_now_and_then_is_never_refused(pauses: list[float]) -> None:
    world = World()
    for pause in pauses:
        world.now += pause
        assert world.guess()


def test_the_memory_is_bounded_and_is_given_back() -> None:
    world = World()
    for i in range(TRACKED_MAX + 10):
        world.guess(f"{i}" + "x" * 1000, f"{i}")
    users = world.limits._users
    assert len(users) == TRACKED_MAX
    assert max(map(len, users._levels)) < 300
    world.now += PAUSE_SECONDS_MAX + 2 * MINUTE
    world.guess()
    assert len(users) == 1


def test_senders_are_served_by_turns() -> None:
    queue = FairQueue[str](10)
    for item in ("a1", "a2", "a3", "b1", "c1", "b2"):
        assert queue.add(item[0], item) is None
    assert [queue.pop() for _ in range(7)] == ["a1", "b1", "c1", "a2", "b2", "a3", None]


def test_in_a_full_queue_the_longest_one_loses_its_last_item() -> None:
    queue = FairQueue[str](3)
    for item in ("a1", "a2", "a3"):
        queue.add("a", item)
    assert queue.add("a", "a4") == "a4"
    assert queue.add("b", "b1") == "a3"
    assert [queue.pop() for _ in range(4)] == ["a1", "b1", "a2", None]


@given(st.lists(st.one_of(st.none(), st.integers(0, 5)), max_size=200), st.integers(1, 8))
def test_the_queue_loses_nothing_and_keeps_its_bound(steps: list[int | None], size_max: int) -> None:
    queue, inside = FairQueue[tuple[int, int]](size_max), set()
    for number, sender in enumerate(steps):
        if sender is None:
            taken = queue.pop()
            assert (taken is None) == (not inside)
            inside.discard(taken)
        else:
            inside.add((sender, number))
            inside.discard(queue.add(str(sender), (sender, number)))
        assert len(queue) == len(inside) <= size_max
