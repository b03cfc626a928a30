"""Cleans up after a range tombstone (storage.mvcc.range_tombstones), in small steps. A tombstone leaves behind:

    for a range     the lease index entries of the deleted keys (storage.state.leases)
    for a lease     the lease's index entries, and the `k` rows of its keys

A range tombstone deletes many keys as one change. The lease index lists the keys of each lease, and a `k` row holds a
key's latest value.

Readers ignore these rows, so no read depends on the progress of cleaning, and a key can be put again before it is
cleaned. A step assumes nothing about an index entry: the key belongs to the lease only if its KeyValue names the lease.
Cleaning can therefore simply restart after a crash. The last step marks the tombstone as clean in the same batch.

The index is the only fast way to find the `k` rows of an ended lease, so no other code may delete those entries.
Earlier releases do delete them when a later lease with the same id ends. So for a tombstone that existed when the store
was opened, the keys come from its list (storage.mvcc.deleted_keys), as they always do for a range deletion. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from storage import protobuf, row_keys
from storage.engine.base import Batch, Engine, step_keys
from storage.mvcc import deleted_keys
from storage.mvcc.overlay import FETCH_KEYS
from storage.mvcc.range_tombstones import RangeTombstone, is_ended
from storage.state.leases import INDEX, INDEX_END, key_of_lease, keys_end

STEP_ROWS = 200


def step(
    engine: Engine, batch: Batch, tombstone: RangeTombstone, ending: dict[int, int], cursor: bytes, *, by_index: bool
) -> bytes:
    """Add one step of cleaning for `tombstone` to `batch`, which the caller writes. Returns the next cursor, or b""
    when the tombstone is clean.

    Args:
      ending: the ended leases whose keys may still have rows, each with the revision that ended it.
      cursor: the result of the previous step, or b"" for the first.
      by_index: find the keys in the lease index, which is possible only for the tombstone of a lease whose entries are
        all still there. Otherwise they come from the tombstone's list of deleted keys, which must be complete. Must be
        the same for all steps of a tombstone.
    """
    if by_index:
        after = _by_index(engine, batch, tombstone, ending, cursor)
    else:
        after = _by_list(engine, batch, tombstone, ending, cursor)
    if not after:
        batch.put(*tombstone.row(clean=True))
    return after


def _by_index(engine: Engine, batch: Batch, tombstone: RangeTombstone, ending: dict[int, int], cursor: bytes) -> bytes:
    start = key_of_lease(tombstone.lease, b"")
    index = engine.scan_keys(cursor or start, keys_end(tombstone.lease))
    entries = step_keys(index, STEP_ROWS)
    rows = [b"k" + entry[len(start) :] for entry in entries]
    for entry, row, kv in zip(entries, rows, _values(engine, rows), strict=True):
        if kv is not None and is_ended(ending, kv):
            batch.delete(row)
        elif kv is not None and protobuf.lease_of(kv) == tombstone.lease:
            continue  # a new lease with the same id
        batch.delete(entry)
    return next(index, b"")


def _by_list(engine: Engine, batch: Batch, tombstone: RangeTombstone, ending: dict[int, int], cursor: bytes) -> bytes:
    if not tombstone.lease and engine.first(INDEX, INDEX_END) is None:
        return b""  # no key has a lease
    listed = deleted_keys.listed(engine, tombstone, cursor)
    changes = step_keys(listed, STEP_ROWS)
    leased = []
    for change, head in zip(changes, engine.get_many(changes), strict=True):
        assert head is not None, "the sweep has overtaken the cleaning"
        lease = row_keys.lease_in_history(head)
        if lease:
            leased.append((lease, row_keys.history_user_key(change)))
    for (lease, key), kv in zip(leased, _values(engine, [b"k" + key for _, key in leased]), strict=True):
        if kv is not None and protobuf.lease_of(kv) == lease:
            if not is_ended(ending, kv):
                continue  # it was put again
            batch.delete(b"k" + key)
        batch.delete(key_of_lease(lease, key))
    return next(listed, b"")


def _values(engine: Engine, rows: list[bytes]) -> Iterator[bytes | None]:
    """Load the rows a few at a time, because values can be large."""
    for at in range(0, len(rows), FETCH_KEYS):
        yield from engine.get_many(rows[at : at + FETCH_KEYS], brief=True)
