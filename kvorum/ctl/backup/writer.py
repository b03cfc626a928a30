"""Stores the objects of an archive. Each method can be repeated after an error, and is safe beside other writers.

A *history* is the life of one cluster between two restores. It is stored as snapshot files, a *manifest* that describes
each of them, *segments* (batches of changes), and a *head* that records how far the segments reach. layout.py has their
names and encodings.

A put is atomic. Snapshots have random names, and the name of a segment or a hash determines its content, so no object
is ever replaced by a different one, except a head. Any head that was once true stays true, so the last writer may win.
"""

from __future__ import annotations

import gzip
import hashlib
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, NamedTuple

from kvorum._shared.backup import encryption, layout
from kvorum._shared.backup.layout import Head, History, Point, Position, RecordedHash, SegmentBody, Snapshot
from kvorum._shared.backup.objects import ObjectExists, Store, StoreError, StoreUnavailable

SAMPLE_BYTES = 16 << 10
HEAD_SECONDS = 5.0
"""The time between the heads of a history that is being written."""
DATED_HEAD_SECONDS = 60.0
"""The time between heads in a store that refuses to replace objects, where each head is a new object."""


class Upload(NamedTuple):
    """A stored snapshot file. It is not part of the archive until it has a manifest."""

    name: str
    history: History
    size: int
    sha256: str


class Writer:
    def __init__(self, store: Store, recipients: Sequence[Any] = ()) -> None:
        self._store = store
        self._recipients = list(recipients)
        self.encrypted = bool(recipients)
        # `fingerprint` identifies the recipients, so that the agent takes a new snapshot when they change. pyrage does
        # not reveal an SSH key, so that counts as a new key in every run.
        texts = [text if text.startswith("age1") else secrets.token_hex() for text in map(str, recipients)]
        keys = "\n".join(sorted(texts))
        self.fingerprint = hashlib.sha256(keys.encode()).hexdigest()[:16] if recipients else ""

    def marker(self) -> bool:
        """Store archive.json unless an intact one exists. Returns whether the archive is encrypted.

        Raises ArchiveError if there is an unusable archive.json but no backup, because it is then another program's.
        """
        content = layout.encode_marker(self.encrypted)
        try:
            self._store.put(layout.MARKER, content)
        except ObjectExists:
            try:
                return layout.decode_marker(self._store.read(layout.MARKER))
            except layout.DamagedPiece:
                listed = chain(self._store.list(layout.HEADS), self._store.list(layout.SNAPSHOTS))
                if not any(layout.is_piece_name(stored.name) for stored in listed):
                    raise layout.ArchiveError(
                        f"{self._store.location} has no backup, but an {layout.MARKER} that is not kvorum's: "
                        "use another archive, or move that file away"
                    ) from None
                self._store.put(layout.MARKER, content, replace=True)
        return self.encrypted

    def upload(self, history: History, start: Position, chunks: Iterable[bytes], expected_bytes: int = 0) -> Upload:
        """Store a snapshot file whose position is at or after `start`."""
        checksum = hashlib.sha256()

        def summed() -> Iterator[bytes]:
            stored = encryption.encrypt(chunks, self._recipients) if self.encrypted else chunks
            for chunk in stored:
                checksum.update(chunk)
                yield chunk

        name = layout.snapshot_name(history, start, secrets.randbits(64), self.encrypted)
        size = self._store.put(name, summed(), replace=True, expected_bytes=expected_bytes)
        return Upload(name, history, size, checksum.hexdigest())

    def manifest(
        self, upload: Upload, point: Point, cluster_id: int, resume: bytes = b"", witness: bytes = b""
    ) -> Snapshot:
        name, history, size, sha256 = upload
        snapshot = Snapshot(name, history, point, cluster_id, size, sha256, resume, witness, self.fingerprint)
        self._put(snapshot.manifest, layout.encode_manifest(snapshot))
        return snapshot

    def snapshot(self, history: History, point: Point, chunks: Iterable[bytes], *, cluster_id: int) -> Snapshot:
        """Store a snapshot whose position is known in advance."""
        return self.manifest(self.upload(history, point.position, chunks), point, cluster_id)

    def segment(
        self, history: History, after: Position, end: Point, changes: bytes, resume: bytes = b"", *, first: bool = False
    ) -> int:
        """Store `changes`, a serialized ChangeList, as the segment from `after` to `end`. Returns the object's size.

        `resume` is the cluster's serialized ChangePosition at `end`. `first` marks a gap before the segment as
        intended.
        """
        payload = gzipped(changes)
        if self.encrypted:
            payload = b"".join(encryption.encrypt(payload, self._recipients))
        name, data = layout.encode_segment(history, after, end, first, SegmentBody(resume, self.encrypted, payload))
        self._put(name, data)
        return len(data)

    def head(self, history: History, head: Head) -> None:
        self._store.put(layout.head_name(history), layout.encode_head(history, head), replace=True)

    def dated_head(self, history: History, head: Head) -> None:
        """Store a head as a new object with its time in the name, for a store that refuses to replace objects."""
        self._put(*layout.encode_dated_head(history, head))

    def hash(self, history: History, recorded: RecordedHash) -> None:
        self._put(*layout.encode_hash(history, recorded))

    def _put(self, name: str, data: bytes) -> None:
        """Store an object. A refusal is ignored if the object is there with this content, because a store that never
        replaces objects also refuses the repetition of a put that has succeeded."""
        try:
            self._store.put(name, data, replace=True)
        except StoreUnavailable:
            raise
        except StoreError:
            with suppress(StoreError):  # the refusal is the better message
                if self._store.read(name) == data:
                    return
            raise


def gzipped(data: bytes) -> bytes:
    """`data` in the gzip format, but uncompressed if a sample shrinks by less than a quarter. Compressing random or
    encrypted values would be most of the agent's work."""
    sample = data[:SAMPLE_BYTES]
    packed = gzip.compress(sample, compresslevel=1, mtime=0)
    if len(sample) == len(data):
        return packed
    return gzip.compress(data, compresslevel=int(len(packed) < 0.75 * len(sample)), mtime=0)
