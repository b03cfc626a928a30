"""What a sweep leaves, beside the rule in its plainest form, applied to a store that was never swept."""

from __future__ import annotations

from typing import Any

import pytest

from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys
from storage.keyspace import Keyspace
from storage.mvcc import compaction, range_tombstones
from tests.support.memory_engine import LossyEngine, MemoryEngine
from tests.support.requests_at_random import Dice
from tests.support.stores import Store, contents, delete_op, entry, put_op

KEYS = [b"a", b"a\0", b"ab", b"b", b"c", b"d"]
Place = tuple[int, int]


def left(rows: dict[bytes, bytes], compacted: int) -> tuple[dict[bytes, bytes], set[bytes], int]:
    """The `h` rows that stay, the keys of the `r` rows, and the size of all changes."""
    ranges = []
    for row, value in rows.items():
        if row[:1] == b"s" and row_keys.revision_position(row)[0] <= compacted:
            kv = pb.Event.FromString(value[1:]).kv
            ranges.append((row_keys.revision_position(row), kv.key, kv.value, kv.lease))
    changes: dict[bytes, dict[Place, bytes]] = {}
    for row, head in rows.items():
        if row[:1] == b"h":
            changes.setdefault(row_keys.history_user_key(row), {})[row_keys.history_position(row)] = head
    history, kept, size = {}, {row for row in rows if row[:1] == b"r"}, 0
    for key, heads in changes.items():
        for place, head in heads.items():
            lease = row_keys.lease_in_history(head)
            ends = [
                when
                for when, start, end, of in ranges
                if place < when and start <= key and (not end or key < end) and (not of or of == lease)
            ]
            end = min(ends, default=(compacted + 1, 0))
            replaced = any(place < later < end for later in heads)
            if place[0] < compacted and (replaced or not head or any(when[0] < compacted for when in ends)):
                kept.remove(row_keys.revision_key(*place))
                continue
            if place[0] < compacted and ends and head:  # its end can still be read, but not its value
                kept.remove(row_keys.revision_key(*place))
                head = row_keys.history_head(head[:1] + b"\0", lease)
            history[row_keys.history_key(key, *place)] = head
            size += row_keys.size_in_history(head)
    for when, *_ in ranges:
        if when[0] < compacted:
            kept.remove(row_keys.revision_key(*when))
    return history, kept, size + row_keys.CHANGE_BYTES * sum(row[:1] == b"s" and _stays(row, compacted) for row in rows)


def _stays(span: bytes, compacted: int) -> bool:
    return row_keys.revision_position(span)[0] >= compacted


def several_changes(dice: Dice) -> pb.TxnRequest:
    """Deletions and puts of the same keys at one revision."""
    keys, ops = dice.random.sample(KEYS, len(KEYS)), []
    for _ in range(dice.random.randint(1, 6)):
        if keys and dice.maybe(0.5):
            ops.append(put_op(keys.pop(), dice.value()))
        else:
            ops.append(delete_op(dice.random.choice([b"\0", *KEYS]), b"\0"))
    return pb.TxnRequest(success=ops)


@pytest.mark.soak(except_every=4)
@pytest.mark.parametrize("seed", [*range(60), 2269])
def test_a_sweep_leaves_what_the_rule_says(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With large deletions of a few keys, and compactions exactly at revisions that change a key several times, while
    the sweep of the one before has not begun, or not ended, and crashes."""
    dice = Dice(seed)
    monkeypatch.setattr(dice, "key", lambda: dice.random.choice(KEYS))
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", dice.random.choice([1, 2, 3]))
    monkeypatch.setattr(compaction, "STEP_CHANGES", dice.random.choice([1, 3, 50]))
    monkeypatch.setattr(row_keys, "VISITS_MAX", dice.random.choice([1, 3, 250]))
    swept, whole = LossyEngine(), MemoryEngine()
    keyspaces = [Keyspace(swept), Keyspace(whole)]

    def write(request: Any) -> None:
        for keyspace in keyspaces:
            index = keyspace.applied[0] + 1
            turn = keyspace.begin()
            turn.apply(index, 1, entry(index, request))
            keyspace.commit(turn)

    for _ in range(dice.random.randint(1, 5)):
        for _ in range(dice.random.randint(3, 12)):
            dice.revision = keyspaces[1].revision
            write(several_changes(dice) if dice.maybe(0.3) else dice.write())
        write(several_changes(dice))
        write(pb.CompactionRequest(revision=keyspaces[1].revision - dice.random.choice([0, 0, 1, 2])))
        for _ in range(dice.random.choice([0, 1, 3, 100])):
            keyspaces[0].sweep()
            if dice.maybe(0.1):
                swept.crash(swept.unflushed)
                keyspaces[0] = Keyspace(swept)
    while keyspaces[0].sweep():
        pass
    found = contents(swept)
    history, kept, size = left(contents(whole), keyspaces[1].compacted)
    assert {row: head for row, head in found.items() if row[:1] == b"h"} == history
    assert {row for row in found if row[:1] == b"r"} == kept
    assert keyspaces[0].state.size == size


def test_events_at_the_compaction_stay_whatever_was_swept_before(monkeypatch: pytest.MonkeyPatch) -> None:
    """A large deletion, a put and a deletion of the same key at one revision. The scan for what the last one has
    replaced took along what the first one had ended, unless an earlier sweep had come first. So members differed."""
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 3)
    stores = Store(), Store()
    for store in stores:
        store.txn(success=[put_op(b"a%d" % n) for n in range(4)])
        for _ in range(2):
            store.put(b"f")
        store.delete(b"f")
        store.put(b"f")
        store.txn(success=[delete_op(b"a", b"\0"), put_op(b"f"), delete_op(b"f", b"\0")])
        store.compact(6)
        if store is stores[0]:
            store.sweep()
        store.compact(7)
        store.sweep()
    assert stores[0].contents() == stores[1].contents()
    events = [change.event for part in stores[1].keyspace.revision_changes(7, prev=False) for change in part]
    of_f = [event.type for event in map(protobuf.parse_event, events) if event.kv.key == b"f"]
    assert of_f == [pb.Event.DELETE, pb.Event.PUT, pb.Event.DELETE]
