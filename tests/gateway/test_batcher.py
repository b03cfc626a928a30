"""When the calls that wait in the gateway leave. The test sets the clock."""

from __future__ import annotations

import random

import pytest

from cluster.gateway.batcher import (
    HOLD_CALLS_MAX,
    HOLD_CALLS_MIN,
    HOLD_SECONDS_EACH,
    HOLD_SECONDS_MAX,
    NEVER_MS,
    SHARE,
    Batcher,
)


class Clients:
    """Clients that make a new call when the last one is answered."""

    def __init__(self) -> None:
        self.batcher = Batcher()
        self.now = 50.0
        self.held = self.under_way = 0

    def ask(self, count: int) -> int:
        """Make so many calls. Returns how many leave now, earlier ones included."""
        for _ in range(count):
            self.batcher.add(b"x", 1, self.now)
        self.held += count
        return self.look()

    def look(self) -> int:
        if not self.batcher.ready(self.held + self.under_way, self.now):
            return 0
        gone = len(self.batcher.release())
        self.held -= gone
        self.under_way += gone
        return gone

    def answered(self, count: int) -> None:
        self.under_way -= count
        self.look()

    def rounds(self, count: int, clients: int, seconds: float) -> None:
        """All call at once, and are answered at once."""
        for _ in range(count):
            assert self.ask(clients) == clients
            self.now += seconds
            self.answered(clients)


@pytest.fixture
def clients() -> Clients:
    return Clients()


def test_a_single_client_never_waits(clients: Clients) -> None:
    clients.rounds(50, 1, 0.010)


def test_few_never_wait(clients: Clients) -> None:
    clients.rounds(10, HOLD_CALLS_MIN - 1, 0.010)
    for _ in range(HOLD_CALLS_MIN - 1):
        assert clients.ask(1) == 1


def test_calls_do_not_wait_while_members_are_slow_to_answer(clients: Clients) -> None:
    clients.rounds(5, 20, 0.050)
    assert [clients.ask(1) for _ in range(20)] == [1] * 20
    clients.now += 0.010
    clients.answered(20)
    assert clients.ask(1) == 0


def test_many_calls_leave_when_a_good_part_of_them_has_arrived(clients: Clients) -> None:
    clients.rounds(20, 100, 0.010)
    part = int(100 * SHARE)
    for _ in range(part - 1):
        assert clients.ask(1) == 0
    assert clients.ask(1) == part
    assert clients.batcher.wait_ms(clients.now) == NEVER_MS
    for _ in range(part - 1):
        assert clients.ask(1) == 0
    assert clients.ask(1) == part, "of all that are out, not of those that have been answered"


@pytest.mark.parametrize("many", [20, 40, 1000])
def test_no_call_waits_longer_than_its_limit(clients: Clients, many: int) -> None:
    patience = min(many * HOLD_SECONDS_EACH, HOLD_SECONDS_MAX)
    clients.rounds(30, many, 0.010)
    assert clients.ask(2) == 0
    clients.now += patience * 0.9
    assert clients.ask(2) == 0, "the time is that of the first"
    clients.now += patience * 0.2
    assert clients.batcher.wait_ms(clients.now) <= 1
    assert clients.look() == 4


def test_after_a_round_of_few_calls_earlier_ones_no_longer_count(clients: Clients) -> None:
    clients.rounds(20, 100, 0.010)
    waits = []
    for _ in range(4):
        waits.append(clients.ask(1) == 0)
        clients.now += HOLD_SECONDS_MAX
        clients.look()
        clients.answered(1)
    assert waits == [True, False, False, False]


def test_abandoned_calls_count_as_answered(clients: Clients) -> None:
    """The batcher only sees that there are fewer unanswered calls, those that wait included."""
    clients.rounds(20, 100, 0.010)
    clients.ask(20)
    clients.held -= 20
    assert clients.batcher.ready(0, clients.now + HOLD_SECONDS_MAX)
    assert len(clients.batcher.release()) == 20
    clients.under_way = 0
    for _ in range(2):
        clients.ask(1)
        clients.now += HOLD_SECONDS_MAX
        clients.look()
        clients.answered(1)
    clients.rounds(20, 1, 0.010)


def test_more_than_enough_calls_leave_at_once(clients: Clients) -> None:
    clients.rounds(20, 10 * HOLD_CALLS_MAX, 0.010)
    assert clients.ask(HOLD_CALLS_MAX - 1) == 0
    assert clients.ask(1) == HOLD_CALLS_MAX


def test_dropped_calls_are_not_sent(clients: Clients) -> None:
    clients.rounds(20, 100, 0.010)
    assert clients.ask(10) == 0
    clients.batcher.drop()
    assert not clients.batcher.ready(0, clients.now + 1)
    assert clients.batcher.release() == []


@pytest.mark.parametrize("seed", range(20))
def test_every_call_leaves_once_in_order_and_in_time(seed: int) -> None:
    """Whatever the clients do: they connect, disconnect, cancel, and are answered late."""
    rng = random.Random(f"batcher {seed}")
    batcher, now, came, gone = Batcher(), 0.0, 0, 0
    held: list[float] = []
    under_way = 0
    for _ in range(3000):
        now += rng.choice((0.0, 0.0001, 0.001, min(0.005, batcher.wait_ms(now) / 1000)))
        if rng.random() < 0.6:
            count = rng.choice((1, 1, 2, 5, 40))
            batcher.add(b"%d %d" % (came, came + count), count, now)
            came += count
            held.append(now)
        under_way -= rng.randint(0, under_way) if rng.random() < 0.3 else 0
        waiting = under_way + came - gone - rng.choice((0, 0, 1))
        if batcher.ready(max(0, waiting), now):
            for record in batcher.release():
                first, end = map(int, record.split())
                assert first == gone
                under_way += end - first
                gone = end
            assert gone == came
            held.clear()
        assert not held or now <= held[0] + HOLD_SECONDS_MAX
        assert (batcher.wait_ms(now) == NEVER_MS) == (not held)
