"""Answers and reads of clients that ask faster than they take."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from cluster.apply.calls import outbox
from cluster.apply.calls.outbox import SPACE_BYTES, STALLED_TICKS, UNSENT_BYTES_MAX, Outbox
from cluster.scheduler import Scheduler, Share


class OutboxHarness:
    """An outbox; `room` is how many records each client's queue takes, None for a client that is gone."""

    def __init__(self) -> None:
        self.room: dict[bytes, int | None] = {}
        self.sent: dict[bytes, list[bytes]] = {}
        self.queued: dict[bytes, int] = {}
        self.tried: list[bytes] = []
        self.gone: list[bytes] = []
        self.dropped = 0
        self.scheduler = Scheduler(float, 1 << 20)
        self.job = Share(self.scheduler.connect(""))
        self.outbox = Outbox(self, self.scheduler, self.drop, self.gone.append, lambda identity: identity == b"gateway")

    def reply(self, identity: bytes, records: Sequence[bytes]) -> list[bytes] | None:
        self.tried.append(identity)
        room = self.room.get(identity, 1000)
        if room is None:
            return None
        self.sent.setdefault(identity, []).extend(records[:room])
        return list(records[room:])

    def queued_bytes(self, identity: bytes) -> int:
        return self.queued.get(identity, 0)

    def disconnect(self, identity: bytes) -> None:
        self.room[identity] = None

    def drop(self, count: int) -> None:
        self.dropped += count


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
    for size in (10, 3 * UNSENT_BYTES_MAX, UNSENT_BYTES_MAX // 2):
        harness.outbox.put(b"c", bytes(size))
    harness.outbox.flush()
    assert harness.dropped == 0


@pytest.mark.parametrize("room_later", [1000, None])
def test_job_waits_until_its_connection_has_no_unsent_responses(harness: OutboxHarness, room_later) -> None:
    harness.room[b"c"] = 0
    harness.outbox.put(b"c", b"response")
    harness.outbox.flush()
    assert harness.outbox.has_space(b"d", harness.job)
    assert not harness.outbox.has_space(b"c", harness.job)
    harness.outbox.flush()
    assert not harness.scheduler.busy
    harness.room[b"c"] = room_later
    harness.outbox.flush()
    assert harness.scheduler.busy
    assert not harness.outbox.blocked
    assert harness.gone == ([] if room_later else [b"c"])


def test_job_waits_for_the_flush_once_its_connection_has_enough(harness: OutboxHarness) -> None:
    harness.outbox.put(b"c", bytes(SPACE_BYTES))
    assert harness.outbox.has_space(b"d", harness.job)
    assert not harness.outbox.has_space(b"c", harness.job)
    harness.outbox.flush()
    assert harness.scheduler.busy
    assert harness.outbox.has_space(b"c", harness.job)


def test_queued_responses_count_against_the_budget_except_for_the_largest(harness: OutboxHarness) -> None:
    for identity, size in ((b"c", 100_000), (b"d", 200_000), (b"e", 9_000_000)):
        harness.queued[identity] = size
        harness.outbox.put(identity, bytes(size))
    harness.outbox.flush()
    assert harness.scheduler.root.held == 300_000
    harness.queued.clear()
    harness.outbox.flush()
    assert harness.scheduler.root.held == 0


@pytest.mark.parametrize("is_short", [False, True])
def test_only_a_stalled_client_is_disconnected_and_only_if_memory_is_short(harness: OutboxHarness, is_short) -> None:
    for identity in (b"stalled", b"slow", b"gateway"):
        harness.queued[identity] = 100_000
        harness.outbox.put(identity, bytes(100_000))
    harness.outbox.flush()
    count = 0
    for _ in range(3 * STALLED_TICKS):
        harness.queued[b"slow"] -= 1
        count += harness.outbox.tick(memory_is_short=is_short)
    assert (count, harness.gone) == ((1, [b"stalled"]) if is_short else (0, []))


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
