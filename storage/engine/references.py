"""Stores a large value once: its `k` row holds the key of its `r` row, a *reference*, instead of a second copy.

    written    k key -> KeyValue                  r position -> head, KeyValue
    stored     k key -> r position, description   r position -> head, KeyValue

A `k` row has a key's latest KeyValue, and an `r` row has one change (storage.row_keys). The *description* gives the
key's metadata without a read of its value. Store format 5 has none. With the key, it makes a *brief*: a KeyValue
without its value (storage.key_values).

The engine on disk resolves a reference on every read that does not ask for briefs. So the keyspace, the hashes and the
backups see the same rows either way, and members need not agree on which rows are references. A KeyValue never begins
with the byte `r`.

A reference never dangles. It is written in the same batch as its target or after it, and only if the target ends with
exactly the bytes that it replaces. An `r` row never changes, and a compaction deletes it only after the `k` row has
been replaced or deleted (Keyspace.sweep keeps that order). A crash leaves a prefix of the batches, so the order holds
then too. A scan resolves references in a snapshot that is as old as its cursor. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from storage import key_values, protobuf, row_keys
from storage.engine.base import Batch
from storage.engine.rocks_errors import StoreDamaged

SIZE: Final = 13
"""The length of a reference without its description."""
STEP_ROWS = 2000
"""The most rows that one step of `convert` reads."""
STEP_BYTES = 1 << 20
"""The bytes of rows after which a step of `convert` ends."""
CONVERTED: Final = b""
"""The value of the conversion's cursor once all rows are converted."""

_LATEST: Final = ord("k")
_REVISION: Final = ord("r")

Lookup = Callable[[bytes], bytes | None]


def is_reference(stored: bytes) -> bool:
    """Whether the value of a `k` row is a reference."""
    return len(stored) >= SIZE and stored[0] == _REVISION


def target(get: Lookup, reference: bytes) -> bytes | None:
    """The KeyValue that a reference stands for. `get` looks up a row."""
    event = get(reference)
    return None if event is None else protobuf.event_kv(event)


def resolved(row: bytes | None, stored: bytes, targets: Lookup) -> bytes:
    """The value `stored` of the row with key `row`, or the KeyValue that it stands for if it is a reference. Raises
    StoreDamaged if `targets` does not find that KeyValue."""
    if not is_reference(stored) or not row or row[0] != _LATEST:
        return stored
    return required(stored[:SIZE], targets)


def required(reference: bytes, targets: Lookup) -> bytes:
    """The KeyValue with this `r` key. Raises StoreDamaged if there is none."""
    kv = targets(reference)
    if kv is None:
        main, sub = row_keys.revision_position(reference)
        raise StoreDamaged(f"the value of a key is missing: revision {main}, sub-revision {sub}")
    return kv


def briefly(row: bytes, stored: bytes, targets: Lookup) -> bytes:
    """The value `stored` of a `k` row, with a reference replaced by a brief. A reference without a description is
    replaced by the whole KeyValue."""
    if not is_reference(stored):
        return stored
    return key_values.brief(row[1:], stored[SIZE:]) if len(stored) > SIZE else required(stored, targets)


def resolve_all(rows: Sequence[bytes], values: list[bytes | None], targets: Lookup, brief: bool) -> None:
    """Replace each reference in `values`, in place, by its KeyValue. With `brief`, a reference that has a description
    is replaced by a brief instead. `rows` are the keys of the values."""
    for at, stored in enumerate(values):
        if stored is not None and is_reference(stored):
            values[at] = briefly(rows[at], stored, targets) if brief else resolved(rows[at], stored, targets)


def _reference(row: bytes, kv: bytes, described: bool) -> bytes:
    return row + key_values.description(kv, row) if described else row


def shared(batch: Batch, described: bool) -> Batch:
    """A batch in which each `k` row that repeats a large `r` row of the same batch is replaced by a reference to it.
    `batch` is not modified."""
    rows = batch.rows
    large = row_keys.LARGE_BYTES
    reference_rows: dict[bytes, bytes | None] = {}
    for row, event in rows.items():
        if event is not None and len(event) >= large and len(row) == SIZE and row[0] == _REVISION:
            latest = row_keys.LATEST + protobuf.event_key(event)
            kv = rows.get(latest)
            if kv is not None and kv == protobuf.event_kv(event):
                reference_rows[latest] = _reference(row, kv, described)
    if not reference_rows:
        return batch
    result = Batch()
    result.ranges = batch.ranges
    result.rows = rows | reference_rows
    return result


def cursor_row(described: bool) -> bytes:
    """The key of the row that records how far `convert` has come. `described` says whether the store's references have
    descriptions; the two conversions each have their own row."""
    return row_keys.DESCRIBING if described else row_keys.SHARING


def convert(
    stored: Iterator[tuple[bytes, bytes]],
    first: Callable[[bytes, bytes], tuple[bytes, bytes] | None],
    get: Lookup,
    described: bool,
) -> Batch:
    """Build the batch for one step of converting the rows of an earlier format: a large `k` row becomes a reference,
    and with `described`, each reference gets a description. The batch includes the new cursor, and changes no visible
    row.

    `stored` yields the unresolved `k` rows from the last step's cursor on. `first` returns the first row of a range,
    and `get` looks up a row.
    """
    batch = Batch()
    size = 0
    for count, (row, kv) in enumerate(stored):
        if count >= STEP_ROWS or size >= STEP_BYTES:
            batch.put(cursor_row(described), row)
            return batch
        size += len(row) + len(kv)
        if is_reference(kv):
            if described and len(kv) == SIZE:
                whole = required(kv, partial(target, get))
                size += len(whole)
                batch.put(row, _reference(kv, whole, described))
        elif len(kv) > SIZE and len(protobuf.put_event(kv)) >= row_keys.LARGE_BYTES:
            # A large value that is stored twice. Refer to the key's newest change, if that has exactly the same bytes.
            key = row[1:]
            newest = first(row_keys.history_start(key), row_keys.history_end(key))
            if newest is not None:
                reference = row_keys.revision_key_of(newest[0])
                if get(reference) == protobuf.put_event(kv):
                    batch.put(row, _reference(reference, kv, described))
    batch.put(cursor_row(described), CONVERTED)
    return batch
