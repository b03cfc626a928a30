"""The watch process: it sends every watcher the changes of its keys.

    apply ──▶ changes, progress, history        clients ──▶ streams of WatchRequest, as on etcd's Watch call

    Watchd             routes each input of a turn to one of the parts below
    ApplySession       the session with apply: changes and history            cluster/watch/session.py
    RequestHandler     the requests of clients                                cluster/watch/requests.py
    Delivery           decides what each watcher is sent                      cluster/watch/delivery.py
    WatchClients       streams, watchers and their states, unsent responses   cluster/watch/clients.py
    Groups             watchers that get their changes by broadcast           cluster/watch/broadcast.py
    Guard              authorization                                          cluster/watch/guard.py
    LeaderRequirement  closes streams while the member has no leader          cluster/watch/leader.py

The guarantees are etcd's. They depend on `next`, the first revision that a watcher has not been sent. `next` advances
only after a message that covers all revisions up to some r has been handed to ZeroMQ for the watcher's connection; it
then becomes r + 1.

  ordered       revisions are sent in ascending order from `next`, and the events of a revision in the request's order
  unique        nothing below `next` is sent
  reliable      `next` skips nothing that was not sent. If something fails before a message is handed over, `next`
                stays, the watcher is behind, and it is sent the history from `next` on
  atomic        apply sends whole revisions, and a WatchResponse is split only between revisions, unless the watcher
                asked for fragments, which are marked
  resumable     a client resumes after the last revision it has received, and revisions mean the same on every node
  bookmarkable  only the header of a response to a synced watcher reports progress: everything up to that revision has
                been sent before, on the same connection, which keeps the order

They hold across

  a lost message       a full connection refuses a message, so `next` stays. If a connection breaks, its last messages
                       are lost; the client notices and resumes. A lost broadcast leaves a gap in the revisions (below)
  another node         a watch depends on nothing here but its start revision. A node that has not yet reached that
                       revision sends nothing until it has
  a restart of watch   this process holds only positions, which the clients have as well; they reconnect
  a restart of apply   the session ends, and the next one begins at the current revision; earlier changes come from
                       history. Only committed entries are applied, so apply recovers the same revisions. It opens no
                       session until it has every revision that was ever visible on this node
  a change of leader   commits are delayed; what is committed stays
  a compaction         a watcher whose next revision is compacted is cancelled, with the compaction revision; it never
                       sees a gap. Compacted changes that are still in the ring are sent, and apply keeps those of
                       watchers whose clients keep up. Apply reports a compaction to this process before it responds to
                       the client that requested it

While changes are frequent, this process pauses between turns and delivers them in batches (cluster/entry/watch.py). A
client's request ends the pause. Without watch streams and subscribers there is no session with apply.

A stream serves each watcher separately. A client that can subscribe to broadcasts is given a topic when other watchers
have the same watch. It leaves the stream once a publication continues at its position, and returns to a stream to fetch
anything that it misses. The guarantees hold for such a client too: it tracks its position by revision alone, and
accepts from either source only what directly follows that position.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Container, Iterable
from typing import TYPE_CHECKING, Protocol

from cluster.config.identity import Node
from cluster.ipc.message_types import (
    Changes,
    History,
    Identified,
    Message,
    Progress,
    RevisionPart,
    Rules,
    Tick,
    WatchAttached,
    WatchLost,
)
from cluster.ipc.origins import Origins
from cluster.ipc.subscribers import Exposed, Subscription
from cluster.ipc.transport import ClientFrame
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.broadcast import TOPIC_BYTES, Groups
from cluster.watch.clients import PROBE_TICKS, WatchClients
from cluster.watch.delivery import Delivery
from cluster.watch.guard import ANONYMOUS, Guard
from cluster.watch.leader import LeaderRequirement
from cluster.watch.requests import RequestHandler
from cluster.watch.session import ApplySession
from cluster.watch.streams import Watcher

if TYPE_CHECKING:
    from cluster.audit import Audit

DETACH_TICKS = 50
"""The session with apply ends after this many ticks without watch streams and subscribers."""


class Link(Protocol):
    """The connections of the watch process."""

    def receive(self, topics: Container[bytes]) -> Iterable[Tick | ClientFrame | Subscription | Exposed | Message]:
        """The input that has arrived. Clients can subscribe only to `topics`. An Exposed item comes before any input
        that makes this process publish events."""
        ...

    def to_apply(self, message: Message) -> None: ...

    def visible_revision(self) -> int:
        """The newest revision that clients of this node can have seen."""
        ...

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Returns False if the client's queue is full, None if the client is gone."""
        ...

    def enable_chunks(self, identity: bytes) -> None:
        """From now on, large frames for this client can be sent in chunks."""
        ...

    def publish(self, frame: bytes) -> None:
        """Send to all subscribers of the topic in the first 16 bytes. A subscriber whose queue is full misses it."""
        ...


