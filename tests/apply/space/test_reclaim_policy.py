"""The pure parts of --auto-reclaim against simple models."""

from __future__ import annotations

import random

from cluster.apply.space.reclaim_policy import (
    GROWTH_SECONDS,
    SAMPLES,
    Action,
    Ages,
    Growth,
    Savings,
    decide,
    resume_size,
)

QUOTA = 100_000


def test_ages_never_name_a_young_revision_and_are_hardly_late() -> None:
    draw, ages = random.Random(1), Ages(60.0)
    now, times = 0.0, [0.0]
    for revision in range(1, 5000):
        now += draw.random() / 10
        times.append(now)
        old = ages.sample(now, revision)
        assert old == 0 or now - times[old] >= 60
        assert now - times[old + 1] < 60 + 60 / SAMPLES + 0.2
        assert len(ages._young) <= SAMPLES + 1


def test_growth_is_the_sum_of_the_recent_gains() -> None:
    draw, growth = random.Random(3), Growth()
    now, size, gains = 0.0, QUOTA, []
    assert growth.sample(now, size) == 0
    for _ in range(600):
        now += draw.choice((0.001, 0.01, 0.01, 0.3, 2.0))
        change, counts = draw.randint(-100, 200), draw.random() < 0.9
        size += change
        gains.append((now, max(change, 0) * counts))
        least = sum(gain for at, gain in gains if now - at < GROWTH_SECONDS * (1 - 1 / SAMPLES))
        most = sum(gain for at, gain in gains if now - at < GROWTH_SECONDS)
        assert least <= growth.sample(now, size, counts=counts) <= most


def test_decisions_agree_with_a_list_of_sizes() -> None:
    draw, seen = random.Random(2), set()
    for _ in range(3000):
        frees = [0] + [draw.choice((0, 0, 30, 400, 400, 9000)) for _ in range(draw.randrange(1, 60))]
        newest, resolution = len(frees) - 1, draw.choice((0, 100))
        old, compacted = draw.randint(0, newest), draw.randint(0, newest) // 2
        size = draw.randint(70_000, 115_000)
        resume = draw.choice((None, resume_size(QUOTA, draw.choice((0, 20_000, 10 * QUOTA)))))
        savings = Savings()

        def count(last: int, savings: Savings = savings, frees: list[int] = frees, step: int = resolution) -> None:
            for revision in range(savings.counted + 1, last + 1):
                if frees[revision]:
                    savings.add(revision, frees[revision], step)
                savings.counted = revision

        count(draw.randint(0, newest))
        savings.forget(compacted)
        while (decision := decide(size, QUOTA // 2, QUOTA, resume, savings, old, newest)).action is Action.COUNT:
            assert savings.counted < decision.revision
            count(decision.revision)
        seen.add(decision.action)
        after = [size - sum(frees[compacted + 1 : revision + 1]) for revision in range(newest + 1)]
        error = 2 * resolution
        if decision.action is Action.COMPACT:
            assert compacted < decision.revision <= old
            assert 0 <= size - after[decision.revision] - decision.freed <= error
            assert after[decision.revision - 1] > QUOTA / 2 - error, "more than needed"
            assert after[decision.revision] < QUOTA, "for nothing"
        elif decision.action is Action.WAIT:
            assert resume is None or size <= resume
            assert after[old] + error >= min(QUOTA, size - max((QUOTA - size) / 2, QUOTA / 100))
        else:
            assert resume is not None
            assert after[old] + error > resume
            assert after[newest] + error > resume if decision.action is Action.LIVE_DATA else after[newest] <= resume
    assert seen == set(Action) - {Action.COUNT}
