"""Reads and checks a directory of log segments as it is on disk, for the WAL and for `kvorum wal verify` and `dump`.

    0000000000000007.wal  0000000000000008.wal  0000000000000009.wal   00000000000000a1.spare   spare.tmp
      |  header: how 6 ended   |  header: how 7 ended   |                  |                       |
      |  records ...           |  records ...           |  records, end    ready for later         being prepared
      +------------------------+------------------------+-- oldest: 7

Every segment but the last must end at the offset, and with the checksum chain, that its successor's header records. The
oldest must be the one that the last segment records as the oldest needed. So a missing, truncated, swapped or copied
segment, or one of another member, is detected and reported as `Damaged`. Nothing is repaired, since a crash cannot
damage synced data. A crash can only leave a torn tail in the last segment. `wal_scan_segment` in wal_read.c
distinguishes the two, and the writer cuts the tail.

This module cannot detect that the newest segments are missing, or that the whole directory is an old copy. The raft
process compares the log with the store for that. This module only reads; `locked` takes the lock only to test it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import struct
from array import array
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from kvorum._shared.filesystem import is_dir
from native._wal import ffi, lib

ADVICE = (
    "Nothing was changed. Do not delete segments to make it start: what this member has promised would be lost. "
    "Keep a copy of the directory, look at it with `kvorum wal verify`, put back the undamaged file if the disk or a "
    "copy of this very state has it, or remove the member from the cluster and add it again with an empty directory."
)
_SEGMENT = re.compile(r"([0-9a-f]{16})\.wal")
_SPARE = re.compile(r"([0-9a-f]{16})\.spare")
_VERSION = struct.Struct("<I")
"""The encoding of the format version in a segment's header."""
_VERSION_AT = 8
"""The offset of the format version in a segment's header. It is the same in every format."""
_ENTRY_HEADER = "<QQ4xI"  # term, index, length (skipped), kind
TYPES = {
    lib.WAL_ENTRY: "entry",
    lib.WAL_HARD_STATE: "hard state",
    lib.WAL_SNAPSHOT: "snapshot",
    lib.WAL_CUT: "cut",
    lib.WAL_MARK: "mark",
    lib.WAL_RELEASE: "release",
}


class Damaged(Exception):
    """The bytes on disk differ from those that were written. The message names file and offset, and what to do."""

    def __init__(self, path: Path, offset: int, what: str, advice: str = ADVICE) -> None:
        super().__init__(f"{path}, offset {offset}: {what}. {advice}")
        self.path = path
        self.offset = offset
        self.what = what


class OtherFormat(Damaged):
    """The segment has an intact header of another format, `found`."""

    def __init__(self, path: Path, found: int) -> None:
        what = f"it has format {found}, and this version of kvorum reads format {lib.WAL_VERSION}: it was written by "
        if found > lib.WAL_VERSION:
            what += "a newer version of kvorum, which is the one to start"
        else:
            what += "an older version of kvorum. `kvorum node` migrates a release's data at its start"
        super().__init__(path, 0, what, "Nothing was changed.")
        self.found = found


class Header(NamedTuple):
    """A segment's header; the fields are described in docs/internals/formats.md."""

    cluster_id: int
    member_id: int
    log_id: int
    sequence: int
    oldest: int
    prev: tuple[int, int]  # (index, term)
    hard: tuple[int, int, int]  # (term, vote, commit)
    capacity: int
    prev_end: int
    prev_chain: int


class Run(NamedTuple):
    """Consecutive log entries of one term, with their offsets in the segment.

    They replace all entries from index `first` on that were written earlier. `prev_term` is the term of the entry
    before `first`. A run without offsets only truncates the log. If `after_snapshot`, a snapshot has replaced the
    entries before `first`.
    """

    first: int
    prev_term: int
    term: int
    offsets: array[int]
    after_snapshot: bool


