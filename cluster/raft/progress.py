"""What a leader knows about one member's log, and how much it may send to it.

                    accepted                    the member lacks the entry before our log
          PROBE ----------------> REPLICATE        PROBE ----------------> SNAPSHOT
            ^                         |                                       |
            +-------------------------+                  REPLICATE <----------+
              rejected: an append was lost                    accepted: it has that entry

    PROBE      The leader doesn't know yet where the two logs agree. It sends one append at a time, from `next` on. It
               sends another after the response. After a heartbeat response it repeats the probe, which may be lost,
               but without large entries: on a slow link, heartbeats overtake them.
    REPLICATE  The logs agree up to `match`. The leader sends entries without waiting for responses (pipelining), as far
               as the window of appends in flight allows, and moves `next` forward.
    SNAPSHOT   The member's log ends before ours begins, so it needs a snapshot of the store. The caller transfers one,
               from any member. With each heartbeat the leader sends an empty append at the beginning of its log. When
               the member accepts that, it has the snapshot. No other notice is needed.

These are the states of etcd-io/raft. `match` only grows within a term, and only by what the member has reported to be
on its disk. Everything else here is a guess. A wrong guess costs a message but never loses an entry. Pure.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from enum import Enum


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """The appends that were sent and not yet acknowledged: a window, limited by their number and their bytes.

    The last append may exceed the limit of bytes, so that one that is larger than the window can be sent.
    """

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_sent")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self._sent: deque[tuple[int, int]] = deque()
        self._bytes = 0
        self._count_max = count_max
        self._bytes_max = bytes_max

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def bytes(self) -> int:
        return self._bytes

    @property
    def full(self) -> bool:
        return len(self._sent) >= self._count_max or self._bytes >= self._bytes_max

    def add(self, last_index: int, size: int) -> None:
        assert not self.full
        assert not self._sent or self._sent[-1][0] < last_index, (self._sent[-1], last_index)
        self._sent.append((last_index, size))
        self._bytes += size

    def free_to(self, index: int) -> None:
        """Remove the appends that end at or before `index`: they were acknowledged, or a later one was."""
        sent = self._sent
        while sent and sent[0][0] <= index:
            self._bytes -= sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self._bytes = 0


@dataclass(slots=True)
class Progress:
    """One member, as the leader sees it. For the leader itself only `match` and `read_round` are used."""

    next: int
    inflight: Inflights
    match: int = 0
    state: ProgressState = ProgressState.PROBE
    paused: bool = False
    """Whether an append was sent and has no response yet. Used in the states PROBE and SNAPSHOT."""
    large_probe_sent: bool = False
    """Whether a probe with the entries from `next` on was sent, and was so large that its repetitions are sent without
    entries. Used in the state PROBE."""
    snapshot_requested: bool = False
    """Whether a snapshot was requested, and `Raft.snapshot_ended` has not been called yet.
    Used in the state SNAPSHOT."""
    append_due: bool = False
    """Whether an append must be sent, even an empty one, whose response shows whether an earlier one was lost. Used in
    the state REPLICATE."""
    heartbeat_acknowledged: bool = True
    """Whether the member has responded since the latest periodic heartbeat. Only its first response makes the leader
    check for lost appends, because linearizable reads cause many additional heartbeats."""
    distance_heartbeats: float = 0.0
    """The member's round trip without queueing, in heartbeat intervals and rounded up; 0 until it has responded."""
    backlog_heartbeats: int = 0
    """For how many more periodic heartbeats the member counts as having a backlog, which means that entries wait for
    its link or its disk."""
    recent_active: bool = False
    """Whether the leader has received a message from this member since the last quorum check."""
    silent_ticks: int = 1 << 30
    """The ticks since this voter last responded."""
    steady_ticks: int = 0
    """For how many ticks in a row this voter has responded, kept up with the log, and reported no problem. A leader
    yields to a voter of higher priority only after enough of them (succession.py)."""
    sent_commit: int = 0
    """The highest commit index that was sent to this member, capped at the last entry that it had been sent by then.
    The leader uses it to tell whether a new commit index needs a message."""
    read_round: int = 0
    """The number of the newest heartbeat to which this member has responded. The response confirms the leadership for
    the linearizable reads of that round and of all earlier ones (reads.py)."""
    distance: float = math.inf
    """The round trip to this member; infinite if it has not responded lately."""

    def maybe_update(self, index: int) -> bool:
        """Record that the member's log is durable up to `index`: free the window up to there, and enter REPLICATE if
        this shows where the logs agree. Returns whether `match` has grown."""
        grown = index > self.match
        self.match = max(self.match, index)
        self.inflight.free_to(index)
        if self.state is not ProgressState.REPLICATE and index >= self._awaited_index():
            self.state = ProgressState.REPLICATE
            self.snapshot_requested = False
            self.inflight.clear()
            self.paused = False
            self.next = self.match + 1
        self.next = max(self.next, self.match + 1)
        return grown

    def _awaited_index(self) -> int:
        """The lowest index whose acknowledgement leads to REPLICATE. In state SNAPSHOT, it is the index just before the
        leader's log."""
        return self.next - 1 if self.state is ProgressState.SNAPSHOT else self.match

    def maybe_decrease(self, index: int, probe: int) -> None:
        """Move `next` back after the member rejected the append at `index`; the logs may agree at `probe`. Stale
        rejections, which have another index, are ignored."""
        is_pipelined = self.state is ProgressState.REPLICATE and index > self.match
        is_probe = self.state is ProgressState.PROBE and index == self.next - 1
        if is_pipelined or is_probe:
            self.become_probe(max(min(index, probe + 1), self.match + 1))

    def suspect_loss(self, last_index: int) -> None:
        """Allow another append to a member whose unacknowledged appends may be lost. In PROBE and SNAPSHOT, this ends
        the wait for a response. In REPLICATE, it makes an append due if `match` is below `last_index`, the end of the
        leader's log."""
        self.paused = False
        self.append_due = self.state is ProgressState.REPLICATE and self.match < last_index

    def become_snapshot(self) -> None:
        """Enter the state SNAPSHOT: the member lacks the entry before `next`, and the leader's log begins at `next`."""
        self.become_probe(self.next)
        self.state = ProgressState.SNAPSHOT
        self.paused = True

    def become_probe(self, next: int) -> None:
        self.state = ProgressState.PROBE
        self.next = next
        self.paused = False
        self.large_probe_sent = False
        self.append_due = False
        self.sent_commit = min(self.sent_commit, self.match)
        self.inflight.clear()
