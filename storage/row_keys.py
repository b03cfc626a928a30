"""The keys of the store's rows, and the values of its two index tables (`h` and `c`).

One ordered map holds everything. The first byte of a key selects the table:

    k | user key                          -> the latest KeyValue, encoded as in a response
    r | main u64 BE | sub u32 BE          -> Event{type, kv}: every change, in order
    h | escaped user key | ~main | ~sub   -> the event's head (tag and size of its KeyValue) and the lease, if any;
                                             empty for a deletion
    s | main u64 BE | sub u32 BE          -> a range tombstone; it has no `h` rows (storage.mvcc.range_tombstones)
    c | main u64 BE | sub u32 BE          -> changes up to this one that a compaction must visit (Visit)
    l | ...                               -> leases and their keys (storage.state.leases)
    a | s, r or u | key in etcd's bucket  -> users, roles and permissions in etcd's encoding (storage.state.auth)
    m | name                              -> the state machine's metadata (storage.store_state)
    t | ...                               -> client sessions and their results (storage.state.client_sessions)
    j | offset u64 BE                     -> the changes that are not events (storage.state.journal)
    w | level | number u64 BE             -> the time of some revisions (storage.state.times)
    i, n                                  -> padding, which separates large values from small rows (PADDING_KEYS)
    FF | name                             -> data that can differ between members and is not hashed (KEY_COUNTS)

(main, sub) is the *position* of a change: its revision and its sub-revision. `h` sorts by key, then newest first. The
state of a key at revision R is its first `h` row at or after (R, SUB_MAX), and the value is in the matching `r` row. In
a user key each 00 is escaped as 00 FF, and 00 00 terminates the key. This preserves the order and keeps each key's rows
contiguous: after a common prefix, 00 00 sorts before 00 FF and before every other continuation. `c` lists the changes
that deleted a key or replaced its value, so that a compaction can find them without reading values.

The *sweep* is the background work that deletes the rows of compacted revisions (storage.mvcc.compaction).

native/src/fast_path/row_encoder.c encodes the rows of a put. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from storage import tags
from storage.protobuf import DELETE_TYPE, field, varint

LATEST, LATEST_END = b"k", b"l"
REVISIONS, REVISIONS_END = b"r", b"s"
HISTORY, HISTORY_END = b"h", b"i"
SESSIONS: Final = b"t"
SESSIONS_END = b"u"
VISITS_END = b"d"
VISITS_MAX: Final = 250
"""The maximum number of changes in a `c` row. One row per change would cost as much as the `h` rows do."""

STATE: Final = b"mstate"
SWEEP = b"msweep"
SWEEP_IN_ORDER = b"\xffsweep"
"""The key of a copy of the SWEEP row, which holds the sweep's position. If the two rows are equal, the unfinished sweep
has deleted each key's changes oldest first, which earlier releases do not always do
(storage.mvcc.compaction.uncovered)."""
KEY_COUNTS = b"\xffcounts"
DELETED, DELETED_END = b"\xffdeleted/", b"\xffdeleted0"
"""The bounds of the rows that list the keys deleted by range tombstones (storage.mvcc.deleted_keys)."""
SHARING = b"\xffsharing"
"""The key of the row that records how far the large values in `k` rows have been replaced by references to their `r`
rows (storage.engine.references.convert). It is used in store format 5."""
DESCRIBING = b"\xffdescribing"
"""The key of the row that records how far the large values in `k` rows have been replaced by references that include
the key's metadata (storage.engine.references.convert). It is used from store format 6 on."""
ORIGIN: Final = b"morigin/"
ORIGIN_END = b"morigin0"
MEMBER, MEMBER_END = b"mmember/", b"mmember0"
AUTH = {b"auth": (b"as", b"at"), b"authRoles": (b"ar", b"as"), b"authUsers": (b"au", b"av")}
"""For each of etcd's auth buckets: the prefix of its rows in this store, and their exclusive upper bound."""

