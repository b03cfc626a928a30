"""Reads an archive: lists its chains, and checks and decrypts their pieces.

Listing needs no private key. It is safe beside a running writer, because it reads in the opposite order of the writes:
heads, then manifests, then snapshot files and segments. Whatever it has seen refers to objects that already exist.
Only retention can remove an object meanwhile, and the reader then reports it as missing.
"""

from __future__ import annotations

import gzip
import hashlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import IO, Any, NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum.backup import encryption, layout
from kvorum.backup.chains import Chain as Chain
from kvorum.backup.chains import Linker, between
from kvorum.backup.layout import ArchiveError as ArchiveError
from kvorum.backup.layout import DamagedPiece as DamagedPiece
from kvorum.backup.layout import Head, History, Position, RecordedHash, Segment, SegmentBody, Snapshot
from kvorum.backup.layout import Index as Index
from kvorum.backup.objects import ObjectMissing, Store

READ_AHEAD_SEGMENTS = 8


class Catalogue(NamedTuple):
    chains: list[Chain]
    """Oldest first."""
    damage: list[DamagedPiece]
    """What a listing shows. An altered snapshot file or segment is found only when it is read."""
    generation: int
    """The newest one that has had a snapshot. If the last chain's is lower, those snapshots are lost."""


class Archive:
    """Every method can raise StoreError, and those that decrypt raise WrongIdentity.

    Raises:
      ArchiveError: the archive has a newer format.
    """

    def __init__(self, store: Store, identities: Sequence[Any] = ()) -> None:
        self.store = store
        self.location = store.location
        self._identities = list(identities)
        self.encrypted: bool | None = None
        """What archive.json says. None if it is missing or damaged, which does not prevent a restore."""
        self._marker_damage: list[DamagedPiece] = []
        try:
            self.encrypted = layout.decode_marker(self._read(layout.MARKER))
        except DamagedPiece as damage:
            self._marker_damage.append(damage)

    # ---- listing

    def index(self) -> Index:
        heads, damage, generation, times = {}, [], 0, {}
        for stored in self.store.list(layout.HEADS):
            if history := layout.parse_head_name(stored.name):
                generation = max(generation, history.generation)
                times[stored.name] = stored.modified
                try:
                    heads[history] = layout.decode_head(stored.name, self._read(stored.name))
                except DamagedPiece as error:
                    damage.append(error)
        snapshots = []
        for stored in self.store.list(layout.SNAPSHOTS):
            if stored.name.endswith(".json") and (named := layout.parse_snapshot_name(stored.name)):
                generation = max(generation, named[0].generation)
                times[stored.name] = stored.modified
                try:
                    snapshots.append(layout.decode_manifest(stored.name, named[0], self._read(stored.name)))
                except DamagedPiece as error:
                    damage.append(error)
        sizes = {stored.name: stored.size for stored in self.store.list(layout.SNAPSHOTS)}
        complete = []
        for snapshot in snapshots:
            size = sizes.get(snapshot.name)
            if size == snapshot.size:
                complete.append(snapshot)
            elif size is not None:
                damage.append(layout.wrong_size(snapshot.name, size, snapshot.size))
            elif snapshot.manifest in sizes:
                damage.append(DamagedPiece(snapshot.name, "is missing"))
        complete.sort(key=lambda snapshot: (snapshot.history, snapshot.point, snapshot.name))
        return Index(complete, heads, damage, generation, times)

    def catalogue(self) -> Catalogue:
        """Raises ArchiveError if there is no trace of a backup."""
        index = self.index()
        if not index.generation:
            raise ArchiveError(f"{self.location} has no backup" + ("" if self.encrypted is None else " yet"))
        chains: list[Chain] = []
        damage = self._marker_damage + index.damage
        for history in sorted({snapshot.history for snapshot in index.snapshots} | index.heads.keys()):
            if snapshots := [snapshot for snapshot in index.snapshots if snapshot.history == history]:
                chains += self.link(snapshots, index.heads.get(history))
            elif history.generation == index.generation:
                damage.append(DamagedPiece(f"{layout.SNAPSHOTS}{history}-*", "is missing: the history has no snapshot"))
        if damage or any(chain.broken for chain in chains):  # retention may have been at work meanwhile
            again = self.index()
            damage = [each for each in damage if each not in index.damage] + again.damage
            chains = [chain for chain in chains if not chain.broken or chain.snapshot in again.snapshots]
        damage += {chain.broken.name: chain.broken for chain in chains if chain.broken}.values()
        return Catalogue(chains, damage, index.generation)

    def link(self, snapshots: Sequence[Snapshot], head: Head | None) -> list[Chain]:
        """The chains of a history's last snapshots, which are given oldest first."""
        linkers = [Linker(snapshot) for snapshot in snapshots]
        for segment, damage in self.listed(snapshots[0].history, snapshots[0].point.position):
            for linker in linkers:
                linker.offer(segment, damage)
        return [linker.finish(head, newest=linker is linkers[-1]) for linker in linkers]

    def listed(self, history: History, start: Position) -> Iterator[tuple[Segment, DamagedPiece | None]]:
        """The segments that end at or after `start`, each with the damage that its size shows."""
        prefix = layout.segments_prefix(history)
        for stored in self.store.list(prefix, after=f"{prefix}{start}"):
            if segment := layout.parse_segment_name(stored.name, stored.modified):
                intact = stored.size == segment.size
                yield segment, None if intact else layout.wrong_size(segment.name, stored.size, segment.size)

    def segments(self, chain: Chain) -> Iterator[Segment]:
        """The segments of a chain in order. They can overlap."""
        linker = Linker(chain.snapshot)
        for segment, damage in self.listed(chain.snapshot.history, chain.snapshot.point.position):
            if linker.end.position >= chain.end.position:
                return
            if linker.offer(segment, damage):
                yield segment

    def hashes(self, chain: Chain) -> list[RecordedHash]:
        """The cluster's hashes at revisions of this chain, oldest first. Raises DamagedPiece."""
        found = []
        for stored in self.store.list(f"{layout.HASHES}{chain.snapshot.history}/"):
            named = layout.parse_hash_name(stored.name)
            if named and chain.snapshot.point.revision <= named[1] <= chain.end.revision:
                found.append(layout.decode_hash(stored.name, self._read(stored.name)))
        return found

    # ---- snapshots

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Read the file without decrypting it. Raises DamagedPiece."""
        for _ in self._checked(snapshot, None):
            pass

    def copy_snapshot(
        self, snapshot: Snapshot, file: IO[bytes], progress: Callable[[int, int], None] | None = None
    ) -> None:
        """Write the decrypted snapshot file. After DamagedPiece, what was written must be discarded."""
        chunks = self._checked(snapshot, progress)
        try:
            with closing(encryption.decrypt(chunks, self._identities) if snapshot.encrypted else chunks) as plain:
                for chunk in plain:
                    file.write(chunk)
        except encryption.EncryptionError:
            if self._identities:
                self.check_snapshot(snapshot)  # a damaged header looks like a wrong key
            raise

    def _checked(self, snapshot: Snapshot, progress: Callable[[int, int], None] | None) -> Generator[bytes, None, None]:
        checksum, size = hashlib.sha256(), 0
        try:
            for chunk in self.store.get(snapshot.name):
                checksum.update(chunk)
                size += len(chunk)
                if progress is not None:
                    progress(size, snapshot.size)
                yield chunk
        except ObjectMissing:
            raise DamagedPiece(snapshot.name, "is missing") from None
        if size != snapshot.size:
            raise layout.wrong_size(snapshot.name, size, snapshot.size)
        if checksum.hexdigest() != snapshot.sha256:
            raise layout.altered(snapshot.name)

    # ---- changes

    def body(self, segment: Segment) -> SegmentBody:
        """The checked content of a segment, still encrypted. Raises DamagedPiece."""
        return layout.decode_segment(segment, self._read(segment.name, segment.size))

    def changes(self, chain: Chain) -> Generator[pb.Change, None, None]:
        """Yield each change after the chain's snapshot once, in order, up to the end of the chain.

        Raises:
          DamagedPiece: the next segment is unusable and no other covers it, or the end of a broken chain is reached.
            Events after `last_good.revision` may have been yielded, but not all of their revision.
        """
        linker = Linker(chain.snapshot)
        with closing(self._downloads(chain)) as downloads:
            for segment, download in downloads:
                reached = linker.end.position
                try:
                    body = download.result()
                except DamagedPiece as damage:
                    linker.offer(segment, damage)
                    continue
                if linker.offer(segment):
                    changes = self._decode(body)
                    if segment.after == reached and segment.end.position < Position(chain.end.revision, 1):
                        yield from changes
                    else:
                        yield from between(changes, segment.after, reached, chain.end.revision)
                if linker.end.position >= chain.end.position:
                    break
        if linker.end.position < chain.end.position:
            shortened = linker.finish(Head(chain.end.position, chain.end), newest=True)
            assert shortened.broken is not None
            raise shortened.broken
        if chain.broken is not None:
            raise chain.broken

    def _downloads(self, chain: Chain) -> Generator[tuple[Segment, Future[SegmentBody]], None, None]:
        start = chain.snapshot.point.position
        ahead: deque[tuple[Segment, Future[SegmentBody]]] = deque()
        with ThreadPoolExecutor(READ_AHEAD_SEGMENTS) as pool:
            for segment, _ in self.listed(chain.snapshot.history, start):
                if start < segment.end.position <= chain.end.position:
                    ahead.append((segment, pool.submit(self.body, segment)))
                if len(ahead) > READ_AHEAD_SEGMENTS:
                    yield ahead.popleft()
            yield from ahead

    def _decode(self, body: SegmentBody) -> Sequence[pb.Change]:
        packed = b"".join(encryption.decrypt(body.payload, self._identities)) if body.encrypted else body.payload
        return pb.ChangeList.FromString(gzip.decompress(packed)).changes

    def _read(self, name: str, size_max: int = layout.DOCUMENT_BYTES_MAX) -> bytes:
        data = bytearray()
        try:
            for chunk in self.store.get(name):
                data += chunk
                if len(data) > size_max:
                    raise DamagedPiece(name, f"is altered: it has more than {size_max} bytes")
        except ObjectMissing:
            raise DamagedPiece(name, "is missing") from None
        return bytes(data)
