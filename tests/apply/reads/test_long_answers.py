"""Long answers to clients of a gateway leave in parts, and others are served between them."""

from __future__ import annotations

import pytest

from cluster.apply.reads import long_reads
from cluster.ipc.message_types import Propose
from cluster.ipc.transport import ClientFrame
from cluster.serving import outbox
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.mvcc import reads
from tests.apply.harness import ApplydHarness, attached, get, put

CLIENT = 5 << 32
"""The part of an id that names a gateway's client."""
JSON = 3 << 30


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> ApplydHarness:
    """A process whose store has 40 keys, and for which 1000 bytes are much."""
    monkeypatch.setattr(reads, "LONG_BYTES", 1000)
    monkeypatch.setattr(reads, "_BATCH_KEYS", 2)
    monkeypatch.setattr(long_reads, "PART_BYTES", 300)
    monkeypatch.setattr("cluster.scheduler.TURN_SECONDS", 1e-9)  # a turn has one step
    monkeypatch.setattr(outbox, "FRAME_BYTES", 300)
    made = attached()
    for number in range(40):
        made.turn(ClientFrame(b"gateway", put(number, b"key-%02d" % number, b"x" * 40)))
    made.commit(*made.sent_to_raft(Propose))  # type: ignore[arg-type]
    made.inbox.clear()
    for gateway in (b"gateway", b"d"):
        made.turn(ClientFrame(gateway, wire.encode(0, Kind.CLIENT, 0, CLIENT, b"10.0.0.1")))
    return made


def everything(id: int) -> bytes:
    request = pb.RangeRequest(key=b"k", range_end=b"l", serializable=True)
    return wire.encode(Method.RANGE, Kind.CALL, 0, id, request.SerializeToString())


def whole(parts: list[wire.Record]) -> pb.RangeResponse:
    """The answer that these records are."""
    assert [part.kind for part in parts] == [Kind.PART] * len(parts)
    assert [part.status for part in parts] == [1] + [0] * (len(parts) - 1)
    payload = b"".join([part.payload for part in parts])
    assert int.from_bytes(payload[:4], "little") == len(payload) - 4
    return pb.RangeResponse.FromString(payload[4:])


@pytest.mark.parametrize("call", [1, JSON])
def test_a_gateway_gets_parts_and_the_others_the_same_in_one_piece(harness: ApplydHarness, call: int) -> None:
    harness.turn(ClientFrame(b"c", everything(1)))
    harness.commit_all()
    ((_, native),) = harness.answers(b"c").values()
    harness.turn(ClientFrame(b"gateway", everything(CLIENT | call)))
    turns = 0
    while not harness.apply.idle:
        harness.turn()
        turns += 1
    parts = harness.inbox[b"gateway"]
    assert len(parts) > 5
    assert turns >= len(parts) - 1
    assert whole(parts) == pb.RangeResponse.FromString(native)
    assert len(whole(parts).kvs) == 40


def test_others_are_served_between_two_parts(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"gateway", everything(CLIENT | 1)))
    few = pb.RangeRequest(key=b"key-01", range_end=b"key-03", serializable=True).SerializeToString()
    one = get(CLIENT | 2, b"key-01", serializable=True)
    harness.turn(ClientFrame(b"gateway", one + wire.encode(Method.RANGE, Kind.CALL, 0, CLIENT | 3, few)))
    harness.turn()
    harness.turn()
    assert harness.apply._reads.reader.long.count == 1
    replies = [record.id & 7 for record in harness.inbox[b"gateway"] if record.kind == Kind.REPLY]
    assert replies == [2, 3]
    for id in (4, 5):
        harness.turn(ClientFrame(b"gateway", everything(CLIENT | id)))
    while not harness.apply.idle:
        harness.turn()
    for id in (1, 4, 5):
        parts = [record for record in harness.inbox[b"gateway"] if record.id & 7 == id]
        assert len(whole(parts).kvs) == 40


def test_a_client_without_room_gets_the_next_part_later(
    harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    deliver = harness.deliver
    monkeypatch.setattr(harness, "deliver", lambda identity, frame: False)
    harness.turn(ClientFrame(b"gateway", everything(CLIENT | 1)))
    for _ in range(20):
        harness.turn()
    (unsent,) = harness.apply._calls.connections.get(b"gateway").frames
    assert len(wire.decode(unsent)) == 1, "nothing is produced for a client that doesn't read"
    assert harness.apply.idle, "the socket wakes the process"
    monkeypatch.setattr(harness, "deliver", deliver)
    for _ in range(40):
        harness.turn()
    assert len(whole(harness.inbox[b"gateway"]).kvs) == 40


def test_the_answer_of_a_client_that_is_gone_is_forgotten(
    harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "deliver", lambda identity, frame: None)
    harness.turn(ClientFrame(b"gateway", everything(CLIENT | 1)))
    assert harness.apply._reads.reader.long.count
    harness.turn()
    assert not harness.apply._reads.reader.long.count
    harness.turn()
    assert harness.apply.idle
