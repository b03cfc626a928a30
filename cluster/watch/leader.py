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

from cluster.scheduler import Share
from cluster.watch.delivery import Delivery
from kvorum import errors
from kvorum.wire import Method

STEP_CLOSES = 64
"""The limit for streams and their watchers together. A stream is always closed in one step."""


class LeaderRequirement:
    """`now` counts ticks."""

    def __init__(self, delivery: Delivery, election_ticks: int) -> None:
        self._delivery, self._clients, self._election_ticks = delivery, delivery.clients, election_ticks
        self._patience_ticks = 2 * election_ticks + election_ticks // 4
        self._in_touch_at = 0
        self._job = Share(self._clients.scheduler.root, self._close_overdue)

    def on_report(self, out_of_touch: int, now: int) -> None:
        """A restarted raft or apply process knows nothing of earlier contacts, so the latest one counts."""
        self._in_touch_at = max(self._in_touch_at, now - out_of_touch)

    def tick(self, now: int) -> None:
        if self._clients.requiring_leader and now - self._in_touch_at >= self._patience_ticks:
            self._clients.scheduler.wake(self._job)

    def _close_overdue(self) -> bool:
        """Close some of the overdue streams, the oldest first."""
        clients = self._clients
        limit = clients.work + STEP_CLOSES
        while clients.requiring_leader and clients.ticks - self._in_touch_at >= self._patience_ticks:
            stream, opened_at = next(iter(clients.requiring_leader.items()))
            if clients.ticks - opened_at < self._election_ticks:
                break
            if clients.work >= limit:
                return True
            clients.work += 1 + len(stream.watchers)
            for response in self._delivery.progress_of(stream):
                clients.send(stream, [response])
            clients.refuse(stream.connection, stream.id, Method.WATCH, errors.NoLeader())
        return False
