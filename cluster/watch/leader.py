"""Closes the streams that require a leader while this member is out of touch, so that their clients use another one.

    raft ──Status──▶ apply ──Progress──▶ watch          each reports for how many ticks the member has been out of touch

Raft measures that time (cluster/replica/leader_contact.py). Apply and this process each add the ticks since the last
report, so a raft or apply process that hangs or is dead has the same effect as a partition.

Streams are closed after 2.25 election timeouts. An election without a split vote is over within two, and the rest of
the promised three is left for the client to resume. A stream is kept for at least one election timeout. So if no member
has a leader, clients still get the history, and change members at a bounded rate.

Closing loses nothing: a client resumes after the last revision that it has received. Each watcher is first
sent a progress notification. A watcher of quiet keys would otherwise resume at an old revision, which may be compacted.
"""

from __future__ import annotations

from typing import Final

from cluster.watch.delivery import Delivery
from cluster.watch.streams import Stream
from kvorum import errors

CLOSES_PER_TURN: Final = 2_000
"""The limit for streams and their watchers together. The watchers of one stream are always closed in one turn."""


class LeaderRequirement:
    """`now` counts ticks."""

    def __init__(self, delivery: Delivery, election_ticks: int) -> None:
        self._delivery, self._clients, self._election_ticks = delivery, delivery.clients, election_ticks
        self._patience_ticks = 2 * election_ticks + election_ticks // 4
        self._in_touch_at = 0
        self.busy = False
        """The last turn has left streams to close."""

    def on_report(self, out_of_touch: int, now: int) -> None:
        """A restarted raft or apply process knows nothing of earlier contacts, so the latest one counts."""
        self._in_touch_at = max(self._in_touch_at, now - out_of_touch)

    def close_overdue(self, now: int) -> bool:
        """Close some of the overdue streams, the oldest first. Returns whether there were any."""
        self.busy = False
        if now - self._in_touch_at < self._patience_ticks:
            return False
        overdue: list[Stream] = []
        count = 0
        for stream, opened_at in self._clients.requiring_leader.items():
            if now - opened_at < self._election_ticks:
                break
            if count >= CLOSES_PER_TURN:
                self.busy = True
                break
            overdue.append(stream)
            count += 1 + len(stream.watchers)
        if overdue:
            self._clients.refuse_all(overdue, errors.NoLeader(), self._delivery.progress_of)
        return bool(overdue)
