"""The decisions of continuous backup. service.py calls the steps in threads, and supplies the cluster and the clock.

    follow()          the change feed ──▶ buffer ──▶ a segment every FLUSH_SECONDS ──▶ the head
    take_snapshot()   when one is due, while follow() goes on
    record_hash()     after a snapshot, and at an interval
    check_archive()   at an interval: finds lost pieces, and the work of other agents

A *history* is the life of one cluster between two restores. The archive (kvorum._shared.backup) stores it as snapshots,
each with a *manifest*, as *segments* (batches of changes), and as a *head* that records how far the segments reach, and
until when nothing else changed. A *chain* is a snapshot and the segments that follow it without a gap.

A *run* is an unbroken reading of the feed. It continues the newest chain of the cluster's own history, whatever other
clusters have added, if the cluster still has the changes after it. Otherwise it begins at the cluster's current
position, with an empty segment that marks the gap and with a snapshot. The loss of a segment ends a run, so the next
one fetches those changes again.

Why a kill between any two lines leaves no gap:

- The agent has no state outside the archive. Each segment and manifest has the position from which to continue, and is
  stored atomically. Buffered changes are simply fetched again.
- A segment begins where a stored one ends, so a run's segments have no holes. A repeated put gives an overlap at worst.
- A manifest is written after its file. Its position to continue from is the end of a stored segment, at or before the
  snapshot, so continuing from there also extends the older chains.
- A head is written after the segments that it names, and only once the run has a snapshot.

A second agent only adds overlapping segments and more snapshots. Histories are never mixed, because the cluster refuses
a position that is not from its own, and a run writes into a history only after the cluster has been asked about that
history's last position.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import conflicts, layout
from kvorum._shared.backup.archive import Archive, Chain, Index
from kvorum._shared.backup.layout import (
    ArchiveError,
    DamagedPiece,
    Head,
    History,
    Point,
    Position,
    RecordedHash,
    Snapshot,
)
from kvorum._shared.backup.objects import StoreError, StoreUnavailable
from kvorum.ctl.backup.agent.failures import Failures, log
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.writer import DATED_HEAD_SECONDS, HEAD_SECONDS, Writer

FLUSH_SECONDS = 2.0
"""How long changes are buffered before they are stored. A write should be in the archive within 5 s, and the rest of
that time is left for a leader election and for the upload."""
SEGMENT_BYTES = 4 << 20
CHANGE_BYTES_MIN = 1 << 30
"""The minimum of stored changes, in bytes, that triggers an early snapshot. One is taken when the changes since the
last snapshot exceed both this and that snapshot's size."""
HASH_SECONDS = 3600.0
HASH_SHARE = 0.005
"""The largest fraction of the time that a member spends on the periodic HashKV calls. If a call is slow, the interval
grows beyond HASH_SECONDS."""
CHECK_SECONDS = 30.0
CHECK_SHARE = 0.1
"""The largest fraction of the time that the agent spends on checking the archive. If a check is slow, the interval
grows beyond CHECK_SECONDS."""


class Member(Protocol):
    """A connection to one member."""

    def changes(self, position: pb.ChangePosition | None) -> pb.ChangesResponse: ...

    def snapshot(self) -> Iterator[bytes]: ...

    def snapshot_bytes(self) -> int:
        """The size of the snapshot whose first chunk has been read."""

    def snapshot_position(self) -> Position:
        """The position of the snapshot that has just been read."""

    def hash(self) -> RecordedHash: ...


class Source(Protocol):
    """The cluster that is backed up. Its methods, and a member's, raise KvorumError."""

    def changes(self, position: pb.ChangePosition | None) -> pb.ChangesResponse: ...

    def began_empty(self, revision: int) -> bool:
        """Whether the history of the cluster, which is at `revision`, began without data."""

    def member(self) -> AbstractContextManager[Member]:
        """Open a separate connection to one member, for long calls in another thread."""


class Policy(NamedTuple):
    snapshot_seconds: float
    adopt: bool = False
    """Whether to continue the archive even if the cluster seems unrelated to it."""


class _Stored(NamedTuple):
    position: Position
    resume: pb.ChangePosition