LARGE_BYTES = 1024
"""The size of an event from which its value is stored only in the `r` row, and the `k` row refers to it
(storage.engine.references). The first such event changes the store's format, so all members must use the same value."""

PADDED_ENTRY_BYTES: Final = 64 << 10
BLOCK_BYTES = 8 << 10
PADDING_KEYS = (b"i", b"n")
"""The keys of the padding rows, which keep large values out of the blocks of small rows.

RocksDB reads whole blocks, and ends a block after the row that reaches BLOCK_BYTES. In a file with few `h` rows,
they would share a block with the next value, which can be a megabyte, and every lookup would read it. So whenever a log
entry has at least PADDED_ENTRY_BYTES, a row that fills a block is written after `h`, and another after `m`.
"""
PADDING = bytes(BLOCK_BYTES)
"""The value of a padding row, which fills one block."""

CHANGE_BYTES: Final = 32
"""The approximate overhead of a change in etcd's database, besides its KeyValue. It must not exceed etcd's real
overhead, so that data that fits etcd's quota also fits here."""

SUB_MAX: Final = 0xFFFFFFFF
_MAIN_MAX: Final = 0xFFFFFFFFFFFFFFFF
_POSITION: Final = struct.Struct(">QI")
_INVERTED = struct.Struct(">qI")
"""The layout of the position in an `h` key, which is inverted so that newer changes sort first. The revision is packed
as the signed number ~main. That gives the same bytes as _MAIN_MAX - main, but avoids a large integer."""
_pack_revision: Final = struct.Struct(">cQI").pack
_ID: Final = struct.Struct(">Q")
_MAIN = struct.Struct(">Q")
_SUB = struct.Struct(">I")
_LEASE = struct.Struct("<q")
POSITION_SIZE: Final = _POSITION.size

pack_position = _POSITION.pack


def revision_key(main: int, sub: int) -> bytes:
    return _pack_revision(b"r", main, sub)


def revision_position(key: bytes) -> tuple[int, int]:
    """(main, sub) of an `r` key."""
    main, sub = _POSITION.unpack_from(key, 1)
    return main, sub


def escaped(key: bytes) -> bytes:
    return key.replace(b"\0", b"\0\xff") + b"\0\0"


def history_key(key: bytes, main: int, sub: int) -> bytes:
    return b"".join([b"h", key.replace(b"\0", b"\0\xff"), b"\0\0", _INVERTED.pack(~main, SUB_MAX - sub)])


def history_start(key: bytes) -> bytes:
    """A lower bound for the `h` rows of `key`, above the rows of all smaller keys."""
    return b"h" + escaped(key)


def history_end(key: bytes) -> bytes:
    """An upper bound for the `h` rows of `key`, below the rows of all greater keys."""
    return b"h" + key.replace(b"\0", b"\0\xff") + b"\0\x01"


def history_bound(main: int, sub: int = SUB_MAX) -> bytes:
    """The suffix of the `h` key of change (main, sub). The suffix of any `h` key compares >= this exactly when its
    change is that one or older."""
    return _POSITION.pack(_MAIN_MAX - main, SUB_MAX - sub)


def history_position(key: bytes) -> tuple[int, int]:
    """(main, sub) of an `h` key."""
    main, sub = _POSITION.unpack_from(key, len(key) - 12)
    return _MAIN_MAX - main, SUB_MAX - sub


def revision_key_of(change: bytes) -> bytes:
    """The `r` key of the change with this `h` key."""
    return b"r" + change[-POSITION_SIZE:].translate(_INVERT)


def history_user_key(key: bytes) -> bytes:
    """The user key of an `h` key."""
    return key[1:-14].replace(b"\0\xff", b"\0")


def history_head(head: bytes, lease: int) -> bytes:
    """The value of an `h` row: the event's head, followed by the lease if there is one."""
    return head + _LEASE.pack(lease) if lease else head


def lease_in_history(head: bytes) -> int:
    """The lease in an `h` row's value, 0 for none. A value longer than 8 bytes has one, because a KeyValue's size takes
    at most 5."""
    lease: int = _LEASE.unpack(head[-8:])[0] if len(head) > 8 else 0
    return lease


