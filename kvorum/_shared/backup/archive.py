"""Reads an archive: lists its chains, and checks and decrypts their pieces.

A *history* is the life of one cluster between two restores, and its *generation* is its number in the archive. Its
*pieces* are snapshot files, a *manifest* that describes each of them, *segments* (batches of changes), and a *head*
that records how far the segments reach. A *chain* is a snapshot and the segments that follow it without a gap. A
*target* is the state that the user wants to read. *Retention* is the writer's removal of old chains. Two histories
*conflict* if they overlap in time, or have the same generation.

Listing needs no private key. It is safe beside a running writer, because it reads in the opposite order of the writes:
heads, then manifests, then snapshot files and segments. Whatever it has seen refers to objects that already exist.
Only retention can remove an object meanwhile. It removes a chain's manifest first, so a missing piece is damage only if
the manifest is still there afterwards.

A catalogue for one target lists only the segments that excerpt.py chooses, so their number does not grow with the age
of the archive.
"""

from __future__ import annotations

import bisect
import gzip
import hashlib
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import groupby, pairwise
from typing import IO, Any, NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import conflicts, encryption, excerpt, layout
from kvorum._shared.backup.chains import Chain as Chain
from kvorum._shared.backup.chains import Linker, between
from kvorum._shared.backup.conflicts import Conflict
from kvorum._shared.backup.layout import ArchiveError as ArchiveError
from kvorum._shared.backup.layout import DamagedPiece as DamagedPiece
from kvorum._shared.backup.layout import Head, History, Position, RecordedHash, Segment, SegmentBody, Snapshot
from kvorum._shared.backup.layout import Index as Index
from kvorum._shared.backup.objects import ObjectMissing, Store, StoredObject
from kvorum._shared.backup.snapshot_copy import Blocks, Meter
from kvorum._shared.backup.targets import Target

READ_AHEAD_SEGMENTS = 8
ATTEMPTS = 3
"""How many attempts a reader makes, if retention removes what it is reading."""


class _Missing(DamagedPiece):
    def __init__(self, name: str) -> None:
        super().__init__(name, "is missing")


class Catalogue(NamedTuple):
    """The result of listing an archive: its chains, and the damage and conflicts that were found."""

    chains: list[Chain]
    """The chains, oldest first."""
    damage: list[DamagedPiece]
    """The damage that a listing shows. An altered snapshot file or segment is found only when it is read."""
    generation: int
    """The highest generation that has had a snapshot. If the last of `chains` has a lower generation, the snapshots of
    the highest one are lost."""
    histories: list[History]
    """The histories that have a snapshot or a head, usable or not. Oldest first."""
    conflicts: list[Conflict]
    reach: Mapping[History, int]
    """For each history, the highest revision that any of its objects shows, also beyond damage."""
    is_excerpt: bool = False
    """Whether only the segments near one target were listed (excerpt.py). The catalogue can then lack whole chains or
    the later parts of chains, and any damage in those."""

    @property
    def highest_revision(self) -> int:
        return max(self.reach.values(), default=0)

    def chains_of(self, history: History) -> list[Chain]:
        return [chain for chain in self.chains if chain.snapshot.history == history]


class _Linked(NamedTuple):
    """The result that is accumulated while the chains are built. `reach` is as in Catalogue."""

    chains: list[Chain]
    ends: list[Segment]
    """The last segment of each chain. Their times show until when a history was written (conflicts.py)."""
    reach: dict[History, int]

    def reaches(self, segment: Segment) -> None:
        """Raise `reach` for the segment's history to the highest revision that the segment contains, even in part."""
        end = segment.end.position
        self.reach[segment.history] = max(self.reach.get(segment.history, 0), end.revision + bool(end.sub_revision))


def _parsed(
    objects: Iterable[StoredObject], kept: list[StoredObject] | None = None
) -> Iterator[tuple[Segment, DamagedPiece | None]]:
    """Yield each segment among `objects`, with a DamagedPiece if its size differs from the one in its name, or else
    None. If `kept` is given, the objects of the yielded segments are appended to it."""
    for stored in objects:
        if segment := layout.parse_segment_name(stored.name, stored.modified):
            if kept is not None:
                kept.append(stored)
            intact = stored.size == segment.size
            yield segment, None if intact else layout.wrong_size(segment.name, stored.size, segment.size)