class Segment(NamedTuple):
    """A valid segment: its header, its entries as `runs`, its number of `records`, and the log's state after them.

    end: the offset at which the valid records end.
    hard: the hard state, as (term, vote, commit).
    oldest: the sequence number of the oldest segment that the log still needs.
    base: the offset up to which the file had been synced when its newest record was written.
    unconfirmed: the bytes from `base` to `end`, as they were checked. Empty if the next segment confirms them.
    chain: the checksum over the checksums of all records.
    dirty: the offset at which the records of a torn write after `end` end; 0 if there are none.
    """

    path: Path
    header: Header
    runs: list[Run]
    records: int
    end: int
    last: tuple[int, int]  # (index, term) of the last entry
    hard: tuple[int, int, int]
    oldest: int
    base: int
    unconfirmed: bytes
    chain: int
    dirty: int


class Listing(NamedTuple):
    """The files in a WAL directory: the sequence numbers of the segments and the numbers of the spares, ascending.

    A spare is a preallocated file that will become a segment.
    """

    segments: list[int]
    spares: list[int]


class Finding(NamedTuple):
    """One line of `verify`. `ok` is false for damage."""

    file: str
    offset: int
    ok: bool
    text: str


class Dumped(NamedTuple):
    """One line of `dump`: a record, or a segment's header (type "header"). `data` is an entry's data."""

    file: str
    offset: int
    size: int
    type: str
    fields: dict[str, int]
    data: bytes


def segment_name(sequence: int) -> str:
    return f"{sequence:016x}.wal"


def spare_name(number: int) -> str:
    return f"{number:016x}.spare"


def listing(directory: Path) -> Listing:
    segments = []
    spares = []
    for name in os.listdir(directory):
        if found := _SEGMENT.fullmatch(name):
            segments.append(int(found[1], 16))
        elif found := _SPARE.fullmatch(name):
            spares.append(int(found[1], 16))
    return Listing(sorted(segments), sorted(spares))


