"""The entries of the replicated log, their format, and the hard state of a member.

    head  | u64 term | u64 index | u32 length | u32 kind |               added by the leader
    data  | u64 origin | u64 epoch | u64 number | records ... |          `length` bytes, as the proposer made them

All numbers are little-endian. storage/proposal_format.py makes the data (`pack_proposal`); the first entry of a leader
has none. The WAL stores the head and the data of each entry (docs/internals/formats.md). A message has the heads of its
entries in one part and their data in another (`pack`). So the data of an entry that is sent alone, as most are, is
never copied to add or remove a head.

Pure. Used by the consensus core, the WAL and the messages.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

HEAD: Final = struct.Struct("<QQII")
_HEAD_BYTES: Final = HEAD.size
_pack_head: Final = HEAD.pack
_unpack_head: Final = HEAD.unpack_from


class EntryKind(IntEnum):
    """What the data of a log entry contains."""

    NORMAL = 0
    CONFIG = 1
    """An entry that sets the members of the cluster (storage/log/configuration.py)."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class Entry:
    """One entry of the log. `index` begins at 1 and has no gaps. `term` never decreases along the log.

    A new leader begins its term with an entry whose `data` is empty.
    """

    term: int
    index: int
    kind: int
    data: bytes

    def __init__(self, term: int, index: int, kind: int, data: bytes) -> None:
        self.term = term
        self.index = index
        self.kind = kind
        self.data = data


RESTORED = (1, 1)
"""The (index, term) of the entry that stands for a restored snapshot.

The log of a restored member begins after this entry and does not contain it. So a member that was not restored cannot
mistake that log for the whole history, and catch up from it without the snapshot's data.
"""


class HardState(NamedTuple):
    """What must be on disk before a member responds to its peers (Raft paper, figure 2: persistent state).

    `vote` 0: no vote. After a crash `commit` may be lower than what was committed, but never higher.
    """

    term: int = 0
    vote: int = 0
    commit: int = 0


class MalformedEntries(ValueError):
    """The entry headers do not match the data."""


def pack(entries: Sequence[Entry]) -> tuple[bytes, bytes]:
    """Encode entries for a message. Returns their concatenated heads, and their concatenated data."""
    heads = [_pack_head(entry.term, entry.index, len(entry.data), entry.kind) for entry in entries]
    return b"".join(heads), b"".join([entry.data for entry in entries])  # data of a single entry is not copied


def unpack(heads: bytes, at: int, data: bytes) -> list[Entry]:
    """Decode the entries that `pack` has encoded. Their heads begin at offset `at` of `heads`.

    Terms, indexes and kinds are not checked. Raises MalformedEntries if a head is incomplete, or if `data` doesn't have
    the length that the heads specify.
    """
    entries = []
    begin = 0
    size = len(data)
    if (len(heads) - at) % _HEAD_BYTES:
        raise MalformedEntries(f"{len(heads) - at} bytes are not a whole number of entry headers")
    while at < len(heads):
        term, index, length, kind = _unpack_head(heads, at)
        at += _HEAD_BYTES
        end = begin + length
        entries.append(Entry(term, index, kind, data if length == size else data[begin:end]))
        begin = end
    if begin != size:
        raise MalformedEntries(f"the entry headers specify {begin} bytes of data, but there are {size}")
    return entries
