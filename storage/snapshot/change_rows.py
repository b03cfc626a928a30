"""Writes the rows of changes that have already happened elsewhere, for a restore.

A put or a deletion gets the same rows as in the original store (storage.row_keys): an `r` row with the change, an `h`
row that indexes it by key, and a `k` row with the key's latest state.

A range tombstone, which deletes many keys as one change, is recorded as if the `k` rows of its keys were gone. For the
keys of a lease they are not yet, so the caller must finish with `attach_keys`, which deletes them and builds the lease
index. Pure.
"""

from __future__ import annotations

from collections.abc import Collection

from storage import formats, protobuf, row_keys
from storage.engine.base import Batch, Engine
from storage.mvcc.range_tombstones import RangeTombstone, is_ended
from storage.state.leases import key_of_lease

BATCH_BYTES = 2 << 20


class ChangeRows:
    """Writes the rows of changes to an engine, in batches. Call the methods in the order of the changes.

    `swept` is the revision of the last finished compaction: only changes from there on are listed for the next one to
    visit.
    """

    def __init__(self, engine: Engine, swept: int) -> None:
        self._engine = engine
        self._swept = swept
        self._batch = Batch()
        self._visits: list[row_keys.Visit] = []
        self._ending: dict[int, int] = {}  # the revision of each range tombstone that has ended a lease, by lease
        self.count = 0
        self.size = 0
        """The logical size of the changes so far in bytes, as the quota counts it (store_state.State.size)."""
        self.format = formats.STORE
        """The format version that the caller must record in the store's state. It is higher once a value was large."""

    @property
    def full(self) -> bool:
        """Whether the pending batch is so large that the caller should call `write`."""
        return self._batch.size > BATCH_BYTES

    def put(self, main: int, sub: int, key: bytes, kv: bytes, lease: int, version: int) -> None:
        event = protobuf.put_event(kv)
        if len(event) >= row_keys.LARGE_BYTES and self.format < formats.STORE_COMPRESSED:
            self.format = formats.STORE_COMPRESSED
            self._engine.share_values(self.format)
        self._batch.put(b"k" + key, kv)
        self.size += len(kv)
        self._change(main, sub, key, row_keys.history_head(event[: len(event) - len(kv)], lease), event, version > 1)

    def delete(self, main: int, sub: int, key: bytes) -> None:
        self._batch.delete(b"k" + key)
        self._change(main, sub, key, b"", protobuf.delete_event(key, main), True)

    def delete_many(self, tombstone: RangeTombstone) -> None:
        if tombstone.lease:
            self._ending[tombstone.lease] = tombstone.main
        else:
            end = row_keys.LATEST_END if tombstone.end is None else b"k" + tombstone.end
            self._batch.delete_range(b"k" + tombstone.start, end)
        self._batch.put(*tombstone.row(clean=True))
        self._event(tombstone.main, tombstone.sub, tombstone.event())

    def _change(self, main: int, sub: int, key: bytes, head: bytes, event: bytes, replaces: bool) -> None:
        history = row_keys.history_key(key, main, sub)
        self._batch.put(history, head)
        # List the change in a `c` row, from which the next compaction finds the value that it has made obsolete.
        if replaces and main >= self._swept:
            self._visits.append((history, 0))
            if len(self._visits) == row_keys.VISITS_MAX:
                self._end_visits()
        self._event(main, sub, event)

    def _event(self, main: int, sub: int, event: bytes) -> None:
        self._batch.put(row_keys.revision_key(main, sub), event)
        self.count += 1
        self.size += row_keys.CHANGE_BYTES

    def _end_visits(self) -> None:
        if self._visits:
            self._batch.put(*row_keys.visits_row(self._visits))
            self._visits.clear()

    def write(self) -> None:
        """Write all rows so far to the engine."""
        self._end_visits()
        self._engine.write(self._batch)
        self._batch = Batch()

    def clean(self) -> None:
        """Write the pending batch, and delete the `k` rows of the keys whose leases a range tombstone has ended.

        Call this before a compaction deletes history, because those `k` rows can refer to `r` rows in it
        (storage.engine.references).
        """
        self.attach_keys(())

    def attach_keys(self, granted: Collection[int]) -> None:
        """Write the pending batch, and bring the keys with leases up to date in one scan of the `k` rows.

        It deletes the keys whose leases a range tombstone has ended, and adds the keys of the `granted` leases to the
        lease index.
        """
        self.write()
        if not granted and not self._ending:
            return
        for row, kv in self._engine.rows(row_keys.LATEST, row_keys.LATEST_END, brief=True):
            id = protobuf.lease_of(kv)
            if id in self._ending and is_ended(self._ending, kv):
                self._batch.delete(row)
            elif id in granted:
                self._batch.put(key_of_lease(id, row[1:]), b"")
            if self.full:
                self.write()
        self.write()
        self._ending.clear()