class Watchd:
    """One turn of the watch process reads all input, and passes each item to the part that handles it.

    Args:
      key_user: returns the user to whom a client's CURVE key is mapped, or "".
      broadcast, share_from: see RequestHandler.
    """

    def __init__(
        self,
        link: Link,
        node: Node,
        metrics: WatchMetrics,
        *,
        epoch: int,
        response_bytes_max: int,
        progress_ticks: int,
        election_ticks: int,
        broadcast: str = "",
        key_user: Callable[[bytes], str] = lambda identity: "",
        share_from: int = 2,
        new_topic: Callable[[], bytes] = lambda: secrets.token_bytes(TOPIC_BYTES),
        address: Callable[[bytes], str | None] = lambda identity: "",
        audit: Audit | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.link, self.metrics = link, metrics
        self._progress_ticks, self._clock = progress_ticks, clock
        self._clients = WatchClients(link.send)
        self._groups = Groups(new_topic)
        self._delivery = Delivery(node, metrics, self._clients, self._groups, link.publish, response_bytes_max)
        self._session = ApplySession(link.to_apply, self._delivery, metrics, epoch, clock)
        self._guard = Guard(self._session.identify, key_user)
        self._requests = RequestHandler(
            self._session,
            self._delivery,
            self._guard,
            metrics,
            broadcast=broadcast,
            share_from=share_from,
            enable_chunks=link.enable_chunks,
            origins=Origins(address),
            audit=audit,
            clock=clock,
        )
        self._leader = LeaderRequirement(self._delivery, election_ticks)
        self._idle_ticks = 0
        self._ticks = 0

    def turn(self) -> int:
        """Returns how many changes were delivered."""
        session, requests = self._session, self._requests
        requests.visible_revision = self.link.visible_revision()
        delivered = 0
        for item in self.link.receive(self._groups.topics):
            if isinstance(item, Changes):
                if item.session == session.id:
                    delivered += self._note_delivered(session.on_changes(item, self._ticks))
            else:
                delivered += self._note_delivered(session.deliver(self._ticks))
                self._dispatch(item)
        delivered += self._note_delivered(session.deliver(self._ticks))
        if requests.retry_due:
            requests.retry_waiting()
        if session.id and self._guard.ready and self._clients.behind:
            session.catch_up()
        if self._leader.close_overdue(self._ticks):
            requests.streams_closed = True
        return delivered

    @property
    def busy(self) -> bool:
        """Whether the next turn has work even without input."""
        return self._leader.busy

    @property
    def awaits_changes(self) -> bool:
        """Whether a request waits for changes that are in flight."""
        return self._requests.awaits_changes

    @property
    def unused(self) -> bool:
        """Whether there are no watchers, and no session or group is left from earlier ones."""
        return self._idle_ticks > 0 and not (self._session.id or self._clients.streams or self._groups.exist)

    def _note_delivered(self, count: int) -> int:
        """Schedule a retry of the requests that wait for changes. Returns `count`."""
        if count and self._requests.awaits_changes:
            self._requests.retry_due = True  # deferred: apply's next message might change permissions
        return count

    def _dispatch(self, item: Tick | ClientFrame | Subscription | Exposed | Message) -> None:
        """Handle any input but Changes. All changes that precede it have been delivered."""
        session, requests = self._session, self._requests
        match item:
            case ClientFrame(identity, frame):
                if requests.retry_due:
                    requests.retry_waiting()
                requests.on_frame(identity, frame)
            case Subscription(topic, wanted):
                self._on_subscription(topic, wanted)
            case Exposed(topic):
                self._on_exposed(topic)
            case History():
                if item.session == session.id:
                    session.on_history(item)
            case RevisionPart():
                if item.session == session.id:
                    session.on_revision_part(item)
            case Progress():
                if item.session == session.id:
                    session.on_progress(item.compacted, item.term)
                    self._leader.on_report(item.out_of_touch, self._ticks)
                    requests.retry_waiting()
                    session.check_sequence(item.sequence)
            case WatchAttached():
                session.on_attached(item)
                self._guard.begin(guarded=bool(item.guarded))
                requests.retry_waiting()
            case Rules():
                if item.session == session.id and session.advance(item.sequence):
                    self._on_rules(item.rules)
            case Identified():
                if item.session == session.id:
                    self._guard.on_identified(item.number, item.user.decode(), self._ticks)
                    requests.retry_due = True
            case WatchLost():
                if item.session == session.id:
                    session.restart()
            case Tick():
                self._tick()
            case _:
                raise AssertionError(f"unexpected message for the watch process: {item!r}")

    def _on_rules(self, rules: bytes) -> None:
        """Permissions have changed: cancel the watches that are no longer permitted, and revoke their topics.

        Apply sends the rules before the changes that are committed with them or later. All earlier changes have been
        delivered when this is called (`turn`), and the later ones are published to the new topics only. So a user who
        has lost a permission gets nothing that was written afterwards, over streams or broadcasts.
        """
        self._guard.set_rules(rules)
        self._publish(self._groups.revoke_topics(self._guard.permits, self._ticks))
        self._requests.cancel_unauthorized()
        self._requests.retry_waiting()

    # ---- broadcasts

    def _publish(self, frames: Iterable[bytes]) -> None:
        for frame in frames:
            self.link.publish(frame)

    def _on_exposed(self, topic: bytes) -> None:
        """An unauthorized client might be receiving this topic. That is harmless while auth is off; the topic is then
        revoked when auth is enabled."""
        if self._guard.on:
            self._publish(self._groups.replace_topic(topic, self._ticks))
        else:
            self._groups.add_reader(topic, ANONYMOUS)

    def _on_subscription(self, topic: bytes, wanted: bool) -> None:
        """Track a subscription. A new subscriber is sent the group's position; its stream has the earlier changes."""
        if not wanted:
            self._groups.unsubscribe(topic, self._ticks)
            return
        frame = self._groups.subscribe(topic, self._delivery.head, self._ticks)
        if frame is not None and self._session.id:
            self.link.publish(frame)

    # ---- time

    def _tick(self) -> None:
        session = self._session
        self._ticks += 1
        self._idle_ticks = 0 if self._clients.streams or self._groups.subscribed else self._idle_ticks + 1
        if session.id and self._idle_ticks > DETACH_TICKS:
            session.detach()
            self._groups.clear()  # none has a subscriber, and the next session might lack the prev_kv that they need
        elif not session.id and self._clients.streams:
            session.attach()
        session.tick()
        if session.id:
            self._publish(self._groups.tick(self._delivery.head, self._ticks))
        self._clients.tick(self._ticks)
        self._requests.tick(self._ticks)
        if self._ticks % PROBE_TICKS == 0:
            self._guard.forget_clients(lambda identity: self.link.send(identity, b"") is None)
        began = self._clock()
        if sum([self._notify_progress(watcher) for watcher in list(self._clients.progress_watchers)]):
            self.metrics.progress_seconds.observe(self._clock() - began)
        self.metrics.pending_events.set(
            self._clients.unsent_events + sum([one.events for one in self._delivery.large.ready])
        )
        self.metrics.streams.set(len(self._clients.streams))
        self.metrics.watchers.set(self._clients.watcher_count)
        self.metrics.slow_watchers.set(len(self._clients.behind))

    def _notify_progress(self, watcher: Watcher) -> bool:
        """Report progress to a watcher that has had no event for `progress_ticks`. Returns whether it did."""
        watcher.idle_ticks += 1
        due = watcher.idle_ticks >= self._progress_ticks and self._delivery.is_current(watcher)
        if due:
            watcher.idle_ticks = 0
            self._delivery.send_progress(watcher)
        return due