def size_in_history(head: bytes) -> int:
    """The bytes that a change adds to the store's logical size (store_state.State.size), computed from the value of its
    `h` row."""
    size = CHANGE_BYTES
    shift = 0
    for byte in head[1:]:
        size += (byte & 127) << shift
        shift += 7
        if byte < 128:
            break
    return size


def deletions(keys: Sequence[bytes], main: int, sub: int) -> list[tuple[bytes, bytes]]:
    """Return (`h` key, event) for each key that revision `main` deletes, starting at sub-revision `sub`."""
    inverted = b"\0\0" + _MAIN.pack(_MAIN_MAX - main)
    end = tags.KEY_VALUE_MOD_REVISION + varint(main)
    pairs = []
    for key in keys:
        history = b"h" + key.replace(b"\0", b"\0\xff") + inverted + _SUB.pack(SUB_MAX - sub)
        event = DELETE_TYPE + field(tags.EVENT_KV, field(tags.KEY_VALUE_KEY, key) + end)
        pairs.append((history, event))
        sub += 1
    return pairs


def older_end(entry: bytes) -> bytes:
    """An upper bound for all `h` rows of one user key, given any `h` key `entry` of that user key. It equals
    `history_end` of the user key."""
    return entry[:-13] + b"\x01"


def visits_key(main: int, sub: int) -> bytes:
    return b"c" + _POSITION.pack(main, sub)


Visit = tuple[bytes, int]
"""A change that deleted a key or replaced its value: its `h` key and its *age*, the number of revisions since the key's
previous change. The age is negative for a deletion, and 0 if it is unknown."""
AGE_MAX = 0x7FFFFFFF
"""The highest age that a Visit records. The sweep uses the age to look up the key's previous change. If the age was
capped, that lookup misses, and the sweep scans the key's `h` rows instead."""
_INT32S: Final = [struct.Struct(f"<{count}i").pack for count in range(VISITS_MAX + 2)]
_INVERT: Final = bytes(range(255, -1, -1))


def visits_row(visits: list[Visit]) -> tuple[bytes, bytes]:
    """The key and value of the `c` row that lists these changes, in their order. There must be at most VISITS_MAX."""
    count = len(visits)
    changes = [change for change, _ in visits]
    sizes = _INT32S[count + 1](count, *[len(change) for change in changes])
    ages = _INT32S[count](*[age for _, age in visits])
    return b"c" + changes[-1][-POSITION_SIZE:].translate(_INVERT), b"".join([sizes, *changes, ages])


def visits_in(row: bytes) -> list[Visit]:
    """Decode the value of a `c` row. Rows of older versions have no ages, which are then 0."""
    count = int.from_bytes(row[:4], "little")
    at = 4 * (count + 1)
    changes = []
    for size in struct.unpack_from(f"<{count}I", row, 4):
        changes.append(row[at : at + size])
        at += size
    ages = struct.unpack_from(f"<{count}i", row, at) if at < len(row) else (0,) * count
    return list(zip(changes, ages, strict=True))


def replaced(visit: Visit) -> bytes:
    """A guess of the `h` key of the change that `visit` replaced or deleted. The age gives its revision, and its
    sub-revision is assumed to be 0, so the row may not exist."""
    change, age = visit
    main, _ = history_position(change)
    return change[:-POSITION_SIZE] + history_bound(main - abs(age), 0)


def origin_key(member: int) -> bytes:
    return ORIGIN + _ID.pack(member)


def member_key(member: int) -> bytes:
    return MEMBER + _ID.pack(member)


def key_id(key: bytes) -> int:
    """The id at the end of an origin or member key."""
    return int.from_bytes(key[-8:], "big")


def exclusive_end(key: bytes, range_end: bytes) -> bytes | None:
    """Convert etcd's `range_end` to an exclusive end. Empty selects only `key`; a zero byte means unbounded (None)."""
    if not range_end:
        return key + b"\0"
    return None if range_end == b"\0" else range_end
