"""The watch process: it sends every watcher the changes of its keys.

    apply ──▶ changes, progress, history        clients ──▶ streams of WatchRequest, as on etcd's Watch call

    Watchd             routes each input of a turn to one of the parts below, and then runs the scheduler's jobs
    ApplySession       the session with apply: changes and history            cluster/watch/session.py
    Receiver           the frames of clients                                  cluster/watch/receiver.py
    RequestHandler     their requests                                         cluster/watch/requests.py
    Delivery           decides what each watcher is sent                      cluster/watch/delivery.py
    CatchUp            shared passes for watchers that are behind             cluster/watch/catch_up.py
    WatchClients       clients, streams, watchers, and their jobs             cluster/watch/clients.py
    Sender             their responses, in shared records where possible      cluster/watch/sender.py
    Groups             watchers that get their changes by broadcast           cluster/watch/broadcast.py
    Guard              authorization                                          cluster/watch/guard.py
    Dismissal          ends streams so that their watches can resume          cluster/watch/dismissal.py

A *turn* is one pass of this process's loop. A watcher is *synced* if it gets new changes as they arrive, and *behind*
if it first needs older ones. The *ring* keeps the newest changes in memory.

The guarantees are etcd's. They depend on `next`, the first revision that a watcher has not been sent. `next` advances
only after a message that covers all revisions up to some r has been put into the outbox of the watcher's connection; it
then becomes r + 1.

  ordered       revisions are sent in ascending order from `next`, and the events of a revision in the request's order
  unique        nothing below `next` is sent
  reliable      `next` skips nothing that was not sent. If something fails before a message is put, `next`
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

Whatever is done for each watcher or request is a step of a job, and cluster/scheduler.py shares the time of a turn
among the clients; cluster/serving/ shares the memory. Outside of jobs, a turn only matches and publishes the new
changes, and sends a bounded number of them directly.

While the CPUs are contended, this process pauses between deliveries, which makes them larger (cluster/watch/pacing.py).
A client's request ends the pause. Without watch streams and subscribers there is no session with apply.

A stream serves each watcher separately. A client that can subscribe to broadcasts is given a topic when other watchers
have the same watch. It leaves the stream once a publication continues at its position, and returns to a stream to fetch
anything that it misses. The guarantees hold for such a client too: it tracks its position by revision alone, and
accepts from either source only what directly follows that position.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Container, Iterable
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from cluster.config.identity import Node
from cluster.ipc.message_types import (
    Changes,
    History,
    Identified,
    Message,
    Progress,
    RevisionPart,
    Rules,
    Status,
    Tick,
    WatchAttached,
    WatchLost,
)
from cluster.ipc.origins import Origins
from cluster.ipc.subscribers import Exposed, Subscription
from cluster.ipc.transport import ClientFrame
from cluster.runtime.metrics import WatchMetrics
from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import Budget
from cluster.serving.connection import Sockets
from cluster.watch.broadcast import TOPIC_BYTES, Groups
from cluster.watch.catch_up import CatchUp
from cluster.watch.clients import WatchClients
from cluster.watch.delivery import Delivery
from cluster.watch.dismissal import Dismissal
from cluster.watch.guard import ANONYMOUS, Guard
from cluster.watch.receiver import Receiver
from cluster.watch.requests import RequestHandler
from cluster.watch.session import ApplySession

if TYPE_CHECKING:
    from cluster.audit import Audit

STEP_NOTIFICATIONS: Final = 64
BUNDLES_PER_TURN = 200
"""The fan-out of the last delivery for which new changes may be held back by one more turn (`Watchd._turns_to_hold`).

The fan-out is about the number of *bundles* that the delivery matched. A bundle is one client's identical watchers.
"""
HELD_TURNS_MAX = 8
DETACH_TICKS = 50
"""The number of ticks without watch streams and subscribers after which the session with apply ends."""


class Link(Sockets, Protocol):
    """The connections of the watch process."""

    def receive(self, topics: Container[bytes]) -> Iterable[Tick | ClientFrame | Subscription | Exposed | Message]:
        """The input that has arrived. Clients can subscribe only to `topics`.

        An Exposed item names a topic that an unauthorized subscriber may receive. It comes before any input that makes
        this process publish events.
        """
        ...

    def to_apply(self, message: Message) -> None: ...

    def reports(self) -> tuple[Status, int]:
        """Raft's last status, and the code of what keeps apply from serving, or 0 (cluster/ipc/shared_status.py)."""
        ...

    def visible_revision(self) -> int:
        """The newest revision that clients of this node can have seen."""
        ...

    def enable_chunks(self, identity: bytes) -> None:
        """From now on, allow large frames for this client to be sent in chunks."""
        ...

    def publish(self, frame: bytes) -> None:
        """Send to all subscribers of the topic in the first 16 bytes. A subscriber whose queue is full misses it."""
        ...


