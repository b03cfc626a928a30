"""Responses to clients that ask faster than they read."""

from __future__ import annotations

import random
from collections import Counter, defaultdict

import pytest

from cluster.serving import outbox
from cluster.serving.connection import CHECK_TICKS, OpenRecord
from tests.serving.harness import LOCAL, Port
from tests.support.sizes import scale_budget


@pytest.fixture
def port():
    return Port()


def fill(port, identity):
    """Returns a connection that is full."""
    port.capacity[identity] = 0
    port.outbox.put_to(identity, b"response")
    port.outbox.flush()
    return port.connections.get(identity)


def test_records_of_a_turn_leave_in_one_frame_for_each_connection(port):
    for identity, record in ((b"c", b"1"), (b"d", b"2"), (b"c", b"3"), (b"", b"of an own call")):
        port.outbox.put_to(identity, record)
    assert (port.outbox.busy, port.received) == (True, {})
    port.outbox.flush()
    assert (port.outbox.busy, port.received) == (False, {b"c": [b"13"], b"d": [b"2"]})


def test_large_record_leaves_at_once_and_is_not_copied(port):
    large = bytes(outbox.FRAME_BYTES + 1)
    for record in (b"1", large):
        port.outbox.put_to(b"c", record)
    assert port.received[b"c"] == [b"1", large]
    assert port.received[b"c"][1] is large


def test_open_record_is_encoded_when_its_frame_is_made(port):
    class Growing(OpenRecord):
        data = b"a"

        def encode(self):
            return self.data

    connection, record = port.connections.get(b"c"), Growing()
    connection.records.append(record)
    port.outbox.count(connection, 1)
    port.outbox.put(connection, b"!")
    record.data += b"b"
    port.outbox.flush()
    assert port.received[b"c"] == [b"ab!"]


def test_records_arrive_once_and_in_order_and_every_backlog_is_charged(monkeypatch):
    for name, value in {"FRAME_BYTES": 100, "BUFFERED_BYTES": 0, "RETRIES": 2}.items():
        monkeypatch.setattr(outbox, name, value)
    seen, names = Counter(), [b"%d" % number for number in range(6)]
    for seed in range(20):
        dice, port, model = random.Random(seed), Port(), defaultdict(bytes)
        port.capacity = {name: dice.randint(1, 4) for name in names}
        for _ in range(200):
            name, record = dice.choice(names), dice.randbytes(dice.choice([1, 30, 30, 150]))
            port.outbox.put_to(name, record)
            model[name] += record
            if dice.random() < 0.2:
                port.read(dice.choice(names))
            if dice.random() < 0.1:
                port.tick()
                unread = [len(model[one]) - sum(map(len, port.received[one])) for one in names]
                assert [port.connections.get(one).holder.unread for one in names] == unread
                seen["more full than a turn retries"] += sum(port.connections.get(one).full for one in names) > 2
                seen["only queued"] += any(one.backlog and not one.full for one in port.outbox._backlogs)
        while port.budget.total.held or port.outbox.busy:
            for name in names:
                port.read(name)
            port.turn()
        assert {name: b"".join(port.received[name]) for name in names} == model
        assert (port.outbox._backlogs, port.outbox._recent) == ({}, {})
    assert min(seen.values()) > 10


def test_job_waits_until_its_connection_has_no_unsent_responses(port):
    connection, job = fill(port, b"c"), port.job("job")
    assert port.outbox.has_space(port.connections.get(b"d"), job)
    assert not port.outbox.has_space(connection, job)
    port.tick()
    assert (port.woken, port.outbox.has_unsent, port.outbox.busy) == ([], True, False)
    port.capacity[b"c"] = 1
    port.turn()
    assert (port.woken, port.outbox.has_unsent) == (["job"], False)
    assert port.outbox.has_space(connection, job)