@dataclass
class _Run:
    """The state of one unbroken reading of the change feed."""

    history: History
    stored: _Stored
    """The end of the last stored segment."""
    fetched: pb.ChangePosition
    snapshot: Snapshot | None
    time: float = 0.0
    """The time, by the cluster's clock, up to which nothing changed after `fetched`."""
    now: float = 0.0
    """The cluster's time when the run last reached the end of the feed, or 0 if it has not reached it since its last
    snapshot. It is compared with `snapshot_times` to decide whether a snapshot is due."""
    change_bytes: int = 0
    bytes_at_snapshot: int = 0
    snapshot_wanted: str = ""
    snapshot_times: dict[str, float] = field(default_factory=dict)
    """The time of each snapshot of the history, keyed by the snapshot's name. The times come from the cluster's clock,
    which can be wrong. A snapshot that this run took has the time at which its upload ended. A new snapshot is due when
    none of these times is within the snapshot interval of `now`."""
    snapshot_seen_at: float = 0.0
    """When the run last took or noticed a new snapshot, by the monotonic clock."""
    chain: Chain | None = None
    """The history's newest chain, as of the last listing."""
    has_hole: bool = False
    buffer: bytearray = field(default_factory=bytearray)
    buffered_at: float = 0.0
    open_entry: tuple[int, int] | None = None
    """The revision and log index of the last fetched change, if the same Raft log entry may have more changes that are
    not fetched yet. No segment is stored while it is set, because a segment cannot end within such an entry."""
    head: Head | None = None
    head_due: float = 0.0
    hash_due: float = 0.0
    check_due: float = 0.0


