"""Compacts old history without an operator, as etcd's --auto-compaction-mode does.

    periodic  keeps the history of the last RETENTION seconds
                  revision  5 ... 9 ... 12 ... 40 ... 41      sampled ten times within RETENTION, at most an hour apart
                            ▲ the oldest sample, RETENTION ago: compact to it, every RETENTION or every hour
    revision  keeps the last RETENTION revisions: every five minutes, compact to the newest one minus RETENTION

Every member samples, so that a new leader can continue, but only the leader proposes a compaction. It goes through the
log like a client's compaction, so all members compact to the same revision. If it gets lost, the next sample leads to
another one. Pure: the clock is an argument.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from cluster.apply.proposer.raft_client import RaftClient
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace

SAMPLES = 10
"""The number of samples between two periodic compactions."""
INTERVAL_SECONDS_MAX = 3600.0
REVISION_SECONDS = 300.0


class Periodic:
    """The schedule of periodic mode.

    Args:
      retention: the seconds of history to keep.
      revision: the current revision.
    """

    def __init__(self, retention: int, revision: int) -> None:
        self.seconds = min(retention, INTERVAL_SECONDS_MAX) / SAMPLES
        samples = round(retention / self.seconds)
        self._revisions = deque([revision], samples + 1)
        self._wait = samples  # samples until the next compaction is due
        self._requested = 0

    def sample(self, revision: int, compacted: int) -> int:
        """Record the current revision, and return the revision to compact to, or 0. Call it every `seconds`."""
        self._revisions.append(revision)
        self._wait -= 1
        # The requested compaction has happened, so wait a full interval. Until then each sample requests one.
        if 0 < self._requested <= compacted:
            self._wait += SAMPLES
            self._requested = 0
        if self._wait > 0 or self._revisions[0] <= max(compacted, 1):
            return 0
        self._requested = self._revisions[0]
        return self._requested


class ByRevision:
    """The schedule of revision mode.

    Args:
      retention: the number of revisions that are kept.
    """

    seconds = REVISION_SECONDS

    def __init__(self, retention: int) -> None:
        self._retention = retention

    def sample(self, revision: int, compacted: int) -> int:
        """The revision to compact to, or 0 for none. Call it every `seconds`."""
        target = revision - self._retention
        return target if target > max(compacted, 1) else 0


class AutoCompaction:
    """Samples the revision on schedule, and proposes compactions while this member leads.

    Args:
      mode: periodic or revision.
      retention: 0 turns it off.
    """

    def __init__(
        self, keyspace: Keyspace, raft: RaftClient, mode: str, retention: int, clock: Callable[[], float]
    ) -> None:
        self._keyspace = keyspace
        self._raft = raft
        self._clock = clock
        self._schedule: Periodic | ByRevision | None = None
        if retention:
            periodic = mode == "periodic"
            self._schedule = Periodic(retention, keyspace.revision) if periodic else ByRevision(retention)
            self._next_at = clock() + self._schedule.seconds

    def tick(self) -> None:
        schedule = self._schedule
        now = self._clock()
        if schedule is None or now < self._next_at:
            return
        self._next_at = max(self._next_at + schedule.seconds, now)
        target = schedule.sample(self._keyspace.revision, self._keyspace.compacted)
        if target and self._raft.status.leader == self._raft.member_id:
            self._raft.propose(Method.COMPACT, pb.CompactionRequest(revision=target))