class Archive:
    """Reads the archive in a store. Every method can raise StoreError, and those that decrypt raise WrongIdentity.

    Raises:
      ArchiveError: the archive has a newer format.
    """

    def __init__(self, store: Store, identities: Sequence[Any] = ()) -> None:
        self.store = store
        self.location = store.location
        self._identities = list(identities)
        self.encrypted: bool | None = None
        """Whether the archive is encrypted, according to archive.json. None if that file is missing or damaged, which
        does not prevent a restore."""
        self._marker_damage: list[DamagedPiece] = []
        self._superseded: dict[StoredObject, Snapshot] = {}
        """A cache for `index(reread=False)`: the decoded manifests of the last index() call, by their stored object.
        The newest manifest of each history is left out, so it is always read again."""
        try:
            self.encrypted = layout.decode_marker(self._read(layout.MARKER))
        except DamagedPiece as damage:
            self._marker_damage.append(damage)

    # ---- listing

    def index(self, *, reread: bool = True) -> Index:
        """List and read the archive's heads and manifests, and check that each snapshot file has the size in its
        manifest. Damage is returned in the Index, not raised.

        With `reread=False`, a manifest that the previous call has read is not downloaded again while its size and
        modification time are the same, unless it was the newest of its history.
        """
        cached = {} if reread else self._superseded
        damage: list[DamagedPiece] = []
        times: dict[str, float] = {}
        reach: dict[History, int] = {}
        heads: dict[History, Head] = {}
        # First, the head of each history that reaches furthest.
        for history, candidates in self._newest_heads().items():
            reach[history] = 0
            readable = []
            for stored in candidates:
                try:
                    head = layout.decode_head(stored.name, self._read(stored.name))
                    readable.append((head.end.position, stored.modified, head))
                except _Missing:
                    continue
                except DamagedPiece as error:
                    damage.append(error)
            if readable:
                end, times[layout.head_name(history)], heads[history] = max(readable)
                reach[history] = end.revision
        # Second, the manifests. A damaged one still counts for `reach`, with the position in its name.
        manifests: dict[Snapshot, StoredObject] = {}
        for stored in self.store.list(layout.SNAPSHOTS):
            if stored.name.endswith(".json") and (named := layout.parse_snapshot_name(stored.name)):
                history, position = named
                try:
                    snapshot = cached.get(stored) or layout.decode_manifest(
                        stored.name, history, self._read(stored.name)
                    )
                    manifests[snapshot] = stored
                    position = snapshot.point.position
                except _Missing:
                    continue
                except DamagedPiece as error:
                    damage.append(error)
                times[stored.name] = stored.modified
                reach[history] = max(reach.get(history, 0), position.revision)
        # Third, the snapshot files, from a new listing. If a file's manifest is gone too, retention has removed both.
        sizes = {stored.name: stored.size for stored in self.store.list(layout.SNAPSHOTS)}
        complete = []
        for snapshot in manifests:
            size = sizes.get(snapshot.name)
            if size == snapshot.size:
                complete.append(snapshot)
            elif size is not None:
                damage.append(layout.wrong_size(snapshot.name, size, snapshot.size))
            elif snapshot.manifest in sizes:
                damage.append(DamagedPiece(snapshot.name, "is missing"))
        complete.sort(key=lambda snapshot: (snapshot.history, snapshot.point, snapshot.name))
        self._superseded = {
            manifests[earlier]: earlier for earlier, later in pairwise(complete) if earlier.history == later.history
        }
        generation = max((history.generation for history in reach), default=0)
        return Index(complete, heads, damage, generation, times, reach)

    def _newest_heads(self) -> dict[History, deque[StoredObject]]:
        """The last two head objects of each history, in the order of their names.

        A history has one head that is overwritten and, in a store that refuses overwrites, a series of heads with a
        time in their names. The last two include the overwritten head and the newest of that series.
        """
        found: dict[History, deque[StoredObject]] = {}
        for stored in self.store.list(layout.HEADS):
            if history := layout.parse_head_name(stored.name):
                found.setdefault(history, deque(maxlen=2)).append(stored)
        return found

    def has_expired(self, snapshot: Snapshot) -> bool:
        """Whether the snapshot's manifest is gone, as when retention has removed the snapshot since it was listed."""
        try:
            self._read(snapshot.manifest)
        except DamagedPiece as damage:
            return isinstance(damage, _Missing)
        return False

    def catalogue(self, target: Target | None = None) -> Catalogue:
        """List the archive, and return its chains, damage and conflicts.

        With `target`, only the chains that the target needs and the newest of each history are built. The listing is
        repeated if retention removes all chains of a history meanwhile.

        Raises:
          ArchiveError: there is no trace of a backup.
          excerpt.Undecided: the partial listing is not enough. Call this method again without `target`.
        """
        for _ in range(ATTEMPTS):
            index = self.index()
            if not index.generation:
                raise ArchiveError(f"{self.location} has no backup" + ("" if self.encrypted is None else " yet"))
            linked = self._link_all(index, target)
            # A chain that broke because retention has removed it meanwhile is not damage.
            chains = [chain for chain in linked.chains if not (chain.broken and self.has_expired(chain.snapshot))]
            if {chain.snapshot.history for chain in chains} == {chain.snapshot.history for chain in linked.chains}:
                break
        overlaps = conflicts.find(index, linked.ends)
        # If the index has shown damage, list it again, and report what is damaged now.
        damage = self._marker_damage + (self.index().damage if index.damage else [])
        # A head without a snapshot is damage in the newest generation, unless an older history was written for
        # longer: then retention may be removing the newer one.
        accounted = {chain.snapshot.history for chain in chains} | {conflict.newer for conflict in overlaps}
        for history in sorted(index.heads.keys() - accounted):
            if history.generation == index.generation:
                damage.append(DamagedPiece(f"{layout.SNAPSHOTS}{history}-*", "is missing: the history has no snapshot"))
        # Several chains can end at the same damaged piece, which is reported once.
        damage += {chain.broken.name: chain.broken for chain in chains if chain.broken}.values()
        is_excerpt = len(linked.chains) < len(index.snapshots)
        return Catalogue(chains, damage, index.generation, sorted(index.reach), overlaps, linked.reach, is_excerpt)

    def _link_all(self, index: Index, target: Target | None) -> _Linked:
        """Build the chains that `target` needs, or all chains if it is None.

        Also find the highest revision of every history. For that, the segments of histories without a usable snapshot
        and the names of the recorded hashes are listed too.
        """
        linked = _Linked([], [], dict(index.reach))
        listed = set()
        for history, group in groupby(index.snapshots, lambda snapshot: snapshot.history):
            snapshots = list(group)
            listed.add(layout.segments_prefix(history))
            # After a clock was set back, the end of any chain can show a conflict with a later history.
            is_set_back = any(each.point.time > snapshots[-1].point.time for each in snapshots)
            if target is None or (is_set_back and history != max(index.reach)):
                self._link_run(snapshots, None, index.heads.get(history), linked, keep=False)
                continue
            for run in excerpt.runs(snapshots, index.stored, target):
                limit = snapshots[run.stop].point.position if run.stop < len(snapshots) else None
                self._link_run(snapshots[run.start : run.stop], limit, index.heads.get(history), linked, keep=True)
        for folder in self.store.folders(layout.CHANGES):
            if folder not in listed:
                for segment, _ in _parsed(self.store.list(folder)):
                    linked.reaches(segment)
        reach = {f"{layout.HASHES}{history}/": revision for history, revision in linked.reach.items()}
        # A recorded hash proves that its revision existed. Only those from the highest known revision on are listed.
        for folder in self.store.folders(layout.HASHES):
            for stored in self.store.list(folder, after=f"{folder}{reach.get(folder, 0):019d}"):
                if hashed := layout.parse_hash_name(stored.name):
                    linked.reach[hashed[0]] = max(linked.reach.get(hashed[0], 0), hashed[1])
        return linked

    def _link_run(
        self, snapshots: list[Snapshot], limit: Position | None, head: Head | None, linked: _Linked, *, keep: bool
    ) -> None:
        """Build the chains of consecutive snapshots of one history from a single listing, and add them to `linked`.

        The listing stops after the first segment that ends beyond `limit`. With `keep`, each chain retains the listed
        objects, so that reading it needs no second listing. Raises excerpt.Undecided if a chain looks broken, but a
        segment beyond `limit` might fill the gap.
        """
        linkers = [Linker(snapshot) for snapshot in snapshots]
        start = snapshots[0].point.position
        listing: list[StoredObject] = []
        is_cut = False
        segments = _parsed(self._objects(snapshots[0].history, start), listing if keep else None)
        for segment, damage in segments:
            linked.reaches(segment)
            for linker in linkers:
                linker.offer(segment, damage)
            if is_cut := limit is not None and segment.end.position > limit:
                break
        for linker in linkers:
            # If the listing was cut before the head's position, the head would make the unlisted segments look missing.
            is_before_head = is_cut and head is not None and head.after > linker.end.position
            chain = linker.finish(None if is_before_head else head, newest=limit is None and linker is linkers[-1])
            if is_cut and chain.broken:
                raise excerpt.Undecided(f"a later segment may replace {chain.broken.name}")
            linked.chains.append(chain._replace(listing=listing) if keep else chain)
            # A chain that was cut at `limit` may go on, so its last listed segment is not recorded as an end.
            if chain.last and not (limit and is_cut and chain.end.position > limit):
                linked.ends.append(chain.last)
        # If no segment follows the newest snapshot, one that ends exactly at it can still have been stored later.
        if limit is None and not linked.chains[-1].last:
            linked.ends.extend(each for each, _ in _parsed(listing[:1]) if each.end.position == start)

    def link(self, snapshot: Snapshot, head: Head | None) -> Chain:
        """Build the chain of `snapshot`, which must be the newest of its history. Its `listing` is kept."""
        linked = _Linked([], [], {})
        self._link_run([snapshot], None, head, linked, keep=True)
        return linked.chains[0]

    def listed(self, history: History, start: Position) -> Iterator[tuple[Segment, DamagedPiece | None]]:
        """List the history's segments that end at or after `start`. Each comes with a DamagedPiece if its size is
        wrong, or else None."""
        return _parsed(self._objects(history, start))

    def _objects(self, history: History, start: Position) -> Iterator[StoredObject]:
        prefix = layout.segments_prefix(history)
        return self.store.list(prefix, after=f"{prefix}{start}")

    def candidates(self, chain: Chain) -> Iterator[tuple[Segment, DamagedPiece | None]]:
        """The segments that may belong to the chain: those that end at or after its snapshot. Each comes with a
        DamagedPiece if its size is wrong, or else None."""
        history = chain.snapshot.history
        start = chain.snapshot.point.position
        if chain.listing is None:
            return self.listed(history, start)
        after = f"{layout.segments_prefix(history)}{start}"
        return _parsed(chain.listing[bisect.bisect(chain.listing, after, key=lambda stored: stored.name) :])

    def segments(self, chain: Chain) -> Iterator[Segment]:
        """The segments of a chain in order. They can overlap."""
        linker = Linker(chain.snapshot)
        for segment, damage in self.candidates(chain):
            if linker.end.position >= chain.end.position:
                return
            if linker.offer(segment, damage):
                yield segment

    def hashes(self, chain: Chain) -> list[RecordedHash]:
        """The HashKV results that were recorded at revisions of this chain, oldest first. Raises DamagedPiece."""
        found = []
        for stored in self.store.list(f"{layout.HASHES}{chain.snapshot.history}/"):
            named = layout.parse_hash_name(stored.name)
            if named and chain.snapshot.point.revision <= named[1] <= chain.end.revision:
                with suppress(_Missing):
                    found.append(layout.decode_hash(stored.name, self._read(stored.name)))
        return found

    # ---- snapshots

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Verify the size and the checksum of a snapshot file, without decrypting it. Raises DamagedPiece."""
        for _ in self._checked(snapshot, None):
            pass

    def copy_snapshot(
        self, snapshot: Snapshot, file: IO[bytes] | Blocks | Meter, progress: Callable[[int, int], None] | None = None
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

    def _checked(self, snapshot: Snapshot, progress: Callable[[int, int], None] | None) -> Generator[bytes]:
        """Yield the stored chunks of a snapshot file. Raises DamagedPiece if the file is missing or, after the last
        chunk, if its size or checksum is wrong."""
        checksum = hashlib.sha256()
        size = 0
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

    def changes(self, chain: Chain) -> Generator[pb.Change]:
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
                    # A segment must be trimmed if it overlaps the previous one, or has events of a revision that the
                    # chain has only in part.
                    if segment.after == reached and segment.end.position < Position(chain.end.revision, 1):
                        yield from changes
                    else:
                        yield from between(changes, segment.after, reached, chain.end.revision)
                if linker.end.position >= chain.end.position:
                    break
        # A segment that was listed has proved unusable. A head at the expected end makes finish() name the damage.
        if linker.end.position < chain.end.position:
            shortened = linker.finish(Head(chain.end.position, chain.end), newest=True)
            assert shortened.broken is not None
            raise shortened.broken
        if chain.broken is not None:
            raise chain.broken

    def _downloads(self, chain: Chain) -> Generator[tuple[Segment, Future[SegmentBody]]]:
        """Yield each candidate segment of the chain with its download. Up to READ_AHEAD_SEGMENTS run in advance."""
        start = chain.snapshot.point.position
        ahead: deque[tuple[Segment, Future[SegmentBody]]] = deque()
        pool = ThreadPoolExecutor(READ_AHEAD_SEGMENTS)
        try:
            for segment, _ in self.candidates(chain):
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
