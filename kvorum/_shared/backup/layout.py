"""The names and encodings of an archive's objects. docs/internals/formats.md describes them for other programs.

    archive.json                                      the format's version, and whether the archive is encrypted
    snapshots/HISTORY-START-RANDOM.db[.age]           a snapshot file
    snapshots/HISTORY-START-RANDOM.json               its manifest, written after it
    changes/HISTORY/END-AFTER-TIME-KIND-SIZE-SUM.seg  a segment: the changes between two positions
    heads/HISTORY.json                                how far the segments are known to reach; the only mutable object
    heads/HISTORY-END-TIME.json                       the same, where the storage refuses to replace objects
    hashes/HISTORY/REVISION-COMPACTED-HASH.json       a HashKV of the cluster

A *history* is the life of one cluster between two restores. A *chain* is one of its snapshots and the segments that
follow it without a gap. A ChangePosition (etcd.proto) is a cursor in the cluster's feed of changes.

Numbers in names have a fixed width where the order matters, so a listing has each history's segments by their end.
Every checksum covers the object's name, so an object that is stored under another's name counts as altered. Nothing
outside the encrypted bytes has a key, a value or a user's name. Pure.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from kvorum import etcd_pb2 as pb

FORMAT = 1
MARKER = "archive.json"
SNAPSHOTS = "snapshots/"
CHANGES = "changes/"
HEADS = "heads/"
HASHES = "hashes/"
DOCUMENT_BYTES_MAX = 1 << 16

_SUM_DIGITS = 32
_HISTORY = r"(\d{6})-([0-9a-f]{32})"
_POSITION = r"([0-9a-f]{16})\.([0-9a-f]{8})\.([0-9a-f]{16})"
_SNAPSHOT = re.compile(rf"{SNAPSHOTS}{_HISTORY}-{_POSITION}-[0-9a-f]{{16}}\.(?:json|db|db\.age)")
_SEGMENT = re.compile(rf"{CHANGES}{_HISTORY}/{_POSITION}-{_POSITION}-(\d+)-(first|next)-(\d+)-[0-9a-f]{{32}}\.seg")
_HEAD = re.compile(rf"{HEADS}{_HISTORY}(?:-{_POSITION}-\d{{15}})?\.json")
_HASH = re.compile(rf"{HASHES}{_HISTORY}/(\d{{19}})-(-?\d+)-(\d+)\.json")


class ArchiveError(Exception):
    """The archive cannot be used as asked. The text is for the user."""


class DamagedPiece(ArchiveError):
    """An object is missing, truncated or altered. `last_good` is the last point of its chain before it, if known."""

    def __init__(self, name: str, reason: str, last_good: Point | None = None) -> None:
        super().__init__(f"{name} {reason}")
        self.name = name
        self.reason = reason
        self.last_good = last_good


class History(NamedTuple):
    """The changes of one cluster between two restores. A higher generation is newer; its revisions can be lower."""

    generation: int
    id: int

    def __str__(self) -> str:
        return f"{self.generation:06d}-{self.id:032x}"


class Position(NamedTuple):
    """A place between two changes of a history, with the fields of ChangePosition. Later places compare greater."""

    revision: int
    sub_revision: int = 0
    entry: int = 0
    """A Raft log index. Changes without events, such as lease grants, do not advance the revision, so this index orders
    the position among those after `revision`: the ones with a log index up to `entry` precede it."""

    @classmethod
    def of(cls, position: pb.ChangePosition) -> Position:
        return cls(position.revision, position.sub_revision, position.index)

    def __str__(self) -> str:
        return f"{self.revision:016x}.{self.sub_revision:08x}.{self.entry:016x}"


class Point(NamedTuple):
    """A position, and a time (Unix seconds, by the cluster's clock) up to which there was no further change."""

    position: Position
    time: float

    @property
    def revision(self) -> int:
        """The last complete revision."""
        return self.position.revision


class Snapshot(NamedTuple):
    """The content of a manifest. `name`, `size` and `sha256` describe the snapshot file as it is stored."""

    name: str
    history: History
    point: Point
    cluster_id: int
    size: int
    sha256: str
    resume: bytes
    """A serialized ChangePosition, at or before `point`, from which the cluster can continue the chain."""
    witness: bytes
    """A serialized ChangePosition at or after `point`. The agent offers it to a cluster as a test: if the cluster
    rejects it as not from its own history, the cluster may lack changes that the snapshot has."""
    recipients: str
    """A fingerprint of the public keys to which the file is encrypted, or empty."""

    @property
    def encrypted(self) -> bool:
        return self.name.endswith(".age")

    @property
    def manifest(self) -> str:
        return manifest_name(self.name)


class Segment(NamedTuple):
    """A segment of changes, as its name describes it. It has all changes between `after` and `end`."""

    name: str
    history: History
    after: Position
    end: Point
    first: bool
    """Whether the writer began here without the earlier changes, so that a gap before this segment is not damage."""
    size: int
    stored: float | None = None
    """When the segment was written, by the storage's clock."""


class SegmentBody(NamedTuple):
    resume: bytes
    """The serialized ChangePosition of the segment's end."""
    encrypted: bool
    payload: bytes
    """A ChangeList, compressed with gzip and then possibly encrypted."""


class Head(NamedTuple):
    """A record of how far a history reaches.

    The segments up to `after` were stored, and nothing changed between there and `end`.
    """

    after: Position
    end: Point


class RecordedHash(NamedTuple):
    revision: int
    compact_revision: int
    hash: int


class Index(NamedTuple):
    """The snapshots and heads of an archive. Its segments are not listed."""

    snapshots: list[Snapshot]
    """The snapshots whose files exist and have the right size, oldest first."""
    heads: dict[History, Head]
    damage: list[DamagedPiece]
    generation: int
    """The newest generation that has had a snapshot, or 0."""
    stored: Mapping[str, float] = MappingProxyType({})
    """When each manifest and head was written, by the storage's clock, keyed by the object's name. A history's newest
    head is always under head_name(), even if it is stored as heads/HISTORY-END-TIME.json."""
    reach: Mapping[History, int] = MappingProxyType({})
    """The highest revision that each history's heads and manifests show. A damaged manifest counts with the revision in
    its name."""


def restored_id(history: History, snapshot_id: int) -> int:
    """The snapshot ID that a cluster reports after it was restored from `history`.

    The upper 32 bits are the first 32 of the history's ID, and the lower 32 are those of `snapshot_id`. The backup
    agent recognizes by the upper bits that the cluster came from this archive, and may continue it.
    """
    return history.id >> 96 << 32 | snapshot_id & 0xFFFFFFFF


def is_piece_name(name: str) -> bool:
    """Whether `name` is that of a snapshot, manifest, segment, head or hash, and so no other program's."""
    return any(pattern.fullmatch(name) for pattern in (_SNAPSHOT, _SEGMENT, _HEAD, _HASH))


# ---- archive.json


def encode_marker(encrypted: bool) -> bytes:
    return json.dumps({"format": FORMAT, "encrypted": encrypted}).encode() + b"\n"


def decode_marker(data: bytes) -> bool:
    """Whether the archive is encrypted. Raises DamagedPiece, or ArchiveError for a newer format."""
    fields = _fields(MARKER, data)
    version = fields.get("format")
    encrypted = fields.get("encrypted")
    if isinstance(version, int) and version > FORMAT:
        raise ArchiveError(f"the archive has format {version}, but this kvorum reads only format {FORMAT}: upgrade it")
    if version != FORMAT or not isinstance(encrypted, bool):
        raise DamagedPiece(MARKER, "is altered: it lacks a field")
    return encrypted


# ---- snapshots


def snapshot_name(history: History, start: Position, random: int, encrypted: bool) -> str:
    """The object name for a snapshot file. `start` is at or before the snapshot's position, which is not known until
    the file has been written."""
    return f"{SNAPSHOTS}{history}-{start}-{random:016x}.db{'.age' if encrypted else ''}"


def manifest_name(snapshot: str) -> str:
    return snapshot.removesuffix(".age").removesuffix(".db") + ".json"


def parse_snapshot_name(name: str) -> tuple[History, Position] | None:
    """The history and the start of a snapshot file or a manifest. None for any other name."""
    found = _SNAPSHOT.fullmatch(name)
    return (_history(found), _position(found, 3)) if found else None


def encode_manifest(snapshot: Snapshot) -> bytes:
    fields = {
        "position": snapshot.point.position,
        "time_ms": _ms(snapshot.point.time),
        "cluster_id": f"{snapshot.cluster_id:x}",
        "size": snapshot.size,
        "sha256": snapshot.sha256,
        "encrypted": snapshot.encrypted,
        "recipients": snapshot.recipients,
        "resume": snapshot.resume.hex(),
        "witness": snapshot.witness.hex(),
    }
    return _seal(snapshot.manifest, fields)


def decode_manifest(name: str, history: History, data: bytes) -> Snapshot:
    fields = _unseal(name, data)
    return Snapshot(
        name.removesuffix(".json") + (".db.age" if fields["encrypted"] else ".db"),
        history,
        Point(Position(*fields["position"]), fields["time_ms"] / 1000),
        int(fields["cluster_id"], 16),
        fields["size"],
        fields["sha256"],
        bytes.fromhex(fields["resume"]),
        bytes.fromhex(fields["witness"]),
        fields["recipients"],
    )


# ---- segments


def segments_prefix(history: History) -> str:
    return f"{CHANGES}{history}/"


def encode_segment(history: History, after: Position, end: Point, first: bool, body: SegmentBody) -> tuple[str, bytes]:
    """The object name and the content of a segment. Equal names have equal content, so two writers cannot conflict."""
    data = json.dumps({"encrypted": body.encrypted, "resume": body.resume.hex()}).encode() + b"\n" + body.payload
    kind = "first" if first else "next"
    stem = f"{segments_prefix(history)}{end.position}-{after}-{_ms(end.time)}-{kind}-{len(data)}"
    return f"{stem}-{_checksum(stem, data)}.seg", data


def parse_segment_name(name: str, stored: float | None = None) -> Segment | None:
    found = _SEGMENT.fullmatch(name)
    if not found:
        return None
    end = Point(_position(found, 3), int(found[9]) / 1000)
    return Segment(name, _history(found), _position(found, 6), end, found[10] == "first", int(found[11]), stored)


def decode_segment(segment: Segment, data: bytes) -> SegmentBody:
    if len(data) != segment.size:
        raise wrong_size(segment.name, len(data), segment.size)
    stem, _, checksum = segment.name.removesuffix(".seg").rpartition("-")
    if _checksum(stem, data) != checksum:
        raise altered(segment.name)
    line, _, payload = data.partition(b"\n")
    fields = _fields(segment.name, line)
    return SegmentBody(bytes.fromhex(fields["resume"]), fields["encrypted"], payload)


# ---- heads


def head_name(history: History) -> str:
    return f"{HEADS}{history}.json"


def parse_head_name(name: str) -> History | None:
    found = _HEAD.fullmatch(name)
    return _history(found) if found else None


def encode_head(history: History, head: Head) -> bytes:
    return _seal_head(head_name(history), head)


def encode_dated_head(history: History, head: Head) -> tuple[str, bytes]:
    """The name and the content of a head that is stored as a new object, for a store that refuses to replace objects.
    Later heads have greater names."""
    name = f"{HEADS}{history}-{head.end.position}-{_ms(head.end.time):015d}.json"
    return name, _seal_head(name, head)


def _seal_head(name: str, head: Head) -> bytes:
    return _seal(name, {"after": head.after, "end": head.end.position, "time_ms": _ms(head.end.time)})


def decode_head(name: str, data: bytes) -> Head:
    fields = _unseal(name, data)
    return Head(Position(*fields["after"]), Point(Position(*fields["end"]), fields["time_ms"] / 1000))


# ---- hashes


def encode_hash(history: History, recorded: RecordedHash) -> tuple[str, bytes]:
    name = f"{HASHES}{history}/{recorded.revision:019d}-{recorded.compact_revision}-{recorded.hash}.json"
    return name, _seal(name, recorded._asdict())


def parse_hash_name(name: str) -> tuple[History, int] | None:
    """The history and the revision in the name of a recorded hash. None for any other name."""
    found = _HASH.fullmatch(name)
    return (_history(found), int(found[3])) if found else None


def decode_hash(name: str, data: bytes) -> RecordedHash:
    fields = _unseal(name, data)
    return RecordedHash(fields["revision"], fields["compact_revision"], fields["hash"])


# ---- common parts


def altered(name: str) -> DamagedPiece:
    return DamagedPiece(name, "is altered: its checksum is wrong")


def wrong_size(name: str, size: int, expected: int) -> DamagedPiece:
    kind = "truncated" if size < expected else "altered"
    return DamagedPiece(name, f"is {kind}: it has {size} bytes instead of {expected}")


def _seal(name: str, fields: dict[str, Any]) -> bytes:
    """Encode `fields` as JSON, with a checksum that also covers the object's name."""
    return json.dumps(fields | {"checksum": _checksum(name, _canonical(fields))}).encode() + b"\n"


def _unseal(name: str, data: bytes) -> dict[str, Any]:
    fields = _fields(name, data)
    if fields.pop("checksum", None) != _checksum(name, _canonical(fields)):
        raise altered(name)
    return fields


def _fields(name: str, data: bytes) -> dict[str, Any]:
    try:
        fields = json.loads(data)
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise DamagedPiece(name, "is truncated or altered: it is not a JSON object")
    return fields


def _canonical(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()


def _checksum(name: str, data: bytes) -> str:
    checksum = hashlib.sha256(name.encode() + b"\n")
    checksum.update(data)
    return checksum.hexdigest()[:_SUM_DIGITS]


def _history(found: re.Match[str]) -> History:
    return History(int(found[1]), int(found[2], 16))


def _position(found: re.Match[str], group: int) -> Position:
    return Position(int(found[group], 16), int(found[group + 1], 16), int(found[group + 2], 16))


def _ms(seconds: float) -> int:
    return round(seconds * 1000)
