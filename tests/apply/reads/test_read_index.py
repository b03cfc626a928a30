"""The reads that wait: which question each joins, when it may be answered, and what ends its wait."""

from __future__ import annotations

import random

import pytest

from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.read_index import PendingReads, Read


def read(name: bytes, arrived: int = 0) -> Read:
    return Read(Caller(b"c", 1, 1), name, arrived)


def names(reads: list[Read]) -> list[bytes]:
    return [one.payload for one in reads]


def recovered() -> PendingReads:
    """Of a process that has caught up with what was shown before it."""
    reads = PendingReads(lambda: 0.0)
    reads.end_recovery()
    reads.wants_index = False
    return reads


def test_a_read_is_answered_when_all_up_to_its_index_is_applied() -> None:
    reads = recovered()
    assert reads.start_request(0) is None, "there is nothing to ask for"
    reads.add(read(b"a"))
    context = reads.start_request(0)
    assert context is not None
    assert reads.pop_ready(99) == [], "not confirmed"
    reads.confirmed(context, 5)
    assert reads.pop_ready(4) == []
    assert names(reads.pop_ready(5)) == [b"a"]
    assert (reads.pop_ready(5), reads.waiting) == ([], 0)


def test_a_read_joins_no_question_that_was_asked_before_it() -> None:
    """T6: that index may be from before a write which its client has seen."""
    reads = recovered()
    reads.add(read(b"a"))
    first = reads.start_request(0)
    reads.add(read(b"b"))
    assert reads.start_request(0) is None, "one question at a time"
    assert first is not None
    reads.confirmed(first, 0)
    assert names(reads.pop_ready(9)) == [b"a"]
    second = reads.start_request(0)
    assert second not in (None, first)


def test_an_answer_to_an_earlier_question_is_none_to_this_one() -> None:
    """etcd #20418."""
    reads = recovered()
    reads.add(read(b"a"))
    first = reads.start_request(0)
    assert first is not None
    reads.failed(first)
    second = reads.start_request(0)
    assert second is not None
    reads.confirmed(first, 0)
    reads.failed(first)
    assert reads.pop_ready(9) == []
    reads.confirmed(second, 0)
    reads.confirmed(second, 0)
    assert names(reads.pop_ready(9)) == [b"a"]


def test_a_question_that_failed_or_got_lost_is_asked_again_for_all_of_its_reads() -> None:
    reads = recovered()
    reads.add(read(b"a"))
    reads.start_request(3)
    reads.add(read(b"b"))
    reads.retry_request(sent_before=2)
    assert reads.start_request(3) is None, "it is not old enough to be lost"
    reads.retry_request(sent_before=3)
    context = reads.start_request(4)
    assert context is not None
    reads.confirmed(context, 0)
    assert names(reads.pop_ready(0)) == [b"a", b"b"]
    reads.retry_request()
    assert reads.start_request(5) is None, "nothing was asked"


def test_a_restarted_process_shows_nothing_before_it_has_caught_up() -> None:
    """K4: its store is as old as its last flush."""
    reads = PendingReads(lambda: 0.0)
    reads.add(read(b"early"), serializable=True)
    context = reads.start_request(0)
    assert context is not None, "asked for, though no linearizable read waits"
    reads.confirmed(context, 5)
    assert (reads.start_request(0), reads.pop_ready(4), reads.recovering) == (None, [], True)
    assert names(reads.pop_ready(5)) == [b"early"]
    assert not reads.recovering


def test_without_a_leader_serializable_reads_are_answered_in_the_end() -> None:
    """D6."""
    reads = PendingReads(lambda: 0.0)
    reads.add(read(b"early"), serializable=True)
    reads.add(read(b"linearizable"))
    reads.start_request(0)
    assert reads.pop_ready(9) == []
    reads.end_recovery()
    assert names(reads.pop_ready(9)) == [b"early"]
    assert reads.waiting == 1


def test_a_read_is_given_up_by_its_age_whatever_it_waits_for() -> None:
    reads = PendingReads(lambda: 0.0)
    reads.add(read(b"confirmed", 1))
    context = reads.start_request(1)
    assert context is not None
    reads.confirmed(context, 9)
    reads.add(read(b"asked", 2))
    reads.start_request(2)
    reads.add(read(b"arrived", 3))
    reads.add(read(b"early", 4), serializable=True)
    reads.add(read(b"young", 5))
    assert reads.expire(0) == []
    assert sorted(names(reads.expire(4))) == [b"arrived", b"asked", b"confirmed", b"early"]
    assert reads.waiting == 1
    assert reads.expire(4) == []


def test_a_late_response_confirms_only_the_reads_that_arrived_before_its_request() -> None:
    reads = recovered()
    contexts = []
    for now, name in enumerate((b"a", b"b", b"c")):
        reads.add(read(name))
        contexts.append(reads.start_request(now))
        reads.retry_request(sent_before=now)
    assert contexts[1] is not None
    reads.confirmed(contexts[1], 0)
    assert names(reads.pop_ready(0)) == [b"a", b"b"]
    assert names(reads.expire(9)) == [b"c"]
    assert (reads.waiting, reads.start_request(9)) == (0, None)


class Timed:
    def __init__(self) -> None:
        self.now = 0.0
        self.reads = PendingReads(lambda: self.now)
        self.reads.end_recovery()
        self.reads.wants_index = False

    def request(self, name: bytes = b"") -> int | None:
        self.reads.add(read(name))
        return self.reads.start_request(0)

    def overlaps_after(self, round_trip: float, count: int) -> bool:
        for _ in range(count):
            first, second = self.request(), self.request()
            self.now += round_trip
            self.reads.confirmed(second or first, 0)
            self.reads.pop_ready(0)
        return second is not None


def test_requests_overlap_while_the_members_are_distant() -> None:
    timed = Timed()
    assert not timed.overlaps_after(0.0003, 5)
    assert not timed.overlaps_after(0.04, 5), "a short delay"
    assert timed.overlaps_after(0.04, 100)
    assert not timed.overlaps_after(0.0003, 2)


def test_many_reads_in_one_round_trip_need_few_requests() -> None:
    timed = Timed()
    assert timed.overlaps_after(0.04, 3)
    assert sum(timed.request() is not None for _ in range(20_000)) < 300


@pytest.mark.parametrize("seed", range(20))
def test_a_read_is_served_once_and_only_by_a_request_that_followed_it(seed: int) -> None:
    """Each step commits an entry, and a read is named after the step of its arrival."""
    dice, timed = random.Random(seed), Timed()
    reads, indexes, waiting = timed.reads, {}, set()
    for step in range(300):
        timed.now += dice.choice([0, 0, 0.0005, 1])
        if dice.random() < 0.6:
            waiting.add(step)
            reads.add(read(b"%d" % step))
        if context := reads.start_request(step):
            indexes[context] = step
        if indexes and dice.random() < 0.4:
            context = dice.choice(list(indexes)[-5:])
            if dice.random() < 0.2:
                reads.failed(context)
            else:
                reads.confirmed(context, indexes[context])
        applied = step - dice.randrange(8)
        for name in names(reads.pop_ready(applied)):
            assert int(name) <= applied
            waiting.remove(int(name))
    reads.retry_request(300)
    reads.confirmed(reads.start_request(300) or 0, 300)
    assert sorted(map(int, names(reads.pop_ready(300)))) == sorted(waiting)
