"""The leader reports for how long each peer has lacked a committed entry."""

import random

from cluster.ipc.message_types import Applied, Propose
from cluster.replica.health import commit_times
from cluster.replica.health.commit_times import CommitTimes
from tests.replica.raftd_harness import RaftdHarness, acknowledged


def test_the_lag_grows_with_time_and_ends_with_the_acknowledgement():
    harness = RaftdHarness()
    session = harness.make_leader()
    core = harness.core
    lag = harness.metrics.peer_lag_seconds

    def wait(seconds):
        for _ in range(10 * seconds):
            harness.turn(acknowledged(core.term, core.log.last_index, sender=2), Applied(session, core.commit, 0))
            harness.tick()

    harness.turn(acknowledged(core.term, core.log.last_index, sender=3))
    wait(30)
    assert lag[3].value == 0, "an idle cluster has no lag"
    harness.turn(Propose(session, 1, b"x"))
    harness.sync()
    wait(22)
    assert (lag[2].value, round(lag[3].value)) == (0, 22)
    harness.turn(acknowledged(core.term, core.log.last_index, sender=3))
    harness.tick()
    assert lag[3].value == 0


def test_the_samples_agree_with_the_time_of_every_entry(monkeypatch):
    monkeypatch.setattr(commit_times, "SAMPLES_MAX", 8)
    rng = random.Random(1)
    times = CommitTimes()
    committed_at = [0.0]
    for tick in range(600):
        now = tick / 4
        committed_at += [now] * rng.choice((0, 0, 0, 0, 1, 3))
        times.record(len(committed_at) - 1, now)
        for index, next_at in enumerate([*committed_at[1:], now]):
            assert min(now - next_at - 1, 7) <= times.seconds_behind(index, now) <= now - next_at
