"""Read index requests: their rounds, and their results after a change of term or a lost answer."""

from __future__ import annotations

from cluster.raft.reads import READS_MAX, Read, Reads


def test_a_round_confirms_itself_and_all_before_it() -> None:
    reads = Reads(0)
    for context, index in ((1, 5), (2, 6), (3, 7)):
        assert reads.add(9, context)
        reads.open_round(index)
    assert reads.confirm(0, committed=9, reported=0) == []
    assert reads.confirm(2, committed=9, reported=0) == [(Read(9, 1), 5), (Read(9, 2), 6)]
    assert reads.confirm(2, committed=9, reported=0) == []
    assert reads.confirm(3, committed=9, reported=0) == [(Read(9, 3), 7)]


def test_a_read_joins_no_round_that_was_opened_before_it() -> None:
    reads = Reads(0)
    reads.add(9, 1)
    reads.open_round(5)
    reads.add(9, 2)
    assert reads.confirm(1, committed=9, reported=0) == [(Read(9, 1), 5)]
    assert reads.waiting


def test_a_follower_sends_one_request_for_all_reads_and_uses_an_answer_once() -> None:
    reads = Reads(100)
    reads.add(1, 7)
    reads.add(1, 8)
    request = reads.forward(10)
    assert (request, reads.waiting) == (101, False)
    assert reads.complete(request - 1) == []
    assert reads.complete(request) == [7, 8]
    assert reads.complete(request) == []


def test_the_numbers_of_requests_stay_within_64_bits() -> None:
    reads = Reads((1 << 64) - 1)
    reads.add(1, 7)
    assert reads.forward(10) == 0


def test_a_request_without_an_answer_fails_at_its_deadline() -> None:
    reads = Reads(0)
    reads.add(1, 7)
    first = reads.forward(10)
    reads.add(1, 8)
    reads.forward(11)
    assert reads.expire(9) == []
    assert reads.expire(10) == [7]
    assert reads.complete(first) == [], "an answer that comes too late"
    assert reads.expire(11) == [8]


def test_a_change_of_term_fails_own_reads_and_drops_those_of_others() -> None:
    """The other members see the new term themselves."""
    reads = Reads(0)
    reads.add(1, 1)
    reads.forward(10)
    reads.add(1, 2)
    reads.add(9, 3)
    reads.open_round(5)
    reads.add(1, 4)
    reads.add(9, 5)
    assert reads.drop(1) == [1, 2, 4]
    assert (reads.drop(1), reads.waiting, reads.confirm(99, committed=9, reported=0), reads.expire(99)) == (
        [],
        False,
        [],
        [],
    )
    assert reads.round == 1, "no answer of before fits a round of after"


def test_the_number_of_waiting_reads_is_bounded() -> None:
    reads = Reads(0)
    for ends in ("confirmed", "answered", "expired", "dropped"):
        assert all(reads.add(1, context) for context in range(READS_MAX)), ends
        assert not reads.add(1, 0)
        if ends == "confirmed":
            reads.open_round(5)
            assert len(reads.confirm(reads.round, committed=9, reported=0)) == READS_MAX
        elif ends == "answered":
            assert len(reads.complete(reads.forward(10))) == READS_MAX
        elif ends == "expired":
            reads.forward(10)
            assert len(reads.expire(10)) == READS_MAX
        else:
            assert len(reads.drop(1)) == READS_MAX
    assert reads.add(1, 0)
