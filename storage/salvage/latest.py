"""Copies the latest state of a damaged store into a new one, and records what is missing.

    k rows ──a hole──▶ the h, s and r rows of its keys ──a hole there too──▶ lookups of the keys that intact tables name
       └──────────────────────┴──an unreadable r row──▶ valueless                  └── all others ──▶ unknown

The `k` rows and the history each determine the latest state, so one damaged block of either loses no key. An older
value never takes the place of a lost one. The history itself is not copied, since a read of it could not tell a lost
change from none. A valueless key gets a value of zeros and its original size, so that replayed requests find it.

The store keeps each key's latest state in a `k` row. Its history has each change in an `r` row, an index of them by key
in `h` rows, and range tombstones in `s` rows (storage/row_keys.py). A *hole* is an unreadable range of rows. A
*valueless* key exists but its value is lost, and of an *unknown* key not even its existence is known.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress

from kvorum import etcd_pb2 as pb
from storage import row_keys, store_state
from storage.engine import references
from storage.engine.base import Batch, Engine
from storage.engine.rocks_damaged import DamagedStore, Hole
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.range_tombstones import RangeTombstone, tombstone_of
from storage.salvage.losses import AUTH, LEASES, METADATA, SESSIONS, Losses, Range, keys_of_rows, only, rows_of_keys
from storage.snapshot.change_rows import ChangeRows
from storage.state import leases

AUTH_ENABLED = row_keys.AUTH[b"auth"][0] + b"authEnabled"
AUTH_REVISION = row_keys.AUTH[b"auth"][0] + b"authRevision"
_NOT_COPIED = (row_keys.STATE, row_keys.SWEEP, b"mjournal")


def state_of(source: DamagedStore) -> store_state.State | None:
    """The applied index, revision and other metadata of a damaged store; None if they are unreadable.

    Raises UnknownFormat.
    """
    try:
        stored = source.get(row_keys.STATE)
    except StoreDamaged:
        return None
    return store_state.State() if stored is None else store_state.unpack_state(stored)


def copy(source: DamagedStore, target: Engine, losses: Losses) -> None:
    """Copy the latest state of `source` into the empty engine `target`, and record in `losses` what is missing. If the
    source's state row is unreadable, the target counts as having applied no entry."""
    # Copy each kind of state other than keys. An unreadable part is a loss, unless the kind was never used. The last
    # item of each tuple is a row whose absence proves that, if there is such a row.
    for name, start, end, usage_row in (
        (AUTH, b"a", b"b", AUTH_REVISION),
        (LEASES, leases.RECORDS, leases.RECORDS_END, None),
        (METADATA, b"m", b"n", None),
        (SESSIONS, row_keys.SESSIONS, row_keys.SESSIONS_END, row_keys.SESSIONS),
    ):
        if not _copy_rows(source, target, start, end) and not (usage_row and _is_absent(source, usage_row)):
            losses.tables.add(name)
    batch = Batch()
    state = state_of(source)
    if SESSIONS in losses.tables:
        batch.delete_range(row_keys.SESSIONS, row_keys.SESSIONS_END)
    if AUTH in losses.tables:
        # If the source's own setting is unreadable, auth is switched on to be safe.
        batch.put(AUTH_ENABLED, b"\1")
        with suppress(StoreDamaged):
            batch.put(AUTH_ENABLED, source.get(AUTH_ENABLED) or b"\0")
    keys = _Keys(source, target, losses)
    keys.copy()
    if state is None:
        losses.tables.add(METADATA)
        state = store_state.State(revision=keys.revision)
    state.size = keys.rows.size
    state.format = keys.rows.format
    batch.put(row_keys.STATE, store_state.pack_state(state))
    target.write(batch)


def _copy_rows(source: DamagedStore, target: Engine, start: bytes, end: bytes) -> bool:
    """Copy the readable rows of [start, end), except those in _NOT_COPIED. Returns whether all rows were readable."""
    batch = Batch()
    is_complete = True
    for row in source.scan(start, end):
        if isinstance(row, Hole):
            is_complete = False
        elif row[0] not in _NOT_COPIED:
            batch.put(*row)
    target.write(batch)
    return is_complete


def _is_absent(source: DamagedStore, row: bytes) -> bool:
    try:
        return source.get(row) is None
    except StoreDamaged:
        return False


