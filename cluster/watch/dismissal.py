"""Ends watch streams so that their clients can resume every watch, at this member or at another.

    the member is out of touch     ──▶ the native streams that require a leader end with "no leader"
    the member has left            ──▶ the other native streams end too, with "server stopped"
    a gateway asks for it          ──▶ its client's stream ends with the error that the gateway names
    a request cannot be accepted   ──▶ its stream ends with the reason
    this process stops             ──▶ all streams end with "server stopped"

A member is *out of touch* if it may be missing commits. It *has left* if it sends its clients to the other members,
because it cannot apply entries promptly. cluster/serving/availability.py decides both. In these two cases a stream
stays open for at least one election timeout. So if no member has a leader, clients still get the history, and change
members at a bounded rate.

A client resumes after the last revision that it has received. For a watch of quiet keys that revision is old, and may
be compacted. So before a stream ends, its watchers get a *final notification* of their progress:

  - Every watcher gets one if its client would otherwise resume at a compacted revision, and the notification cures
    that. A compaction also counts if it only waits for this member's disk, because the client resumes elsewhere.
  - A watcher that is up to date gets one if it is native, or has asked for progress notifications.
  - No other watcher gets one, because many of etcd's users read the first event of a response without a check.

A gateway must also end streams when this process has exited or hangs. So after each compaction, it is given the final
notifications of the first kind in advance, as *bookmarks*. A bookmark is withdrawn before its watcher's next response,
on the same ordered connection. Wherever this process stops, a bookmark therefore never moves a client backwards.
"""

from __future__ import annotations

from collections import OrderedDict

from cluster.ipc.message_types import Status
from cluster.scheduler import Share
from cluster.serving.availability import Availability
from cluster.watch.delivery import Delivery
from cluster.watch.encoding import encode_response, watch_id_of
from cluster.watch.streams import Client, Response, Stream, Task, Watcher
from kvorum import errors
from kvorum.wire import Method

STEP_CLOSES = 64
"""The most streams and watchers, counted together, that are closed before other jobs get to run.

A stream is always closed with all its watchers, so the last stream can exceed the limit.
"""


class Dismissal:
    def __init__(self, delivery: Delivery, election_ticks: int) -> None:
        self._delivery = delivery
        self._clients = delivery.clients
        self._election_ticks = election_ticks
        self._availability = Availability(election_ticks)
        self._job = Share(self._clients.scheduler.root, self._close_overdue)
        self._is_stopping = False
        self._bookmarked = 0  # the compaction revision for which bookmarks were last queued
        self.upcoming_compaction = 0
        """The revision of a compaction that other members may have applied already, or 0."""

    def tick(self, status: Status, apply_trouble: int) -> None:
        """Start to close the streams that this member can no longer serve, and renew the bookmarks after a
        compaction."""
        self._availability.update(self._clients.ticks, status, apply_trouble)
        if self._next_overdue() is not None:
            self._clients.scheduler.wake(self._job)
        # Renew once for each compaction, as soon as this process has the changes up to its revision.
        if self._bookmarked < self._delivery.compacted <= self._delivery.head:
            self._bookmarked = self._delivery.compacted
            for client in self._clients.all:
                self._queue_bookmarks(client)

    def stop(self) -> None:
        """End all open streams, in the following turns."""
        self._is_stopping = True
        self._clients.scheduler.wake(self._job)

    def end_after_events(self, stream: Stream, error: errors.KvorumError) -> None:
        """End the stream after the events that are queued for its client."""
        self._clients.add_task(stream.client, Task({}, lambda watcher: True, None, lambda: self.end(stream, error)))

    def end(self, stream: Stream, error: errors.KvorumError) -> None:
        """End a stream with its final notifications and the error, even if it is paused.

        Does nothing if it has ended.
        """
        if stream.closed:
            return
        clients = self._clients
        clients.work += 1 + len(stream.watchers)
        incomplete = {watch_id_of(response) for response in stream.unsent}  # closing drops these responses
        for watcher in stream.watchers.values():
            revision = self._delivery.sent_up_to(watcher)
            # An up-to-date watcher is notified if it has asked for notifications, or no gateway relays it.
            is_expected = revision == self._delivery.head and (watcher.progress or not stream.accepts_shared)
            if watcher.id not in incomplete and (is_expected or self._rescues(watcher, revision)):
                clients.send_final(watcher, self._notification(watcher, revision))
        clients.refuse(stream.connection, stream.id, Method.WATCH, error)

    def _rescues(self, watcher: Watcher, revision: int) -> bool:
        """Whether the client would resume the watch at a compacted revision, and a notification of `revision` prevents
        that."""
        if watcher.resumes_at < self.upcoming_compaction <= revision + 1:
            return True
        return watcher.resumes_at < self._delivery.compacted <= revision + 1

    def _notification(self, watcher: Watcher, revision: int) -> Response:
        return encode_response(self._delivery.node.header(revision, self._delivery.term), watcher.id, [])

    # ---- native streams, and the stop

    def _next_overdue(self) -> Stream | None:
        """A stream that must end now, if there is one."""
        clients = self._clients
        availability = self._availability
        if self._is_stopping:
            return next(reversed(clients.streams), None)
        stream = None
        if availability.is_out_of_touch or availability.has_left:
            stream = self._oldest(clients.requiring_leader)
        if stream is None and availability.has_left:
            stream = self._oldest(clients.without_requirement)
        return stream

    def _oldest(self, streams: OrderedDict[Stream, int]) -> Stream | None:
        """The oldest of the streams, if it has been open for at least an election timeout; otherwise None."""
        stream = next(iter(streams), None)
        return None if stream is None or self._clients.ticks - streams[stream] < self._election_ticks else stream

    def _close_overdue(self) -> bool:
        """Close some of the streams that must end now. Returns whether more are left."""
        clients = self._clients
        limit = clients.work + STEP_CLOSES
        while (stream := self._next_overdue()) is not None:
            if clients.work >= limit:
                return True
            lacks_leader = stream in clients.requiring_leader and not self._is_stopping
            self.end(stream, errors.NoLeader() if lacks_leader else errors.Stopped())
        return False

    # ---- bookmarks

    def _queue_bookmarks(self, client: Client) -> None:
        """Queue a task that renews the bookmarks of a gateway's client, unless one is queued and has not begun."""
        is_queued = client.bookmarking is not None and client.bookmarking.rest is None
        if client.number and client.watchers and not is_queued:  # `number` is 0 for a native client
            client.bookmarking = Task(client.watchers, self._bookmark)
            self._clients.add_task(client, client.bookmarking)

    def _bookmark(self, watcher: Watcher) -> bool:
        """Give the gateway the watcher's bookmark, if it needs one. Returns False if its task must try again later."""
        stream = watcher.stream
        revision = self._delivery.sent_up_to(watcher)
        # Only the streams that a gateway relays have `accepts_shared`.
        if not stream.accepts_shared or stream.unsent or not self._rescues(watcher, revision):
            return True
        return self._clients.send_bookmark(watcher, self._notification(watcher, revision))
