"""Answers and reads of clients that ask faster than they take."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from cluster.apply.calls import outbox
from cluster.apply.calls.outbox import TURN_BYTES, UNSENT_BYTES_MAX, Outbox
from cluster.apply.session.callers import Caller
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method

ONE = pb.RangeRequest(key=b"a").SerializeToString()
MANY = pb.RangeRequest(key=b"a", range_end=b"z").SerializeToString()


class OutboxHarness:
    """An outbox; `room` is how many records each client's queue takes, None for a client that is gone."""

    def __init__(self) -> None:
        self.room: dict[bytes, int | None] = {}
        self.sent: dict[bytes, list[bytes]] = {}
        self.tried: list[bytes] = []
        self.dropped = 0
        self.outbox = Outbox(self.reply, self.drop)

    def reply(self, identity: bytes, records: Sequence[bytes]) -> list[bytes] | None:
        self.tried.append(identity)
        room = self.room.get(identity, 1000)
        if room is None:
            return None
        self.sent.setdefault(identity, []).extend(records[:room])
        return list(records[room:])

    def drop(self, count: int) -> None:
        self.dropped += count

    def due(self) -> list[int]:
        return [caller.id for caller, _ in self.outbox.due()]


def caller(identity: bytes = b"c", id: int = 1) -> Caller:
    return Caller(identity, id, Method.RANGE)


@pytest.fixture
def harness() -> OutboxHarness:
    return OutboxHarness()


def test_answers_leave_with_the_turn_in_their_order(harness: OutboxHarness) -> None:
    for record in (b"1", b"2"):
        harness.outbox.put(b"c", record)
    harness.outbox.put(b"d", b"3")
    harness.outbox.flush()
    assert harness.sent == {b"c": [b"1", b"2"], b"d": [b"3"]}
    assert not harness.outbox.blocked


def test_what_a_queue_has_no_room_for_is_kept_and_leaves_before_what_is_newer(harness: OutboxHarness) -> None:
    harness.room[b"c"] = 1
    for record in (b"1", b"2", b"3"):
        harness.outbox.put(b"c", record)
    harness.outbox.flush()
    assert harness.outbox.blocked
    harness.outbox.put(b"c", b"4")
    harness.outbox.flush()
    harness.room[b"c"] = 1000
    harness.outbox.flush()
    assert harness.sent[b"c"] == [b"1", b"2", b"3", b"4"]
    assert not harness.outbox.blocked


def test_beyond_the_bound_the_newest_answers_are_dropped_and_counted(harness: OutboxHarness) -> None:
    harness.room[b"c"] = 0
    quarter = bytes(UNSENT_BYTES_MAX // 4)
    for number in range(7):
        harness.outbox.put(b"c", b"%d" % number + quarter)
    harness.outbox.flush()
    assert harness.dropped == 3
    harness.room[b"c"] = 1000
    harness.outbox.flush()
    assert [record[:1] for record in harness.sent[b"c"]] == [b"0", b"1", b"2", b"3"]


def test_one_answer_is_kept_however_large_and_costs_the_others_nothing(harness: OutboxHarness) -> None:
    harness.room[b"c"] = 0
    for size in (10, 3 * UNSENT_BYTES_MAX, TURN_BYTES):
        harness.outbox.put(b"c", bytes(size))
    harness.outbox.flush()
    assert harness.dropped == 0


def test_a_client_that_takes_nothing_gets_no_further_read_done(harness: OutboxHarness) -> None:
    harness.room[b"c"] = 0
    harness.outbox.put(b"c", b"answer")
    harness.outbox.flush()
    for payload in (ONE, MANY):
        assert not harness.outbox.may_read(caller(), payload)
        assert harness.outbox.may_read(caller(b"d"), payload)
    assert harness.outbox.wait(caller(), MANY)
    assert harness.due() == []
    assert not harness.outbox.busy
    harness.room[b"c"] = 1000
    harness.outbox.flush()
    assert harness.outbox.busy
    assert harness.due() == [1]


def test_a_client_has_one_long_read_at_a_time_and_reads_of_one_key_beside_it(harness: OutboxHarness) -> None:
    harness.outbox.begin_scan(b"c")
    assert not harness.outbox.may_read(caller(), MANY)
    assert harness.outbox.may_read(caller(), ONE)
    harness.outbox.wait(caller(), MANY)
    assert harness.due() == []
    harness.outbox.end_scan(b"c")
    assert harness.due() == [1]


def test_a_turn_that_has_produced_enough_begins_no_more_reads(harness: OutboxHarness) -> None:
    harness.outbox.put(b"d", bytes(TURN_BYTES))
    assert not harness.outbox.may_read(caller(), ONE)
    harness.outbox.wait(caller(), ONE)
    assert harness.due() == []
    harness.outbox.flush()
    assert harness.outbox.busy
    assert harness.due() == [1]
    harness.outbox.put(b"c", b"its answer")
    harness.outbox.flush()
    assert harness.outbox.may_read(caller(), MANY)


def test_clients_that_wait_take_turns(harness: OutboxHarness) -> None:
    for id in range(4):
        harness.outbox.wait(caller(b"c", id), MANY)
    harness.outbox.wait(caller(b"d", 10), MANY)
    assert harness.due() == [0, 10, 1, 2, 3]


def test_a_client_whose_last_read_had_no_answer_yet_takes_the_parts_of_it(harness: OutboxHarness) -> None:
    """It would never be asked for one: nothing leaves for it that could settle it."""
    harness.room[b"c"] = 0
    harness.outbox.put(b"c", b"1")
    harness.outbox.flush()
    assert harness.outbox.wait(caller(), MANY)
    assert not harness.outbox.has_space(b"c")
    harness.room[b"c"] = 1000
    harness.outbox.flush()
    assert harness.due() == [1]
    assert harness.outbox.has_space(b"c")
    harness.outbox.flush()
    assert harness.outbox.unlimited


def test_too_many_reads_that_wait_are_refused(harness: OutboxHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "WAITING_MAX", 2)
    assert harness.outbox.wait(caller(), MANY)
    assert harness.outbox.wait(caller(), MANY)
    assert not harness.outbox.wait(caller(), MANY)
    assert harness.due() == [1, 1]
    assert harness.outbox.wait(caller(), MANY)
    monkeypatch.setattr(outbox, "WAITING_BYTES_MAX", 2 * len(MANY))
    assert harness.outbox.wait(caller(), MANY)
    assert not harness.outbox.wait(caller(), MANY)


def test_the_reads_of_a_client_that_is_gone_are_forgotten(
    harness: OutboxHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outbox, "WAITING_MAX", 1)
    harness.room[b"c"] = 0
    harness.outbox.put(b"c", b"answer")
    harness.outbox.flush()
    harness.outbox.wait(caller(), MANY)
    harness.room[b"c"] = None
    harness.outbox.flush()
    assert not harness.outbox.blocked
    assert not harness.outbox.busy
    assert harness.outbox.wait(caller(b"d"), MANY), "its place is free"


def test_of_many_clients_that_take_nothing_some_are_tried_each_turn(harness: OutboxHarness) -> None:
    for number in range(40):
        harness.room[b"%d" % number] = 0
        harness.outbox.put(b"%d" % number, b"answer")
    harness.outbox.flush()
    seen = set()
    for _ in range(3):
        harness.tried.clear()
        harness.outbox.flush()
        assert len(harness.tried) == outbox.RETRIES_PER_TURN
        seen.update(harness.tried)
    assert len(seen) == 40
