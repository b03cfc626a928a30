"""Closes native streams when their clients should use another member (cluster/serving/availability.py).

    the member is out of touch ──▶ the streams that require a leader end with "no leader"
    the member has left        ──▶ the other streams end too, with "server stopped"

A stream is kept for at least one election timeout. So if no member has a leader, clients still get the history, and
change members at a bounded rate. A gateway ends the streams of its own clients, after it has told them to reconnect.

Closing loses nothing: a client resumes after the last revision that it has received. Each watcher is first
sent a progress notification. A watcher of quiet keys would otherwise resume at an old revision, which may be compacted.
"""

from __future__ import annotations

from collections import OrderedDict

from cluster.ipc.message_types import Status
from cluster.scheduler import Share
from cluster.serving.availability import Availability
from cluster.watch.delivery import Delivery
from cluster.watch.streams import Stream
from kvorum import errors
from kvorum.wire import Method

STEP_CLOSES = 64
"""The limit for streams and their watchers together. A stream is always closed in one step."""


class Dismissal:
    def __init__(self, delivery: Delivery, election_ticks: int) -> None:
        self._delivery, self._clients, self._election_ticks = delivery, delivery.clients, election_ticks
        self._availability = Availability(election_ticks)
        self._job = Share(self._clients.scheduler.root, self._close_overdue)

    def tick(self, status: Status, apply_trouble: int) -> None:
        self._availability.update(self._clients.ticks, status, apply_trouble)
        if self._next_overdue() is not None:
            self._clients.scheduler.wake(self._job)

    def _next_overdue(self) -> Stream | None:
        clients, availability = self._clients, self._availability
        stream = None
        if availability.is_out_of_touch or availability.has_left:
            stream = self._oldest(clients.requiring_leader)
        if stream is None and availability.has_left:
            stream = self._oldest(clients.without_requirement)
        return stream

    def _oldest(self, streams: OrderedDict[Stream, int]) -> Stream | None:
        """The oldest of the streams, if it is old enough to be closed."""
        stream = next(iter(streams), None)
        return None if stream is None or self._clients.ticks - streams[stream] < self._election_ticks else stream

    def _close_overdue(self) -> bool:
        """Close some of the overdue streams. Returns whether more are left."""
        clients = self._clients
        limit = clients.work + STEP_CLOSES
        while (stream := self._next_overdue()) is not None:
            if clients.work >= limit:
                return True
            clients.work += 1 + len(stream.watchers)
            for response in self._delivery.progress_of(stream):
                clients.send(stream, [response])
            error = errors.NoLeader() if stream in clients.requiring_leader else errors.Stopped()
            clients.refuse(stream.connection, stream.id, Method.WATCH, error)
        return False
