"""Reads a WAL of format 1 (release 03e358d).

Headers, the framing of records and the checksums are those of format 2 (docs/internals/formats.md). There are two
differences:

    the head of an entry     u64 term | u64 index | u8 kind, where format 2 has a length and a kind of 32 bits each
    the effect of an entry   that release stores each deleted key as a change, however many there are

HashKV distinguishes a range tombstone from single deletions, and one member may have applied an entry before the
migration that another one applies after it. So every proposal gets the mark range_tombstones.ONE_BY_ONE. All members
add it in the same way, so entries with the same index and term stay equal.

The first pass checks all segments by the rules of docs/internals/formats.md and finds the *cuts*, the records that
truncate the log. The second one yields the entries that no later cut has removed. A torn tail is left out, as that
release would cut it. One segment is in memory at a time, and no file is changed.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from native._wal import ffi, lib
from native.segments import listing, segment_name
from storage import proposal_format
from storage.log.entry import Entry, EntryKind, HardState
from storage.migrations.detection import WAL_MAGIC
from storage.migrations.old_log import OldLog, OldLogDamaged
from storage.mvcc import range_tombstones

_HEADER_BYTES = 512
_RECORD_BYTES = 20
_TYPE_AT = 12
_ALIGNMENT = 8
_HEADER = struct.Struct("<8sII10QII")
_ENTRY = 1
_HARD_STATE = 2
_CUT = 5
_MARK = 6
_RELEASE = 7
_ENTRY_HEAD = struct.Struct("<QQB")
_ONE = struct.Struct("<Q")
_TWO = struct.Struct("<QQ")
_THREE = struct.Struct("<QQQ")
_ANY_TYPE = re.compile(rb"[\x01-\x07]")


class _Header(NamedTuple):
    path: Path
    capacity: int
    log_id: int
    sequence: int
    oldest: int
    prev: tuple[int, int]
    hard_state: HardState
    prev_end: int
    prev_chain: int


class _Record(NamedTuple):
    type: int
    end: int
    base: int
    check: int
    payload: bytes


class _Segment(NamedTuple):
    """The log's state after the records of a segment.

    `cuts` has one (index, term) for each truncation of the log, in the order of writing: the last entry that it kept.
    """

    header: _Header
    end: int
    chain: int
    last: tuple[int, int]
    hard_state: HardState
    oldest: int
    cuts: list[tuple[int, int]]


def read(directory: Path, ids: tuple[int, int]) -> OldLog:
    """Read the WAL in `directory`, which must belong to `ids`: (cluster id, member id). Raises OldLogDamaged or
    OSError, also while the entries are consumed."""
    sequence = listing(directory).segments[-1]
    newest = _scan(_header(directory, sequence, ids), is_newest=True)
    kept = [_scan(_header(directory, older, ids), is_newest=False) for older in range(newest.oldest, sequence)]
    kept.append(newest)
    # Each header records where the previous segment ends, and the log's state there. Both must match what was read.
    for before, header in zip(kept, (segment.header for segment in kept[1:]), strict=False):
        recorded = (header.log_id, header.prev_end, header.prev_chain, header.prev, header.hard_state)
        if recorded != (before.header.log_id, before.end, before.chain, before.last, before.hard_state):
            raise _damaged(before.header.path, before.end, f"the readable records end before {header.path.name} begins")
    cuts = [cut for segment in kept for cut in segment.cuts]
    prev = min([kept[0].header.prev, *cuts])  # a cut may reach below the oldest segment
    return OldLog(newest.hard_state, prev, newest.last[0], _entries(kept, cuts, newest.last[0]))


def _entries(kept: list[_Segment], cuts: list[tuple[int, int]], last_index: int) -> Iterator[Entry]:
    """Yield the entries of the segments that no later cut has removed, in the current encoding."""
    bounds = [last_index]  # from the end: the highest index that survives all cuts that are still to come
    for index, _ in reversed(cuts):
        bounds.append(min(bounds[-1], index))
    for segment in kept:
        end = _HEADER_BYTES
        for record in _Content(segment.header).records():
            end = record.end
            if record.type == _CUT:
                bounds.pop()
            elif record.type == _ENTRY:
                term, index, _ = _ENTRY_HEAD.unpack_from(record.payload)
                if index <= bounds[-1]:
                    yield Entry(term, index, EntryKind.NORMAL, _marked(record.payload[_ENTRY_HEAD.size :]))
        if end != segment.end:
            raise _damaged(segment.header.path, end, "the file changed while it was being read")


def _marked(data: bytes) -> bytes:
    """The data of an entry, with the mark inserted before its requests that makes deletions be stored key by key."""
    if len(data) < proposal_format.PROPOSAL_HEAD:  # a leader's first entry
        return data
    return b"".join(
        [data[: proposal_format.PROPOSAL_HEAD], range_tombstones.ONE_BY_ONE, data[proposal_format.PROPOSAL_HEAD :]]
    )


def _header(directory: Path, sequence: int, ids: tuple[int, int]) -> _Header:
    path = directory / segment_name(sequence)
    try:
        with open(path, "rb") as file:
            raw = file.read(_HEADER_BYTES)
    except FileNotFoundError:
        raise _damaged(path, 0, "the file is missing") from None
    if len(raw) < _HEADER_BYTES or lib.crc32c(0, raw, _HEADER_BYTES - 4) != int.from_bytes(raw[-4:], "little"):
        raise _damaged(path, 0, "the header is damaged")
    magic, version, capacity, cluster, member, log_id, own_sequence, oldest, *rest = _HEADER.unpack_from(raw)
    if (magic, version, own_sequence) != (WAL_MAGIC, 1, sequence):
        raise _damaged(path, 0, f"it is not segment {sequence:#x} of a WAL of format 1")
    if (cluster, member) != ids:
        owner = f"cluster {cluster:#x}, member {member:#x}"
        raise _damaged(path, 0, f"it is of {owner}, not of cluster {ids[0]:#x}, member {ids[1]:#x}")
    index, term, hard_term, vote, commit, end, chain = rest
    return _Header(
        path, capacity, log_id, own_sequence, oldest, (index, term), HardState(hard_term, vote, commit), end, chain
    )


def _scan(header: _Header, *, is_newest: bool) -> _Segment:
    """Check a segment's records, and return the log's state after them. Raises OldLogDamaged."""
    content = _Content(header)
    end = _HEADER_BYTES
    chain = 0
    last = header.prev
    hard_state = header.hard_state
    oldest = header.oldest
    cuts: list[tuple[int, int]] = []
    for record in content.records():
        payload = record.payload
        if record.type == _ENTRY and len(payload) >= _ENTRY_HEAD.size:
            term, index, kind = _ENTRY_HEAD.unpack_from(payload)
            fits = index == last[0] + 1 and term >= max(last[1], 1) and kind == EntryKind.NORMAL
            last = index, term
        elif record.type == _HARD_STATE and len(payload) == _THREE.size:
            fits = True
            hard_state = HardState(*_THREE.unpack(payload))
        elif record.type == _CUT and len(payload) == _TWO.size:
            index, term = _TWO.unpack(payload)
            fits = index <= last[0] and term <= last[1]
            last = (index, term)
            cuts.append(last)
        elif record.type == _RELEASE and len(payload) == _ONE.size:
            (needed,) = _ONE.unpack(payload)
            fits = oldest <= needed <= header.sequence
            oldest = needed
        else:
            fits = record.type == _MARK and not payload
        if not fits:
            raise _damaged(header.path, end, "the record is valid but does not fit the ones before it")
        end = record.end
        chain = lib.crc32c(chain, record.check.to_bytes(4, "little"), 4)
    later = content.find_later_record(end) if is_newest else 0
    if later:
        what = f"the record is unreadable, while the one at offset {later} was written after it had been synced"
        raise _damaged(header.path, end, what)
    return _Segment(header, end, chain, last, hard_state, oldest, cuts)


class _Content:
    """Holds the bytes of one segment, and reads its records."""

    def __init__(self, header: _Header) -> None:
        self._header = header
        with open(header.path, "rb") as file:
            self._bytes = file.read(header.capacity)
        self._pointer = ffi.from_buffer(self._bytes)
        self._record = ffi.new("struct wal_record *")

    def records(self) -> Iterator[_Record]:
        """All records up to the first invalid one."""
        at = _HEADER_BYTES
        while (record := self._read(at)) is not None:
            yield record
            at = record.end

    def find_later_record(self, end: int) -> int:
        """The offset of a valid record that was written after the bytes at `end` had been synced; 0 if there is none.

        Such a record proves that unreadable bytes at `end` are damage, and not a write that a crash has torn.
        """
        # Records are aligned, so try only the aligned offsets that have a valid type byte.
        for candidate in _ANY_TYPE.finditer(self._bytes[end + _TYPE_AT :: _ALIGNMENT]):
            at = end + _ALIGNMENT * candidate.start()
            record = self._read(at)
            # A record's `base` is the offset up to which its segment was synced when it was written.
            if record is not None and record.base > end:
                return at
        return 0

    def _read(self, at: int) -> _Record | None:
        header = self._header
        raw = self._record
        left = len(self._bytes) - at
        if left < _RECORD_BYTES:
            return None
        if lib.wal_record_read(self._pointer + at, left, header.log_id, header.sequence, at, raw) != lib.WAL_RECORD_OK:
            return None
        payload = self._bytes[at + _RECORD_BYTES : at + _RECORD_BYTES + raw.length]
        return _Record(raw.type, at + raw.total, raw.base, raw.check, payload)


def _damaged(path: Path, offset: int, what: str) -> OldLogDamaged:
    return OldLogDamaged(f"{path}, offset {offset}: {what}")