class Watchd:
    """The components of the watch process. Each turn reads all input, and passes each item to its component.

    Args:
      key_user: returns the user to whom a client's CURVE key is mapped, or "".
      broadcast: the advertised address of the broadcast port; "" if there is none.
      share_from: the number of identical watchers from which they are offered a broadcast.
      work_clock: the clock by which the Scheduler measures the work of jobs, in seconds.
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
        work_clock: Callable[[], float],
        broadcast: str = "",
        key_user: Callable[[bytes], str] = lambda identity: "",
        share_from: int = 2,
        new_topic: Callable[[], bytes] = lambda: secrets.token_bytes(TOPIC_BYTES),
        audit: Audit | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.link = link
        self.metrics = metrics
        self._progress_ticks = progress_ticks
        self._clock = clock
        self.scheduler = scheduler = Scheduler(work_clock)
        self.budget = budget = Budget(scheduler, metrics.clients_dropped.add)
        self._origins = origins = Origins(link.address)
        self._clients = WatchClients(link, scheduler, budget, origins, lambda client: self._guard.forget_client(client))
        self._groups = Groups(new_topic)
        self._delivery = Delivery(node, metrics, self._clients, self._groups, link.publish, response_bytes_max)
        self._catch_up = CatchUp(self._delivery)
        self._session = ApplySession(link.to_apply, self._delivery, self._catch_up, epoch)
        self._guard: Guard = Guard(self._session.identify, key_user)
        self._dismissal = Dismissal(self._delivery, election_ticks)
        self._receiver = Receiver(self._clients, self._dismissal, self._guard, origins, metrics, link.enable_chunks)
        self._requests = RequestHandler(
            self._session,
            self._delivery,
            self._dismissal,
            self._guard,
            metrics,
            broadcast=broadcast,
            share_from=share_from,
            origins=origins,
            audit=audit,
            clock=clock,
        )
        self._progress_job = Share(self.scheduler.root, self._notify_progress)
        self._visible_revision = 0
        self._held_turns = 0
        self._idle_ticks = 0
        self._ticks = 0

    def turn(self) -> int:
        """Handle all input, deliver new changes, run the jobs and send their output.

        Returns the number of delivered changes.
        """
        session = self._session
        clients = self._clients
        self._visible_revision = self.link.visible_revision()
        clients.now = self._clock()
        clients.oldest_task = inf
        self._requests.oldest_request = inf
        self._delivery.direct_work = 0
        delivered = 0
        for item in self.link.receive(self._groups.topics):
            if isinstance(item, Changes):
                if item.session == session.id:
                    delivered += session.on_changes(item, self._ticks)
            else:
                # Other input, such as new rules or a progress report, must follow the changes that preceded it.
                if not isinstance(item, ClientFrame):
                    delivered += session.deliver(self._ticks)
                self._dispatch(item)
        # While jobs are waiting, hold new changes back for a few turns, to match more of them at once.
        if session.has_changes and self.scheduler.busy and self._held_turns < self._turns_to_hold():
            self._held_turns += 1
        else:
            delivered += session.deliver(self._ticks)
        if delivered:
            self._held_turns = 0
        if delivered and self._requests.awaits_changes:
            self._requests.retry_waiting()
        self.scheduler.turn()
        clients.outbox.flush()
        self.budget.turn()
        self._measure_turn()
        if session.id and self._guard.ready:
            session.fetch()
        return delivered

    def stop(self) -> bool:
        """End all streams in the following turns. Returns whether some are still open."""
        self._dismissal.stop()
        return bool(self._clients.streams)

    def _turns_to_hold(self) -> int:
        """For how many turns new changes may be held back, so that they are matched together.

        Matching a change with thousands of clients takes longer than a turn's jobs. If every turn did that, little time
        would be left to send the events.
        """
        return min(self._delivery.fan_out // BUNDLES_PER_TURN, HELD_TURNS_MAX)

    def _measure_turn(self) -> None:
        """Record in the metrics this turn's events and duration, and the waits of its oldest task and request."""
        clients = self._clients
        requests = self._requests
        metrics = self.metrics
        now = self._clock()
        events = self._delivery.events
        if events:
            self._delivery.events = 0
            metrics.events.add(events)
            metrics.delivery_seconds.observe(now - clients.now)
            metrics.event_seconds.observe((now - clients.now) / events)
        if clients.oldest_task < inf:
            metrics.event_queue_seconds.observe(now - clients.oldest_task)
        if requests.oldest_request < inf:
            metrics.request_queue_seconds.observe(now - requests.oldest_request)

    @property
    def busy(self) -> bool:
        """Whether the next turn has work even without input."""
        return self.has_jobs or self._session.has_changes

    @property
    def has_jobs(self) -> bool:
        return self.scheduler.busy or self._clients.outbox.busy

    @property
    def awaits_changes(self) -> bool:
        """Whether a request waits for changes that are in flight."""
        return self._requests.awaits_changes

    @property
    def may_pause(self) -> bool:
        """Whether the process may pause between deliveries, because it expects nothing but new changes from apply."""
        return not (self._requests.awaits_changes or self._session.is_fetching)

    @property
    def unused(self) -> bool:
        """Whether there are no watchers, and no session with apply or broadcast group is left from earlier ones."""
        # The last tick found streams or subscribers, or there has been no tick yet.
        if not self._idle_ticks:
            return False
        return not (self._session.id or self._clients.streams or self._groups.exist)

    def _dispatch(self, item: Tick | ClientFrame | Subscription | Exposed | Message) -> None:
        """Handle any input but Changes. Unless it is a client's frame, all earlier changes have been delivered."""
        session = self._session
        requests = self._requests
        match item:
            case ClientFrame(identity, frame):
                self._receiver.on_frame(identity, frame, self._visible_revision)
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
                    self._dismissal.upcoming_compaction = item.upcoming_compaction
                    requests.retry_waiting()
                    session.check_sequence(item.sequence)
            case WatchAttached():
                session.on_attached(item)
                self._guard.begin(guarded=bool(item.guarded))
                if not item.guarded:
                    self._clients.unblock_all()  # auth is off, so no permission rules will come
                requests.retry_waiting()
                self.scheduler.turn()  # so that the first watches begin before the changes that follow this message
            case Rules():
                if item.session == session.id and session.advance(item.sequence):
                    self._on_rules(item.rules)
            case Identified():
                if item.session == session.id:
                    self._guard.on_identified(item.number, item.user.decode(), self._ticks)
                    requests.retry_waiting()
            case WatchLost():
                if item.session == session.id:
                    session.restart()
            case Tick():
                self._tick()
            case _:
                raise AssertionError(f"unexpected message for the watch process: {item!r}")

    def _on_rules(self, rules: bytes) -> None:
        """Adopt changed permissions: cancel the watches that are no longer permitted, and revoke their topics.

        Apply sends the rules before the changes that are committed with them or later. All earlier changes have been
        queued and published when this is called (`turn`). The later ones are queued behind the check of permissions,
        and published to the new topics only. So a user who has lost a permission gets nothing that was written
        afterwards, over streams or broadcasts.
        """
        if self._guard.change_rules(rules):
            self._publish(self._groups.revoke_topics(self._guard.permits, self._ticks))
            self._requests.cancel_unauthorized()
        self._requests.retry_waiting()

    # ---- broadcasts

    def _publish(self, frames: Iterable[bytes]) -> None:
        for frame in frames:
            self.link.publish(frame)

    def _on_exposed(self, topic: bytes) -> None:
        """Replace a topic that an unauthorized client might be receiving.

        While auth is off that is harmless, so the topic is only marked, to be revoked when auth is enabled.
        """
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
        """Do the periodic work: end or reopen the session with apply, tick the components, and update the gauges."""
        session = self._session
        self._ticks += 1
        if self._clients.streams or self._groups.subscribed:
            self._idle_ticks = 0
        else:
            self._idle_ticks += 1
        if session.id and self._idle_ticks > DETACH_TICKS:
            session.detach()
            self._groups.clear()  # none has a subscriber, and the next session might lack the prev_kv that they need
        elif not session.id and self._clients.streams:
            session.attach()
        session.tick()
        if session.id:
            self._publish(self._groups.tick(self._delivery.head, self._ticks))
        clients = self._clients
        metrics = self.metrics
        clients.tick(self._ticks)
        self._origins.tick()
        self._dismissal.tick(*self.link.reports())
        if clients.quiet:
            self.scheduler.wake(self._progress_job)
        ready = self._delivery.large.ready.values()
        metrics.pending_events.set(clients.unsent_events + sum([revision.events for revision in ready]))
        metrics.streams.set(len(clients.streams))
        metrics.watchers.set(clients.watcher_count)
        metrics.slow_watchers.set(clients.behind_count)
        metrics.held_bytes.set(self.budget.total.held)

    def _notify_progress(self) -> bool:
        """Queue progress notifications for some of the watchers that have had no response for `progress_ticks`.

        Returns whether more may be due.
        """
        quiet = self._clients.quiet
        began = self._clock()
        count = 0
        while quiet and count < STEP_NOTIFICATIONS:
            watcher, since = next(iter(quiet.items()))
            if self._ticks - since < self._progress_ticks:
                break
            self._clients.note_response(watcher)
            self._delivery.notify_progress(watcher)
            count += 1
        if count:
            self.metrics.progress_seconds.observe(self._clock() - began)
        return count == STEP_NOTIFICATIONS