class _Keys:
    """Copies the latest version of each key from a damaged store.

    It reads the `k` rows. Where those are unreadable it uses the history, and where that fails too, it looks up single
    keys.
    """

    def __init__(self, source: DamagedStore, target: Engine, losses: Losses) -> None:
        self._source = source
        self._losses = losses
        self._granted = leases.Leases(target).granted
        self.rows = ChangeRows(target, 1 << 63)  # each key is copied once, so no change replaces another
        self.revision = 1
        self._tombstones: list[RangeTombstone] = []
        self._has_all_tombstones = True
        for row in source.scan(b"s", b"t"):
            if isinstance(row, Hole):
                self._has_all_tombstones = False
            else:
                self._tombstones.append(tombstone_of(row[1][1:], row_keys.revision_position(row[0])[1]))
        # The revision at which a range tombstone has deleted a lease's keys, by lease.
        self._ending = {tombstone.lease: tombstone.main for tombstone in self._tombstones if tombstone.lease}

    def copy(self) -> None:
        """Copy all keys, with each fallback for the ranges that the previous source could not supply. Then build the
        index of the leases' keys."""
        gaps: list[Range] = []
        for row in self._source.scan(row_keys.LATEST, row_keys.LATEST_END):
            if isinstance(row, Hole):
                gaps += self._from_history(keys_of_rows(*row))
            else:
                self._from_latest(row[0][1:], row[1])
        if gaps:
            self._from_lookups(gaps)
        self.rows.attach_keys(self._granted)

    def _from_latest(self, key: bytes, stored: bytes) -> None:
        """Copy a key from `stored`, the value of its `k` row: its KeyValue, or a reference to the `r` row that has it.

        If that `r` row is unreadable, the key becomes valueless, or unknown if its `h` row is unreadable too.
        """
        if not references.is_reference(stored):
            self._add(stored)
        elif (kv := self._value(stored[: references.SIZE])) is not None:
            self._add(kv)
        else:
            change = row_keys.history_key(key, *row_keys.revision_position(stored))
            head = None
            with suppress(StoreDamaged):
                head = self._source.get(change)
            if head:
                self._add_valueless(change, head)
            else:
                self._losses.unknown.add(only(key))

    def _value(self, reference: bytes) -> bytes | None:
        try:
            return references.target(self._source.get, reference)
        except StoreDamaged:
            return None

    def _from_history(self, keys: Range) -> Iterator[Range]:
        """Copy the keys in a range from their newest changes in the history. Yields the parts where that fails."""
        start, end = keys
        # The history gives a key's latest state only if no range tombstone and no newest change is missing.
        if not self._has_all_tombstones or not self._is_swept_in_order():
            yield keys
            return
        upper = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        after_hole = False
        for row in self._source.scan(row_keys.history_start(start), upper):
            if isinstance(row, Hole):
                after_hole = True
                continue
            change, head = row
            key = row_keys.history_user_key(change)
            # `start` moves past each key at its first row, the newest, so the key's older rows are ignored.
            if key >= start and after_hole:  # the hole can have newer changes of this key too
                yield start, key + b"\0"
            elif key >= start and head and not any(tombstone.ended(change, head) for tombstone in self._tombstones):
                kv = self._value(row_keys.revision_key_of(change))
                if kv is None:
                    self._add_valueless(change, head)
                else:
                    self._add(kv)
            start = key + b"\0"
            after_hole = False
        if after_hole:
            yield start, end

    def _is_swept_in_order(self) -> bool:
        """Whether the newest change that the history has of each key is really its latest.

        An unfinished compaction of an earlier release can have deleted a key's newest change before its older ones
        (storage.mvcc.compaction.uncovered).
        """
        try:
            stored = self._source.get(row_keys.SWEEP)
            sweep = store_state.Sweep() if stored is None else store_state.unpack_sweep(stored)
            return sweep.done == sweep.target or self._source.get(row_keys.SWEEP_IN_ORDER) == stored
        except StoreDamaged:
            return False

    def _from_lookups(self, gaps: list[Range]) -> None:
        """Mark the key ranges `gaps` as unknown, and then recover single keys in them.

        The store's intact table files supply the names of keys, and each is looked up in the whole store.
        """
        with closing(self._source.without_damaged_tables()) as names:
            for gap in gaps:
                self._losses.unknown.add(gap)
                for row in names.scan(*rows_of_keys(gap)):
                    if not isinstance(row, Hole):
                        self._from_lookup(row[0][1:])

    def _from_lookup(self, key: bytes) -> None:
        try:
            stored = self._source.get(row_keys.LATEST + key)
        except StoreDamaged:
            return  # the key stays unknown
        self._losses.unknown.discard(only(key))
        if stored is not None:
            self._from_latest(key, stored)

    def _add_valueless(self, change: bytes, head: bytes) -> None:
        """Add a key whose value is unreadable, from the key `change` and the value `head` of its `h` row.

        Zeros of about the original size stand in for the value.
        """
        key = row_keys.history_user_key(change)
        main = row_keys.history_position(change)[0]
        lease = row_keys.lease_in_history(head)
        kv = pb.KeyValue(key=key, create_revision=main, mod_revision=main, version=1, lease=lease)
        kv.value = bytes(max(0, row_keys.size_in_history(head) - row_keys.CHANGE_BYTES - kv.ByteSize()))
        if self._add(kv.SerializeToString()):
            self._losses.valueless.add(key)
            self._losses.inexact.add(only(key))

    def _add(self, stored: bytes) -> bool:
        """Copy a KeyValue, unless its lease has ended or may have. Returns whether it was copied."""
        kv = pb.KeyValue.FromString(stored)
        self.revision = max(self.revision, kv.mod_revision)
        if kv.mod_revision < self._ending.get(kv.lease, 0):
            return False
        if kv.lease and (
            not self._has_all_tombstones or (LEASES in self._losses.tables and kv.lease not in self._granted)
        ):
            self._losses.unknown.add(only(kv.key))
            return False
        # A `k` row lacks the sub-revision. Any unique number will do, so the count of copied rows is used.
        self.rows.put(kv.mod_revision, self.rows.count, kv.key, stored, kv.lease, kv.version)
        if self.rows.full:
            self.rows.write()
        return True
