"""The scheduler against its model: equal shares at every level, for all that have work."""

from __future__ import annotations

import random

import pytest

from cluster.scheduler import TURN_SECONDS, Scheduler, Share

MS = 0.001


class Process:
    def __init__(self):
        self.now = 0.0
        self.scheduler = Scheduler(lambda: self.now)
        self.steps = []

    def job(self, parent, cost, steps=1 << 30):
        """A job that is ready. Its steps are recorded in `steps`."""
        left = [steps]

        def step():
            self.now += cost
            self.steps.append(job)
            left[0] -= 1
            return left[0] > 0

        job = Share(parent, step)
        self.scheduler.wake(job)
        return job

    def run(self, seconds):
        until = self.now + seconds
        while self.now < until and self.scheduler.busy:
            self.scheduler.turn()


@pytest.mark.parametrize("seed", range(10))
def test_busy_shares_get_equal_time_at_every_level(seed):
    dice, process, expected = random.Random(seed), Process(), {}
    accounts = dice.randint(1, 3)
    for account in range(accounts):
        connections = dice.randint(1, 4)
        for _ in range(connections):
            connection, jobs = process.scheduler.connect(str(account)), dice.randint(1, 3)
            for _ in range(jobs):
                expected[process.job(connection, dice.uniform(0.1, 3) * MS)] = 2 / accounts / connections / jobs
    process.run(2)
    assert [job.seconds for job in expected] == pytest.approx(list(expected.values()), abs=10 * MS)


def test_turn_exceeds_its_budget_by_less_than_one_step():
    process = Process()
    for number in range(1000):
        process.job(process.scheduler.connect(str(number % 7)), 1.5 * MS)
    for _ in range(20):
        before = process.now
        process.scheduler.turn()
        assert TURN_SECONDS <= process.now - before < TURN_SECONDS + 1.5 * MS


def test_turn_ends_although_the_clock_stands_still():
    process = Process()
    process.job(process.scheduler.connect(""), 0)
    process.scheduler.turn()
    assert 0 < len(process.steps) < 10_000


@pytest.mark.parametrize("noisy", ["same connection", "same account", "other accounts"])
def test_short_job_overtakes_any_number_of_long_ones(noisy):
    process, dice = Process(), random.Random(1)
    own = process.scheduler.connect("polite")
    for number in range(200):
        account = "polite" if noisy == "same account" else str(number)
        process.job(own if noisy == "same connection" else process.scheduler.connect(account), dice.uniform(1, 3) * MS)
    process.run(1)
    for _ in range(20):
        process.run(0.05)
        process.steps.clear()
        short = process.job(own, 0.001 * MS, steps=1)
        process.scheduler.turn()
        assert short in process.steps[:2]


def test_newcomers_cannot_starve_a_long_job():
    process = Process()
    long = process.job(process.scheduler.connect("long"), 3 * MS)
    for number in range(1000):
        while len(process.scheduler.root.ready) < 3:
            process.job(process.scheduler.connect(f"{number}/{len(process.scheduler.root.ready)}"), 4 * MS, steps=1)
        process.scheduler.turn()
    assert long.seconds > process.now / 5


def test_idleness_earns_no_credit_and_a_past_alone_leaves_no_debt():
    process = Process()
    first, second = process.scheduler.connect("first"), process.scheduler.connect("second")
    process.job(first, MS)
    process.run(1)
    process.job(second, MS)
    process.run(0.1)
    assert second.seconds == pytest.approx(0.05, abs=3 * MS)


def test_job_that_is_woken_during_its_step_runs_again_and_an_ended_one_does_not():
    process, steps = Process(), []

    def step():
        steps.append(1)
        process.scheduler.wake(job)
        if len(steps) == 3:
            job.step = None
        return False

    job = Share(process.scheduler.connect(""), step)
    process.scheduler.wake(job)
    process.scheduler.turn()
    assert (len(steps), process.scheduler.busy) == (3, False)
