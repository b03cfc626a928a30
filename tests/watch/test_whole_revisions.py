"""A revision whose values are too large for one message of history reaches every kind of watcher."""

from __future__ import annotations

import pytest

import storage.mvcc.history
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.sizes.memory import SIZES
from tests.support.stores import delete_op, put_op
from tests.watch.harness import World

NOPUT, NODELETE = pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE


@pytest.mark.parametrize(
    ("filters", "expected"),
    [([], b"abcde"), ([NODELETE], b"abe"), ([NOPUT], b"cd")],
)
def test_watcher_gets_the_whole_revision_with_previous_values(monkeypatch, filters, expected):
    monkeypatch.setattr(SIZES, "event_ring", 0)
    monkeypatch.setattr(storage.mvcc.history, "REVISION_BYTES_MAX", 0)
    world = World()
    world.settle(2)
    old = bytes(1 << 20)
    for key in (b"a", b"b", b"c", b"d", b"e"):
        world.put(key, old)
    first = world.keyspace.revision + 1
    txn = pb.TxnRequest(success=[put_op(b"a"), put_op(b"b"), delete_op(b"c", b"e")])
    world.commit((Method.TXN, txn.SerializeToString()))
    world.put(b"e", b"")
    assert len(world.keyspace.history(first, first, 1 << 20)) == 1
    world.watch(b"w", key=b"a", range_end=b"z", start_revision=first, prev_kv=True, filters=filters)
    world.settle()
    events = [event for response in world.responses(b"w") for event in response.events]
    assert b"".join(event.kv.key for event in events) == expected
    assert all(event.prev_kv.value == old for event in events)