def locked(directory: Path) -> bool:
    """Whether a running process has locked the log."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno != errno.EWOULDBLOCK:
            raise
        return True
    finally:
        os.close(fd)
    return False


def other_format(directory: Path) -> int | None:
    """The format version of the WAL in `directory`, if it is not the one that this release writes; else None.

    The newest segment with an intact header decides. Raises OSError.
    """
    for sequence in reversed(listing(directory).segments if is_dir(directory) else []):
        header = _Reader().header(directory / segment_name(sequence), sequence, None)
        if isinstance(header, Header | OtherFormat):
            return header.found if isinstance(header, OtherFormat) else None
    return None


def walk(directory: Path, ids: tuple[int, int] | None = None) -> Iterator[Segment | Damaged]:
    """The needed segments, oldest first, each checked by itself and against its neighbours.

    Args:
      ids: the cluster id and member id that all of them must have; None: any.
    Yields Damaged in place of a damaged segment, and continues with the next. Raises OSError.
    """
    reader = _Reader()
    present = listing(directory).segments
    if not present:
        return
    headers = {sequence: reader.header(directory / segment_name(sequence), sequence, ids) for sequence in present}
    newest = present[-1]
    # The newest segment records the oldest one that is needed. If it is damaged, check all that are present.
    last = reader.scan(directory, headers[newest], 0)
    oldest = last.oldest if isinstance(last, Segment) else present[0]
    before: Segment | None = None
    for sequence in range(oldest, newest + 1):
        path = directory / segment_name(sequence)
        header = headers.get(sequence)
        if header is None:
            yield Damaged(path, 0, f"the file is missing, while segments from {oldest:#x} to {newest:#x} are needed")
            before = None
            continue
        segment = last
        if sequence != newest:
            # The next segment's header records where this one must end.
            after = headers.get(sequence + 1)
            segment = reader.scan(directory, header, after.prev_end if isinstance(after, Header) else 0)
        if isinstance(segment, Segment) and before is not None:
            segment = _follows(segment, before)
        yield segment
        before = segment if isinstance(segment, Segment) else None


def _follows(segment: Segment, before: Segment) -> Segment | Damaged:
    """Return `segment` if its header matches the end of the segment `before`, and otherwise Damaged."""
    header = segment.header
    if header.log_id != before.header.log_id:
        return Damaged(segment.path, 0, f"it is of another log than {before.path.name}")
    recorded = (header.prev_end, header.prev_chain, header.prev, header.hard)
    if recorded != (before.end, before.chain, before.last, before.hard):
        return Damaged(segment.path, 0, f"it does not continue {before.path.name}: one of the two was replaced")
    return segment


class _Reader:
    """Reads whole segments into one buffer, since all have the same size."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def read(self, path: Path, size: int) -> int:
        """Fill the buffer with the first `size` bytes of a file. Returns how many there are."""
        if len(self._buffer) < size:
            self._buffer = bytearray(size)
        with open(path, "rb", buffering=0) as file, memoryview(self._buffer) as view:
            have = 0
            while have < size:
                got = file.readinto(view[have:size])
                if not got:
                    break
                have += got
            return have

    def header(self, path: Path, sequence: int, ids: tuple[int, int] | None) -> Header | Damaged:
        have = self.read(path, lib.WAL_HEADER_BYTES)
        raw = ffi.new("struct wal_header *")
        verdict = lib.wal_header_read(ffi.from_buffer(self._buffer), have, raw)
        if verdict == lib.WAL_HEADER_VERSION:
            return OtherFormat(path, _VERSION.unpack_from(self._buffer, _VERSION_AT)[0])
        if verdict != lib.WAL_HEADER_OK:
            why = {lib.WAL_HEADER_SHORT: "is cut off", lib.WAL_HEADER_FOREIGN: "is not of a segment"}
            return Damaged(path, 0, f"the header {why.get(verdict, 'is damaged')}")
        if raw.sequence != sequence:
            return Damaged(path, 0, f"it holds segment {raw.sequence:#x}, so it was renamed or copied")
        if ids is not None and ids != (raw.cluster_id, raw.member_id):
            owner = f"cluster {raw.cluster_id:#x}, member {raw.member_id:#x}"
            return Damaged(path, 0, f"it is of {owner}, not of cluster {ids[0]:#x}, member {ids[1]:#x}")
        return _header(raw)

    def scan(self, directory: Path, header: Header | Damaged, limit: int) -> Segment | Damaged:
        """Read a segment. `limit` is where it must end, 0 if that is unknown."""
        if isinstance(header, Damaged):
            return header
        path = directory / segment_name(header.sequence)
        have = self.read(path, limit or header.capacity)
        raw = ffi.new("struct wal_header *")
        scan = ffi.new("struct wal_scan *")
        bytes_ = ffi.from_buffer(self._buffer)
        if lib.wal_header_read(bytes_, have, raw) != lib.WAL_HEADER_OK:
            return Damaged(path, 0, "the header changed while it was being read")
        try:
            verdict = lib.wal_scan_segment(bytes_, have, raw, limit, scan)
            if verdict < 0:
                raise MemoryError
            if verdict in (lib.WAL_CLEAN, lib.WAL_TORN):
                unconfirmed = b"" if limit else ffi.buffer(bytes_)[scan.base : scan.end]
                return _segment(path, header, scan, unconfirmed)
            return Damaged(path, scan.end, _describe(verdict, scan, limit))
        finally:
            lib.wal_scan_free(scan)


def _describe(verdict: int, scan: Any, limit: int) -> str:
    if verdict == lib.WAL_NEWER:
        return "the record is of a type that only a newer version of kvorum knows, which is the one to start"
    if verdict == lib.WAL_DISORDER:
        return "the record is valid but does not fit the ones before it"
    if limit:
        return f"the record is unreadable, while the next segment says that records go on until offset {limit}"
    return f"the record is unreadable, while the one at offset {scan.witness} was written after it had been synced"


def _header(raw: Any) -> Header:
    return Header(
        raw.cluster_id,
        raw.member_id,
        raw.log_id,
        raw.sequence,
        raw.oldest,
        (raw.prev_index, raw.prev_term),
        _hard(raw.hard),
        raw.capacity,
        raw.prev_end,
        raw.prev_chain,
    )


def _hard(raw: Any) -> tuple[int, int, int]:
    return raw.term, raw.vote, raw.commit


def _segment(path: Path, header: Header, scan: Any, unconfirmed: bytes) -> Segment:
    offsets: array[int] = array("I")
    if scan.place_count:
        offsets.frombytes(ffi.buffer(scan.places, scan.place_count * offsets.itemsize))
    runs = []
    at = 0
    for i in range(scan.run_count):
        run = scan.runs[i]
        runs.append(Run(run.first, run.prev_term, run.term, offsets[at : at + run.count], bool(run.anew)))
        at += run.count
    return Segment(
        path,
        header,
        runs,
        scan.records,
        scan.end,
        (scan.last_index, scan.last_term),
        _hard(scan.hard),
        scan.oldest,
        scan.base,
        unconfirmed,
        scan.chain,
        scan.dirty,
    )


