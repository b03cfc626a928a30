"""Reads an archive: lists its chains, and checks and decrypts their pieces.

Listing needs no private key. It is safe beside a running writer, because it reads in the opposite order of the writes:
heads, then manifests, then snapshot files and segments. Whatever it has seen refers to objects that already exist.
Only retention can remove an object meanwhile. It removes a chain's manifest first, so a missing piece is damage only if
the manifest is still there afterwards.
"""

from __future__ import annotations

import gzip
import hashlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from typing import IO, Any, NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum.backup import conflicts, encryption, layout
from kvorum.backup.chains import Chain as Chain
from kvorum.backup.chains import Linker, between
from kvorum.backup.conflicts import Conflict
from kvorum.backup.layout import ArchiveError as ArchiveError
from kvorum.backup.layout import DamagedPiece as DamagedPiece
from kvorum.backup.layout import Head, History, Position, RecordedHash, Segment, SegmentBody, Snapshot
from kvorum.backup.layout import Index as Index
from kvorum.backup.objects import ObjectMissing, Store, StoredObject

READ_AHEAD_SEGMENTS = 8
ATTEMPTS = 3
"""How often a reader begins, if retention removes what it is reading."""


class _Missing(DamagedPiece):
    def __init__(self, name: str) -> None:
        super().__init__(name, "is missing")


class Catalogue(NamedTuple):
    chains: list[Chain]
    """Oldest first."""
    damage: list[DamagedPiece]
    """What a listing shows. An altered snapshot file or segment is found only when it is read."""
    generation: int
    """The newest one that has had a snapshot. If the last chain's is lower, those snapshots are lost."""
    histories: list[History]
    """Those with a snapshot or a head, usable or not. Oldest first."""
    conflicts: list[Conflict]
    reach: Mapping[History, int]
    """The highest revision that any object of a history shows, also beyond damage."""

    @property
    def highest_revision(self) -> int:
        return max(self.reach.values(), default=0)

    def chains_of(self, history: History) -> list[Chain]:
        return [chain for chain in self.chains if chain.snapshot.history == history]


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
        damage: list[DamagedPiece] = []
        times: dict[str, float] = {}
        reach: dict[History, int] = {}
        heads: dict[History, Head] = {}
        for history, candidates in self._newest_heads().items():
            reach[history], found = 0, []
            for stored in candidates:
                try:
                    head = layout.decode_head(stored.name, self._read(stored.name))
                    found.append((head.end.position, stored.modified, head))
                except _Missing:
                    continue
                except DamagedPiece as error:
                    damage.append(error)
            if found:
                end, times[layout.head_name(history)], heads[history] = max(found)
                reach[history] = end.revision
        snapshots = []
        for stored in self.store.list(layout.SNAPSHOTS):
            if stored.name.endswith(".json") and (named := layout.parse_snapshot_name(stored.name)):
                history, position = named
                try:
                    snapshots.append(layout.decode_manifest(stored.name, history, self._read(stored.name)))
                    position = snapshots[-1].point.position
                except _Missing:
                    continue
                except DamagedPiece as error:
                    damage.append(error)
                times[stored.name] = stored.modified
                reach[history] = max(reach.get(history, 0), position.revision)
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
        generation = max((history.generation for history in reach), default=0)
        return Index(complete, heads, damage, generation, times, reach)

    def _newest_heads(self) -> dict[History, deque[StoredObject]]:
        """The last two names of each history, which include its plain head and its last dated one."""
        found: dict[History, deque[StoredObject]] = {}
        for stored in self.store.list(layout.HEADS):
            if history := layout.parse_head_name(stored.name):
                found.setdefault(history, deque(maxlen=2)).append(stored)
        return found

    def has_expired(self, snapshot: Snapshot) -> bool:
        """Whether the snapshot has left the archive since it was listed."""
        try:
            self._read(snapshot.manifest)
        except DamagedPiece as damage:
            return isinstance(damage, _Missing)
        return False

    def catalogue(self) -> Catalogue:
        """Raises ArchiveError if there is no trace of a backup."""
        for _ in range(ATTEMPTS):
            index = self.index()
            if not index.generation:
                raise ArchiveError(f"{self.location} has no backup" + ("" if self.encrypted is None else " yet"))
            linked, reach = self._link_all(index)
            chains = [chain for chain in linked if not (chain.broken and self.has_expired(chain.snapshot))]
            if {chain.snapshot.history for chain in chains} == {chain.snapshot.history for chain in linked}:
                break
        found = conflicts.find(index, chains)
        damage = self._marker_damage + (self.index().damage if index.damage else [])
        # Retention removes a history that an older one has outlived, although it can have the highest generation.
        accounted = {chain.snapshot.history for chain in chains} | {conflict.newer for conflict in found}
        for history in sorted(index.heads.keys() - accounted):
            if history.generation == index.generation:
                damage.append(DamagedPiece(f"{layout.SNAPSHOTS}{history}-*", "is missing: the history has no snapshot"))
        damage += {chain.broken.name: chain.broken for chain in chains if chain.broken}.values()
        return Catalogue(chains, damage, index.generation, sorted(index.reach), found, reach)

    def _link_all(self, index: Index) -> tuple[list[Chain], dict[History, int]]:
        """All chains, and the highest revision of each history."""
        reach = dict(index.reach)
        linkers: dict[History, list[Linker]] = {}
        for snapshot in index.snapshots:
            linkers.setdefault(snapshot.history, []).append(Linker(snapshot))
        for segment, damage in self._listed(layout.CHANGES):
            end = segment.end.position
            reach[segment.history] = max(reach.get(segment.history, 0), end.revision + bool(end.sub_revision))
            for linker in linkers.get(segment.history, ()):
                linker.offer(segment, damage)
        for stored in self.store.list(layout.HASHES):
            if hashed := layout.parse_hash_name(stored.name):
                reach[hashed[0]] = max(reach.get(hashed[0], 0), hashed[1])
        chains = [
            linker.finish(index.heads.get(history), newest=linker is its[-1])
            for history, its in linkers.items()
            for linker in its
        ]
        return chains, reach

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
        return self._listed(prefix, f"{prefix}{start}")

    def _listed(self, prefix: str, after: str = "") -> Iterator[tuple[Segment, DamagedPiece | None]]:
        for stored in self.store.list(prefix, after=after):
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
                with suppress(_Missing):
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
        pool = ThreadPoolExecutor(READ_AHEAD_SEGMENTS)
        try:
            for segment, _ in self.listed(chain.snapshot.history, start):
                if segment.end.position > chain.end.position:
                    break
                if start < segment.end.position:
                    ahead.append((segment, pool.submit(self.body, segment)))
                if len(ahead) > READ_AHEAD_SEGMENTS:
                    yield ahead.popleft()
            yield from ahead
        finally:
            pool.shutdown(wait=False, cancel_futures=True)  # a download can be waiting for the end of an outage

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
            raise _Missing(name) from None
        return bytes(data)
