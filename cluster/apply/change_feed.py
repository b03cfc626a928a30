"""Serves Changes and RevisionTime (docs/internals/protocol.md), and delays the sweep for the feed's clients.

Changes is the *change feed*, which a backup follows. Besides the history of the keys it needs the *journal* of all
other changes (storage/state/journal.py). The *sweep* deletes compacted history in the background.

Both are linearizable reads, so a member that lags or is cut off gives no response, and never an incomplete one.

A compaction at the current revision would take the newest events from a backup that is a moment behind. So the sweep
stops before the events that a recent client has not fetched, but for at most HOLD_SECONDS after the compaction. No
replicated result depends on the progress of the sweep.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.features import JOURNAL
from cluster.apply.reads.reader import Reader
from cluster.ipc.origins import Origins
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.keyspace import Result, Scan
from storage.mvcc.reads import Steps

HOLD_SECONDS: Final = 5.0
FOLLOWERS_MAX: Final = 100
"""The most clients that may delay the sweep, and the most calls that may wait for the journal to begin."""
REQUEST_BYTES_MAX: Final = 128 << 10
REVISIONS_MAX: Final = 10_000
SLICE_REVISIONS: Final = 50
_READER: Final = "backup"


class ChangeFeedCalls:
    def __init__(self, session: Session, reader: Reader, replies: Replies, origins: Origins) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._clock = session.clock
        self._timeout_ticks = session.timeout_ticks
        self._reader = reader
        self._replies = replies
        self._node = session.node
        self._origins = origins
        self._waiting: list[tuple[Caller, bytes, int]] = []
        self._followers: dict[tuple[bytes, int], tuple[float, int]] = {}  # the last call's time, the next revision
        self._compactions: deque[tuple[float, int]] = deque()  # (time noticed, revision) of recent compactions
        self._overdue = 0  # the newest compaction that can no longer be delayed

    def request(self, caller: Caller, payload: bytes) -> None:
        if len(payload) > REQUEST_BYTES_MAX:
            raise errors.RequestTooLarge
        self._reader.add(caller, payload)

    # ---- Changes

    @property
    def _available(self) -> bool:
        return bool(self._keyspace.journal.history) and self._raft.features.level() >= JOURNAL

    def read_changes(self, caller: Caller, payload: bytes) -> Result | None:
        """Serve a Changes call, and delay the sweep for the events that its client has yet to fetch.

        Returns None if the call must wait for the journal to begin.
        """
        request = parsed(pb.ChangesRequest, payload)
        if self._raft.features.others_level() < JOURNAL:  # another member's feature level is too low for the journal
            raise errors.ChangesUnsupported
        if not self._available:
            if len(self._waiting) >= FOLLOWERS_MAX:
                raise errors.TooManyRequests
            self._waiting.append((caller, payload, self._raft.ticks))
            return None
        feed = self._keyspace.change_feed()
        now = self._clock()
        if request.HasField("position"):
            response = feed.after(request.position, request.max_bytes)
            fetched = request.position.revision  # the client has confirmed only the position that it sent
        else:
            response = feed.current()
            fetched = self._keyspace.revision
        response.snapshot_id = self._node.snapshot_id
        # `complete_ms` is the time before which every acknowledged write has been delivered. This read is linearizable,
        # so that is the call's arrival, by the cluster's clock, unless more changes follow.
        arrived_ms = self._raft.now_ms() - int((now - caller.arrived) * 1000)
        response.complete_ms = min(response.position.time_ms, arrived_ms) if response.more else arrived_ms
        client = caller.identity, self._origins.connection(caller.identity, caller.id)
        if client in self._followers or len(self._followers) < FOLLOWERS_MAX:
            self._followers[client] = (now, fetched + 1)
            self._limit_sweep(now)
        return Result(0, self._keyspace.revision, response.SerializeToString())

    def tick(self) -> None:
        if not self._keyspace.journal.history:
            self._begin_history()
        if self._waiting:
            self._serve_waiting()
        if self._followers:
            self._limit_sweep(self._clock())

    def _begin_history(self) -> None:
        """Propose an empty log entry, which begins the journal, unless another one is pending.

        This does not wait for a write, because clients recognize their cluster by the ID of the journal's history.
        """
        raft = self._raft
        if raft.status.leader and raft.features.level() >= JOURNAL and not len(raft.proposals):
            raft.proposals.add([], [], raft.ticks)

    def _serve_waiting(self) -> None:
        """Serve the waiting Changes calls once the journal has begun, and fail those that have timed out."""
        raft = self._raft
        waiting = self._waiting
        self._waiting = []
        for caller, payload, since in waiting:
            if self._available or raft.features.others_level() < JOURNAL:
                self._reader.read(caller, payload)
            elif raft.ticks - since >= self._timeout_ticks:
                self._replies.fail(caller, errors.TimedOut())
            else:
                self._waiting.append((caller, payload, since))

    def _limit_sweep(self, now: float) -> None:
        """Stop the sweep before the events that recent clients have not fetched, for at most HOLD_SECONDS."""
        keyspace = self._keyspace
        compactions = self._compactions
        # Note when each compaction was first seen. After HOLD_SECONDS it is overdue, and no client delays its sweep.
        if keyspace.compacted > (compactions[-1][1] if compactions else self._overdue):
            compactions.append((now, keyspace.compacted))
        while compactions and now - compactions[0][0] >= HOLD_SECONDS:
            self._overdue = compactions.popleft()[1]
        self._followers = {client: last for client, last in self._followers.items() if now - last[0] < HOLD_SECONDS}
        needed = [revision for _, revision in self._followers.values()]
        if needed:
            keyspace.sweep_limits[_READER] = max(min(needed), self._overdue)
        else:
            keyspace.sweep_limits.pop(_READER, None)

    # ---- RevisionTime

    def read_times(self, caller: Caller, payload: bytes) -> Result | Scan:
        request = parsed(pb.RevisionTimeRequest, payload)
        if len(request.revisions) > REVISIONS_MAX:
            raise errors.RequestTooLarge
        return self._keyspace.read_in_slices(self._times(list(request.revisions), request.time_ms))

    def _times(self, revisions: list[int], time_ms: int) -> Steps[bytes]:
        """Build, in slices, the response with the time of each of `revisions`. If `time_ms` is not 0, the response also
        has the revision that was current at that time."""
        keyspace = self._keyspace
        newest = keyspace.revision
        times = keyspace.times
        response = pb.RevisionTimeResponse(now_ms=self._raft.now_ms())
        if time_ms:
            bounds = times.revision_at(time_ms, newest, response.now_ms)
            if bounds.first == bounds.last:  # otherwise the recorded times allow only a range of revisions
                response.revision = bounds.first
                response.overruled = bounds.overruled
            else:
                response.earliest_revision, response.latest_revision = bounds.first, bounds.last
        for at, revision in enumerate(revisions):
            if at and at % SLICE_REVISIONS == 0:
                yield
                times = keyspace.times
            response.times_ms.append(times.time_of(revision) if revision <= newest else 0)
        body: bytes = response.SerializeToString()
        return body