def verify(directory: Path) -> Iterator[Finding]:
    """Check a log offline, without changes: yield a finding for each segment and spare. Raises OSError.

    Further findings note a torn write, and a log that is in use.
    """
    if locked(directory):
        yield Finding(
            str(directory), 0, True, "in use: findings about the last segment may be due to a write in progress"
        )
    names = listing(directory)
    needed: list[int] = []
    for segment in walk(directory):
        if isinstance(segment, Damaged):
            needed.append(int(segment.path.stem, 16))
            yield Finding(str(segment.path), segment.offset, False, segment.what)
            continue
        needed.append(segment.header.sequence)
        entries = sum(len(run.offsets) for run in segment.runs)
        last_index, last_term = segment.last
        text = f"{segment.records} records, {entries} entries, last {last_index} of term {last_term}"
        yield Finding(str(segment.path), segment.end, True, text)
        if segment.dirty:
            text = f"a torn group of writes up to offset {segment.dirty}, never acknowledged: the next start cuts it"
            yield Finding(str(segment.path), segment.end, True, text)
    for sequence in names.segments:
        if needed and sequence < needed[0]:
            yield Finding(
                str(directory / segment_name(sequence)), 0, True, "no longer needed: the next start removes it"
            )
    for number in names.spares:
        yield Finding(str(directory / spare_name(number)), 0, True, "spare")


def dump(directory: Path) -> Iterator[Dumped]:
    """All readable records of all segments, in the order in which they were written. Raises OSError.

    Each segment is read up to its first unreadable record; `verify` reports the reason.
    """
    reader = _Reader()
    for sequence in listing(directory).segments:
        path = directory / segment_name(sequence)
        header = reader.header(path, sequence, None)
        if isinstance(header, Damaged):
            continue
        fields = {
            "cluster": header.cluster_id,
            "member": header.member_id,
            "log": header.log_id,
            "sequence": sequence,
            "oldest": header.oldest,
            **dict(zip(("prev index", "prev term"), header.prev, strict=True)),
            **dict(zip(("term", "vote", "commit"), header.hard, strict=True)),
            "capacity": header.capacity,
        }
        yield Dumped(str(path), 0, lib.WAL_HEADER_BYTES, "header", fields, b"")
        have = reader.read(path, header.capacity)
        yield from _dump_records(str(path), bytes(reader._buffer[:have]), header)


def _dump_records(file: str, content: bytes, header: Header) -> Iterator[Dumped]:
    record = ffi.new("struct wal_record *")
    whole = ffi.from_buffer(content)
    at = lib.WAL_HEADER_BYTES
    while at < len(content):
        verdict = lib.wal_record_read(whole + at, len(content) - at, header.log_id, header.sequence, at, record)
        if verdict != lib.WAL_RECORD_OK:
            return
        payload = content[at + lib.WAL_RECORD_BYTES : at + lib.WAL_RECORD_BYTES + record.length]
        fields, data = _fields(record.type, payload)
        yield Dumped(file, at, record.total, TYPES.get(record.type, f"type {record.type}"), fields, data)
        at += record.total


def _fields(type_: int, payload: bytes) -> tuple[dict[str, int], bytes]:
    names, data = {
        lib.WAL_ENTRY: (("term", "index", "kind"), payload[lib.WAL_ENTRY_BYTES :]),
        lib.WAL_HARD_STATE: (("term", "vote", "commit"), b""),
        lib.WAL_SNAPSHOT: (("index", "term"), b""),
        lib.WAL_CUT: (("index", "term"), b""),
        lib.WAL_RELEASE: (("oldest",), b""),
    }.get(type_, ((), payload))
    layout = _ENTRY_HEADER if type_ == lib.WAL_ENTRY else f"<{len(names)}Q"
    if len(payload) < struct.calcsize(layout):
        return {}, payload
    return dict(zip(names, struct.unpack_from(layout, payload), strict=True)), data