class Agent:
    """Backs up one cluster into one archive.
    follow() and flush() belong to one thread; each other step can have its own.

    A step that raises KvorumError or StoreError can be repeated. ArchiveError is final. `clock` is monotonic.
    """

    def __init__(
        self,
        archive: Archive,
        writer: Writer,
        source: Source,
        policy: Policy,
        clock: Callable[[], float],
        metrics: BackupMetrics,
    ) -> None:
        self._archive = archive
        self._writer = writer
        self._source = source
        self._policy = policy
        self._clock = clock
        self._metrics = metrics
        self._run: _Run | None = None
        self._adopt = policy.adopt
        self._failures = Failures(metrics, clock)
        self._dates_heads = False
        self._conflicts: list[int] = []
        self._lock = threading.Lock()
        """The lock for a run's snapshot fields and `has_hole` (the archive has lost stored changes), and for the metric
        of the newest restorable point, which depends on them."""
        self.history: History | None = None
        """The history of the latest run."""

    @property
    def is_restorable(self) -> bool:
        """Whether the agent has reached the cluster, and the archive has a snapshot for the changes that it stores."""
        return self._run is not None and self._run.snapshot is not None

    # ---- changes

    def follow(self) -> bool:
        """Fetch one batch of changes into the buffer, and store a segment and a head if they are due. Returns whether
        the caller should call again at once, because more is waiting.

        It first begins a run if there is none, or if the archive has lost some of the run's changes. If the cluster
        cannot continue from the run's position, it stores the buffer and ends the run.
        """
        if self._run is None or self._run.has_hole:
            self._run = self._begin()
            # --adopt applies only to the first run.
            self._adopt = False
            self.history = self._run.history
        run = self._run
        self._store_due(run)
        try:
            response = self._source.changes(run.fetched)
        except (errors.ChangesDropped, errors.HistoryChanged) as error:
            self.flush()
            log.warning("cannot continue after revision %d: %s", run.fetched.revision, error.text)
            self._metrics.readiness.interrupted(f"cannot continue the archive: {error.text}")
            self._run = None
            return True
        # If this batch begins with another log entry, the buffer ends with a whole one, and can be stored first.
        if run.open_entry and response.changes and _entry_of(response.changes, 0) != run.open_entry:
            run.open_entry = None
            self._store_due(run)
        if response.changes and not run.buffer:
            run.buffered_at = self._clock()
        run.buffer += response.changes
        run.fetched = response.position
        # `complete_ms` is the time before which all acknowledged writes have been delivered, or 0 if it is unknown.
        if response.more:
            run.time = response.complete_ms / 1000 or run.time
        else:
            run.time = run.now = response.complete_ms / 1000
        run.open_entry = _entry_of(response.changes, -1) if response.more and response.changes else None
        self._store_due(run)
        return response.more

    def flush(self) -> None:
        """Store the buffered changes and the head now, unless the buffer may end within a Raft log entry."""
        if self._run is not None:
            self._store_segment(self._run)
            self._store_head(self._run)

    def _store_due(self, run: _Run) -> None:
        if len(run.buffer) >= SEGMENT_BYTES or self._clock() - run.buffered_at >= FLUSH_SECONDS:
            self._store_segment(run)
        if self._clock() >= run.head_due:
            self._store_head(run)

    def _store_segment(self, run: _Run) -> None:
        if not run.buffer or run.open_entry:  # a Position cannot express a place among one entry's changes
            return
        end = Point(Position.of(run.fetched), run.time)
        resume = run.fetched.SerializeToString()
        size = self._writer.segment(run.history, run.stored.position, end, bytes(run.buffer), resume)
        run.stored = _Stored(end.position, run.fetched)
        run.buffer = bytearray()
        run.change_bytes += size
        self._metrics.stored("segment", size)
        self._reached(run, end)

    def _store_head(self, run: _Run) -> None:
        """Store a new head, if the run has a snapshot and all fetched changes are stored. A failure is reported and
        retried later, not raised."""
        if run.snapshot is None or run.buffer or not run.time:
            return
        end = Point(Position.of(run.fetched), run.time)
        head = Head(run.stored.position, end)
        if head == run.head:  # nothing was fetched since the last head, as when the cluster is unreachable
            return
        try:
            pause = self._put_head(run.history, head)
        except StoreError as error:  # segments are restorable without it
            self._failures.failed("head", error)
            run.head_due = self._clock() + HEAD_SECONDS
            return
        self._failures.succeeded("head")
        run.head = head
        run.head_due = self._clock() + pause
        self._reached(run, end)

    def _put_head(self, history: History, head: Head) -> float:
        """Store the head, and return the seconds until the next one is due. If the store refuses to replace the old
        head, the new one is added as a separate object, and heads are written less often."""
        try:
            self._writer.head(history, head)
        except StoreUnavailable:
            raise
        except StoreError as refusal:
            self._writer.dated_head(history, head)
            self._metrics.failed("store")
            if not self._dates_heads:
                log.warning("%s; adding a new head every %d s instead", refusal, DATED_HEAD_SECONDS)
            self._dates_heads = True
            return DATED_HEAD_SECONDS
        self._dates_heads = False
        return HEAD_SECONDS

    def _reached(self, run: _Run, end: Point) -> None:
        """Report `end` as the newest restorable point, unless the run has no snapshot yet or the archive has lost
        changes."""
        with self._lock:
            if run.snapshot is not None and not run.has_hole:
                self._metrics.restorable(end.revision, end.time)
                self._metrics.readiness.extended(DATED_HEAD_SECONDS if self._dates_heads else HEAD_SECONDS)

    # ---- the start of a run

    def _begin(self) -> _Run:
        """Begin a run: continue the newest chain of the cluster's history, or else start at its current position."""
        index = self._archive.index()
        self._check_encryption(index)
        now = self._source.changes(None)
        history, chain = self._history(index, now)
        snapshots = [snapshot for snapshot in index.snapshots if snapshot.history == history]
        if chain is None:
            self._metrics.restorable(0, 0)
            reason = "the cluster has a new history" if index.snapshots else "the archive has none"
            return self._begin_with_snapshot(history, now, reason)
        snapshot = chain.snapshot
        self._metrics.restorable(chain.end.revision, chain.end.time)
        try:
            # Test whether the cluster can continue from the chain's end. The response itself is not needed.
            serialized = self._archive.body(chain.last).resume if chain.last else snapshot.resume
            resume = pb.ChangePosition.FromString(serialized)
            self._source.changes(resume)
        except DamagedPiece as damage:
            return self._begin_with_snapshot(history, now, str(damage))
        except errors.ChangesDropped:
            return self._begin_with_snapshot(history, now, "the cluster has dropped changes that the archive lacks")
        self._mark()
        log.info("continuing after revision %d", chain.end.revision)
        run = _Run(history, _Stored(Position.of(resume), resume), resume, snapshot)
        run.chain = chain
        run.change_bytes = chain.change_bytes
        self._note_snapshots(run, snapshots)
        if snapshot.recipients != self._writer.fingerprint:
            run.snapshot_wanted = "the recipients have changed"
        return run

    def _begin_with_snapshot(self, history: History, now: pb.ChangesResponse, reason: str) -> _Run:
        """Begin a run at the cluster's current position `now`: store an empty segment that marks the gap before it, and
        ask for a snapshot. `reason` is for the log and the readiness page."""
        self._metrics.readiness.interrupted(f"waiting for a snapshot: {reason}")
        self._mark()
        start = Point(Position.of(now.position), now.complete_ms / 1000)
        self._writer.segment(history, start.position, start, b"", now.position.SerializeToString(), first=True)
        return _Run(history, _Stored(start.position, now.position), now.position, None, snapshot_wanted=reason)

    def _history(self, index: Index, now: pb.ChangesResponse) -> tuple[History, Chain | None]:
        """The history that the cluster's changes belong to, and its newest chain, or None if it has no snapshot.

        It is the newest history with the cluster's history ID. If there is none, or the cluster lacks changes that it
        has, a history with the next generation number is returned. All agents of a cluster get the same result. Raises
        ArchiveError if the cluster is unrelated to the archive.
        """
        id = int.from_bytes(now.position.history, "big")
        known = {snapshot.history for snapshot in index.snapshots} | index.heads.keys()
        own = [each for each in [*known, self.history] if each is not None and each.id == id]
        if not own and index.snapshots and not self._adopt:
            self._check_related(index, known, now)
        history = max(own, default=History(index.generation + 1, id))
        while True:
            snapshots = [snapshot for snapshot in index.snapshots if snapshot.history == history]
            chain = self._archive.link(snapshots[-1], index.heads.get(history)) if snapshots else None
            if not self._has_diverged(history, chain):
                return history, chain
            history = History(max(history.generation, index.generation) + 1, id)

    def _has_diverged(self, history: History, chain: Chain | None) -> bool:
        """Whether the cluster may lack changes that the archive has for this history. That can happen although the
        history ID is the same, if the members were started from old copies of their data directories.

        The test is whether the cluster accepts the positions in the chain's snapshot and in the last segment.
        """
        positions = [pb.ChangePosition.FromString(chain.snapshot.witness)] if chain else []
        listed = self._archive.candidates(chain) if chain else self._archive.listed(history, Position(0))
        for segment, _ in deque(listed, maxlen=1):
            try:
                positions.append(pb.ChangePosition.FromString(self._archive.body(segment).resume))
            except DamagedPiece as damage:
                log.warning("%s", damage)
                return True
        return not all(_is_own(self._source, position) for position in positions)

    def _check_related(self, index: Index, known: set[History], now: pb.ChangesResponse) -> None:
        """Raise ArchiveError if the archive is another cluster's, or the cluster has lost its data and begun empty."""
        newest = index.snapshots[-1]
        cluster_id = now.header.cluster_id
        # A cluster that was restored from this archive shows that in its snapshot ID, which is 0 without a restore.
        if now.snapshot_id and any(layout.restored_id(each, now.snapshot_id) == now.snapshot_id for each in known):
            return
        had_data = max([newest.point.revision] + [head.end.revision for head in index.heads.values()]) > 1
        if all(snapshot.cluster_id != cluster_id for snapshot in index.snapshots):
            problem = f"belongs to cluster {newest.cluster_id:x}, and cluster {cluster_id:x} was not restored from it"
        elif not now.snapshot_id and had_data and self._source.began_empty(now.position.revision):
            problem = f"has data that cluster {cluster_id:x} has lost: it has started empty since the last backup"
        else:
            return
        raise ArchiveError(
            f"the archive {self._archive.location} {problem}. Restore the cluster from it, or use another archive. "
            "With --adopt this cluster continues the archive, and the old data expires"
        )

    def _check_encryption(self, index: Index) -> None:
        """Raise ArchiveError if the archive or any of its snapshots is encrypted and this agent does not encrypt, or
        the reverse."""
        kinds = {snapshot.encrypted for snapshot in index.snapshots} | {self._archive.encrypted}
        if (not self._writer.encrypted) in kinds:
            raise self._wrong_encryption()

    def _mark(self) -> None:
        """Write archive.json if it is missing.
        Of several agents, the first to write decides whether the archive is encrypted."""
        try:
            if self._archive.encrypted is None:
                self._put_marker()
        except StoreUnavailable:
            raise
        except StoreError as refusal:  # a restore does not need the marker, and check_archive() tries again
            log.warning("%s", refusal)

    def _put_marker(self) -> None:
        if self._writer.marker() != self._writer.encrypted:
            raise self._wrong_encryption()

    def _wrong_encryption(self) -> ArchiveError:
        problem = "is not encrypted: omit" if self._writer.encrypted else "is encrypted: give"
        return ArchiveError(f"the archive {self._archive.location} {problem} --age-recipient, or use another archive")

    # ---- snapshots and hashes

    def take_snapshot(self) -> bool:
        """Take a snapshot if one is due, and return whether one was taken.

        It streams the snapshot from one member into the archive, checks that the cluster's history has not changed
        meanwhile, and only then writes the manifest. A head, a hash and a check of the archive are due afterwards.
        """
        run = self._run
        if run is None or run.has_hole:
            return False
        if not run.snapshot_wanted and self._due(run):
            try:
                self._check_chain(run)  # another agent may have taken one
            except StoreError as error:
                log.warning("cannot look for the snapshots of other agents: %s", error)
        reason = run.snapshot_wanted or self._due(run)
        if not reason or run.has_hole:
            return False
        log.info("taking a snapshot: %s", reason)
        start = run.stored
        change_bytes = run.change_bytes
        with self._source.member() as member:
            before = member.changes(None)  # linearizable, so the member has reached `start`
            chunks = member.snapshot()
            # Reading the first chunk makes the member fix the snapshot's content and report its size.
            chunks = itertools.chain([next(chunks)], chunks)
            time = member.changes(None).complete_ms / 1000  # the content is fixed now, however long the upload takes
            upload = self._writer.upload(run.history, start.position, chunks, member.snapshot_bytes())
            position = member.snapshot_position()
            after = member.changes(None)
            same = before.position.history == after.position.history == start.resume.history
            if not (same and position >= start.position and _is_own(member, start.resume)):
                self._archive.store.delete(upload.name)
                raise errors.Unavailable("kvorum: the cluster's history changed during the snapshot")
        point = Point(position, time)
        resume = start.resume.SerializeToString()
        witness = after.position.SerializeToString()
        snapshot = self._writer.manifest(upload, point, after.header.cluster_id, resume, witness)
        with self._lock:
            run.snapshot = snapshot
            run.snapshot_wanted = ""
            run.bytes_at_snapshot = change_bytes
            run.snapshot_times = run.snapshot_times | {snapshot.name: after.complete_ms / 1000}
            run.snapshot_seen_at = self._clock()
            run.now = 0.0
            run.head_due = 0.0
            run.hash_due = 0.0
            run.check_due = 0.0
        self._metrics.stored("snapshot", snapshot.size)
        log.info("stored a snapshot of revision %d, %d bytes", point.revision, snapshot.size)
        return True

    def _due(self, run: _Run) -> str:
        """Why a new snapshot is due (the interval has passed, or many changes were stored), or "" if none is."""
        snapshot = run.snapshot
        interval = self._policy.snapshot_seconds
        if snapshot is None:
            return ""
        # Either clock can make a snapshot due. The cluster's also counts the time before this run began, and the
        # monotonic one works even if the cluster's is wrong.
        none_is_recent = all(abs(run.now - time) >= interval for time in run.snapshot_times.values())
        if run.now and (none_is_recent or self._clock() - run.snapshot_seen_at >= interval):
            return "the interval has passed"
        if run.change_bytes - run.bytes_at_snapshot > max(snapshot.size, CHANGE_BYTES_MIN):
            return "the changes are larger than the last one"
        return ""

    def _note_snapshots(self, run: _Run, snapshots: list[Snapshot]) -> None:
        """Set the run's `snapshot_times` to these snapshots, keeping the times that it already has. A new snapshot
        restarts the interval until the next."""
        times = {each.name: run.snapshot_times.get(each.name, each.point.time) for each in snapshots}
        if times.keys() - run.snapshot_times.keys():
            run.snapshot_seen_at = self._clock()
        run.snapshot_times = times

    def record_hash(self) -> bool:
        """Store a member's HashKV result in the archive if that is due, and return whether it was due. The result is
        discarded if the member's history is no longer the run's."""
        run = self._run
        began = self._clock()
        if run is None or run.snapshot is None or began < run.hash_due:
            return False
        with self._source.member() as member:
            before = member.changes(None)
            recorded = member.hash()
            if before.position.history == run.stored.resume.history and _is_own(member, run.stored.resume):
                self._writer.hash(run.history, recorded)
        run.hash_due = began + max(HASH_SECONDS, (self._clock() - began) / HASH_SHARE)
        return True

    # ---- checks

    def check_archive(self) -> None:
        """If a check is due, look for lost snapshots and segments, and arrange for their replacement. Also report
        histories that were written at the same time, and write archive.json again if it is missing or damaged."""
        run = self._run
        began = self._clock()
        if run is None or began < run.check_due:
            return
        snapshot = run.snapshot
        index = self._check_chain(run)
        self._report_conflicts(index)
        self._put_marker()
        # If the run has a new snapshot, the next check stays due.
        if run.snapshot == snapshot:
            run.check_due = self._clock() + max(CHECK_SECONDS, (self._clock() - began) / CHECK_SHARE)

    def _check_chain(self, run: _Run) -> Index:
        """List the archive, and update the run to match its history's newest chain. Returns the archive's index (its
        snapshots and heads), for further checks.

        - If the history has no snapshot left, the run asks for a new one.
        - If the chain ends before the position that the run has stored, segments were lost. `has_hole` is set, so that
          follow() begins a new run and fetches those changes again.
        - Otherwise the run adopts the chain's snapshot, which another agent may have taken.

        A loss is also logged, and shown in the metrics and the readiness. The run is left alone if it is still waiting
        for its first snapshot, or if another thread has ended it or changed its snapshot during the listing.
        """
        before = run.snapshot
        stored = run.stored.position
        change_bytes = run.change_bytes
        index = self._archive.index(reread=False)
        self._check_encryption(index)
        snapshots = [snapshot for snapshot in index.snapshots if snapshot.history == run.history]
        chain = self._current_chain(run, snapshots[-1], stored) if snapshots else None
        with self._lock:
            if run.snapshot is not before or run is not self._run or run.has_hole:  # the run changed meanwhile
                return index
            if chain is None:
                self._metrics.restorable(0, 0)
                if before is not None:
                    log.warning("the archive has lost all snapshots of this cluster")
                    self._metrics.failed("store")
                    self._metrics.readiness.interrupted("waiting for a snapshot: the archive has lost all")
                    run.snapshot = None
                    run.snapshot_wanted = "the archive has none"
            elif chain.end.position < stored:
                self._metrics.restorable(chain.end.revision, chain.end.time)
                if before is not None:
                    log.warning("the archive has lost the changes after revision %d", chain.end.revision)
                    self._metrics.failed("store")
                    self._metrics.readiness.interrupted("the archive has lost changes")
                    run.has_hole = True
            elif before is not None:
                run.snapshot = chain.snapshot
                run.bytes_at_snapshot = change_bytes - chain.change_bytes
                self._note_snapshots(run, snapshots)
        return index

    def _current_chain(self, run: _Run, snapshot: Snapshot, stored: Position) -> Chain:
        """The chain of `snapshot` as it is in the archive now. It is cached in `run.chain`.

        The cached chain is reused if it reaches `stored`, the end of the run's last segment, and the store confirms
        that its objects are unchanged. For a directory, that is cheaper than a new listing.
        """
        chain = run.chain
        is_complete = chain is not None and chain.snapshot == snapshot and chain.end.position >= stored
        if is_complete and chain and chain.listing is not None and self._archive.store.confirms(chain.listing):
            return chain
        # A head at `stored` makes link() report a chain that ends earlier as broken.
        run.chain = chain = self._archive.link(snapshot, Head(stored, Point(stored, 0.0)))
        return chain

    def _report_conflicts(self, index: Index) -> None:
        numbers = sorted(history.generation for history in conflicts.histories(index))
        self._metrics.conflicts(len(numbers))
        if numbers and numbers != self._conflicts:
            log.warning(
                "histories %s of the archive overlap in time, so a restore needs a choice: another cluster has written "
                "to it. See kvorumctl backup list",
                ", ".join(map(str, numbers)),
            )
        self._conflicts = numbers


def _is_own(cluster: Source | Member, position: pb.ChangePosition) -> bool:
    """Whether the position is in the cluster's history, as far as the cluster can tell."""
    try:
        cluster.changes(position)
    except errors.HistoryChanged:
        return False
    except errors.ChangesDropped:
        return True
    return True


def _entry_of(changes: bytes, number: int) -> tuple[int, int] | None:
    """The revision and log index of the change at index `number` of a serialized ChangeList. None if that change
    consists of key events, which carry no log index."""
    change = pb.ChangeList.FromString(changes).changes[number]
    return None if change.events else (change.revision, change.index)
