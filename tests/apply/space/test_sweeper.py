"""A sweep leaves time for others, and its callers are answered at its end."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest

from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.space.sweeper import PAUSE, STEP_SECONDS, Sweeper
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace, Result
from storage.mvcc.compaction import STEP_CHANGES
from storage.proposal_format import pack_proposal
from storage.state.commit import Commit
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import batch, put_op


def commit(*, changes: int = 0, compacted: bool = False) -> Commit:
    """The fields of a Commit that the sweeper reads."""
    return cast(
        Commit, SimpleNamespace(changes=[None] * changes, upgraded=False, compacted=compacted, range_tombstones=[])
    )


class Bench:
    """A keyspace whose steps take `seconds` each."""

    def __init__(self, steps: int, seconds: float) -> None:
        self.steps, self.seconds = steps, seconds
        self.now, self.sweep_held = 100.0, False
        self.answered: list[tuple[Caller, int]] = []
        self.sweeper = Sweeper(
            self, self, StoreHealth(str), lambda: self.now, lambda: self.now, lambda: "", lambda *times: None
        )

    def sweep(self) -> bool:
        self.now += self.seconds
        self.steps -= 1
        return self.steps > 0

    def reply(self, caller: Caller, result: Result) -> None:
        self.answered.append((caller, result.revision))


def test_a_pause_follows_each_step_while_others_are_served() -> None:
    bench = Bench(10, 0.001)
    bench.sweeper.turn(served=True)
    assert (bench.steps, bench.sweeper.busy, bench.sweeper.paused) == (9, False, True)
    pause = PAUSE * 0.001
    bench.now += pause * 0.9
    bench.sweeper.turn(served=False)
    assert bench.steps == 9
    bench.now += pause * 0.2
    assert (bench.sweeper.busy, bench.sweeper.paused) == (True, False)
    bench.sweeper.turn(served=False)
    assert bench.steps == 8
    assert bench.sweeper.busy, "nobody was served since the last step"


def test_a_pause_ends_before_old_values_pile_up() -> None:
    """Each change makes work for a sweep. It does two for each, whatever the clock says."""
    bench = Bench(1000, 60.0)
    bench.sweeper.turn(served=True)
    steps, changes = bench.steps, 0
    while bench.steps > 900:
        bench.sweeper.on_commit(commit(changes=100))
        changes += 100
        bench.sweeper.turn(served=True)
    assert (steps - bench.steps) * STEP_CHANGES >= 1.6 * changes


@pytest.mark.parametrize("changes", [STEP_CHANGES, 1600, 10_000])
def test_the_sweep_keeps_up_with_turns_of_many_changes(changes: int) -> None:
    bench = Bench(1000, 60.0)
    bench.sweeper.on_commit(commit(changes=changes))
    bench.sweeper.turn(served=True)
    assert 1.6 * changes <= (1000 - bench.steps) * STEP_CHANGES <= 2 * changes


def test_no_step_follows_the_last_one() -> None:
    bench = Bench(2, 0.001)
    bench.sweeper.on_commit(commit(changes=10_000))
    bench.sweeper.turn(served=True)
    assert (bench.steps, bench.sweeper.sweeping) == (0, False)


@pytest.mark.parametrize("held", [False, True])
def test_changes_before_a_sweep_can_run_do_not_lengthen_its_first_turn(held: bool) -> None:
    bench = Bench(1000, 0.001)
    bench.sweeper.sweeping = bench.sweep_held = held
    bench.sweeper.on_commit(commit(changes=10_000))
    bench.sweeper.turn(served=True)
    bench.sweep_held = False
    bench.sweeper.on_commit(commit(compacted=True))
    bench.sweeper.turn(served=True)
    assert bench.steps == 999


def test_steps_shrink_while_they_are_slow_and_keep_up_with_new_changes() -> None:
    bench = Bench(1000, 0.0)

    def step(whole_seconds: float) -> float:
        bench.sweep = lambda: setattr(bench, "now", bench.now + whole_seconds * bench.sweep_share) or True
        bench.now += 10
        bench.sweeper.turn(served=True)
        return bench.sweep_share

    assert [step(10 * STEP_SECONDS) for _ in range(3)] == pytest.approx([1, 0.1, 0.1])
    bench.sweeper.on_commit(commit(changes=STEP_CHANGES // 4))
    assert [step(10 * STEP_SECONDS) for _ in range(2)] == pytest.approx([0.5, 0.1])
    assert [step(0) for _ in range(6)] == pytest.approx([0.1, 0.2, 0.4, 0.8, 1, 1])


def test_a_compaction_is_answered_when_all_is_deleted() -> None:
    bench, caller = Bench(3, 0.001), Caller(b"c", 1, Method.COMPACT)
    bench.sweeper.respond_when_swept(caller, 7)
    assert [bench.sweeper.turn(served=False) for _ in range(3)] == [False, False, True]
    assert bench.answered == [(caller, 7)]
    assert not bench.sweeper.busy
    assert not bench.sweeper.paused
    bench.sweeper.on_commit(commit(compacted=True))
    assert bench.sweeper.busy
    assert not bench.sweeper.turn(served=True), "it was answered once"
    assert len(bench.answered) == 1


@pytest.mark.integration
def test_a_store_does_not_grow_under_large_transactions_and_regular_compactions():
    keyspace = Keyspace(MemoryEngine())
    sweeper = Sweeper(keyspace, None, StoreHealth(str), lambda: 0.0, lambda: 0.0, lambda: "", lambda *times: None)
    sizes = []
    puts = [pb.TxnRequest(success=[put_op(b"%d.%d" % (group, n)) for n in range(100)]) for group in range(16)]
    for index in range(1, 21):
        compaction = [pb.CompactionRequest(revision=keyspace.revision)] if index % 4 == 0 else []
        txn = keyspace.begin()
        txn.apply(index, 1, pack_proposal(1, 1, index, b"", batch(*puts, *compaction)))
        sweeper.on_commit(keyspace.commit(txn))
        sweeper.turn(served=True)
        sizes.append(keyspace.size_bytes)
    assert max(sizes[12:]) < 1.1 * max(sizes[4:12])
