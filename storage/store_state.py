"""The state machine's metadata rows: the applied state, the progress of the sweep, and each origin's last proposal.

The *sweep* deletes the rows of compacted revisions in the background. An *origin* is a member that proposes log
entries. storage.row_keys has the keys of these rows, and describes the tables `h` (each key's changes) and `c` (the
changes that made an older one obsolete). Pure.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final, NamedTuple

from storage import formats

FORMAT: Final = formats.STORE


@dataclass(init=False, slots=True, unsafe_hash=True)
class State:
    """The applied state. It is written with every batch, so it always matches the stored data.

    `compacted` is -1 until the first compaction, as in etcd. `size` is the sum over all stored changes of the
    KeyValue's size plus CHANGE_BYTES. As in etcd, a value therefore counts once for each revision that is still
    readable. `format` is one of formats.STORES, and never decreases.
    """

    applied: int
    term: int
    revision: int
    compacted: int
    size: int
    format: int

    def __init__(
        self,
        applied: int = 0,
        term: int = 0,
        revision: int = 1,
        compacted: int = -1,
        size: int = 0,
        format: int = FORMAT,
    ) -> None:
        self.applied = applied
        self.term = term
        self.revision = revision
        self.compacted = compacted
        self.size = size
        self.format = format


_STATE: Final = struct.Struct("<BQQQqQ")


class UnknownFormat(Exception):
    """Another version wrote the store, in a format that this one can't read. Nothing was changed."""


def pack_state(state: State) -> bytes:
    return _STATE.pack(state.format, state.applied, state.term, state.revision, state.compacted, state.size)


def unpack_state(data: bytes) -> State:
    stored_format = data[0] if data else 0
    if stored_format not in formats.STORES:
        raise UnknownFormat(formats.mismatch("the store", stored_format, max(formats.STORES)))
    if len(data) != _STATE.size:
        raise UnknownFormat("the store's state is damaged")
    _, applied, term, revision, compacted, size = _STATE.unpack(data)
    return State(applied, term, revision, compacted, size, stored_format)


class Sweep(NamedTuple):
    """The progress of the physical compaction: it is complete up to revision `done`, works towards revision `target`,
    and continues at the change with revision `main` and sub-revision `sub`.

    range_cursor: if set, (main, sub) is a range tombstone (one change that deletes many keys), and this is the next
      `h` key to visit in its range.
    older: set while one user key takes several steps: its changes from this `h` key on are already deleted. It only
      shortens a scan and is not stored.
    key_cursor: if set, the sweep is walking `h` in key order (storage.mvcc.dense_sweep), and continues at this key. It
      is not stored.
    visited: how many changes of the next `c` row are done. It is not stored.
    """

    done: int = 0
    target: int = 0
    main: int = 0
    sub: int = 0
    range_cursor: bytes = b""
    older: bytes = b""
    key_cursor: bytes = b""
    visited: int = 0


_SWEEP = struct.Struct("<QQQI")


def pack_sweep(sweep: Sweep) -> bytes:
    return _SWEEP.pack(*sweep[:4]) + sweep.range_cursor


def unpack_sweep(data: bytes) -> Sweep:
    done, target, main, sub = _SWEEP.unpack_from(data)
    return Sweep(done, target, main, sub, data[_SWEEP.size :])


_ORIGIN: Final = struct.Struct("<QQ")


def pack_origin(epoch: int, number: int) -> bytes:
    return _ORIGIN.pack(epoch, number)


def unpack_origin(data: bytes) -> tuple[int, int]:
    epoch, number = _ORIGIN.unpack(data)
    return epoch, number