def test_clients_of_one_connection_are_woken_in_rotation_and_a_few_in_each_turn(port, monkeypatch):
    monkeypatch.setattr(outbox, "RETRIES", 3)
    connection = fill(port, LOCAL)
    for client, jobs in (("a", 5), ("b", 2)):
        share = port.scheduler.connect(client)
        for _ in range(jobs):
            port.outbox.wait(connection, port.job(client, share))
    port.capacity.clear()
    port.turn()
    assert sorted(port.woken) == ["a", "a", "b"]
    while port.outbox.busy:
        port.turn()
    assert Counter(port.woken) == {"a": 5, "b": 2}


def test_a_turn_retries_a_few_of_many_stalled_clients_and_a_tick_all(port, monkeypatch):
    monkeypatch.setattr(outbox, "RETRIES", 4)
    names = {fill(port, b"%d" % number).identity for number in range(20)}
    port.tick(outbox.RECENT_TICKS + 1)
    port.tried.clear()
    for turn in range(1, 6):
        port.turn()
        assert len(port.tried) == 4 * turn
    assert set(port.tried) == names
    port.tried.clear()
    port.tick()
    assert set(port.tried) == names


def test_client_that_reads_is_retried_in_every_turn_beside_stalled_ones(port, monkeypatch):
    monkeypatch.setattr(outbox, "RETRIES", 4)
    for number in range(20):
        fill(port, b"%d" % number)
    port.tick(outbox.RECENT_TICKS + 1)
    fill(port, b"reader")
    for _ in range(10):
        port.tried.clear()
        port.turn()
        assert b"reader" in port.tried


@pytest.mark.parametrize("identity", [b"c", LOCAL])
def test_client_that_keeps_causing_responses_without_reading_is_disconnected(port, monkeypatch, identity):
    scale_budget(monkeypatch, 4000)
    port.capacity[identity] = 0
    for size in (5000, 1000):  # the first was produced for a connection with space
        port.outbox.put_to(identity, bytes(size))
        port.turn()
    assert not port.ended
    port.outbox.put_to(identity, b"1")
    port.turn()
    expected = ([], 0, 6001) if identity == LOCAL else ([identity], 1, 0)
    assert (port.removed, len(port.dropped), port.budget.total.held) == expected


def test_overdraft_is_forgiven_when_the_client_reads(port, monkeypatch):
    scale_budget(monkeypatch, 4000)
    for _ in range(5):
        fill(port, b"c")
        port.outbox.put_to(b"c", bytes(900))
        port.turn()
        port.capacity.clear()
        port.turn()
    assert (port.ended, len(port.received[b"c"])) == (set(), 10)


def test_connection_that_has_ended_is_removed_by_the_flush_with_all_it_holds(port):
    fill(port, b"c")
    port.ended.add(b"c")
    port.outbox.put_to(b"c", bytes(outbox.FRAME_BYTES))
    assert port.removed == []
    port.tick(CHECK_TICKS)
    assert (port.removed, port.dropped, port.budget.total.held, port.outbox.has_unsent) == ([b"c"], [], 0, False)


def test_end_of_a_silent_connection_is_noticed(port):
    for identity in (b"c", b"d"):
        port.connections.get(identity)
    port.ended.add(b"c")
    port.tick(CHECK_TICKS)
    assert (port.removed, list(port.connections.by_identity)) == ([b"c"], [b"d"])


def test_part_waits_for_earlier_parts_but_not_for_later_responses():
    port, part = Port(), bytes(outbox.PACED_BYTES)
    port.capacity[b"a"] = 100
    connection, job = port.connections.get(b"a"), port.job("parts")
    port.outbox.put(connection, b"before")
    port.outbox.put_part(connection, part)
    assert not port.outbox.has_space_for_part(connection, job)
    port.outbox.put(connection, 2 * part)
    port.turn()
    assert (port.queues[b"a"], port.woken) == ([b"before", part, 2 * part], [])
    del port.queues[b"a"][:2]
    port.turn()
    assert port.woken == ["parts"]
    assert port.outbox.has_space_for_part(connection, job)
