"""Delivery: tracks the position of every watcher, and decides what it is sent.

    new changes ──▶ ring ──▶ one publication for each group of watchers      (cluster/watch/broadcast.py)
                     │  └──▶ the scan of synced watchers ─────┐
                     └─────▶ scans of watchers that are behind ├──▶ parcels ──▶ tasks of clients ──▶ responses
    apply's history ───────▶     (cluster/watch/catch_up.py) ──┘

`head` is the newest revision that has arrived from apply. A *scan* goes through the changes in order, for a set of
watchers. A *bundle* is one client's watchers of one WatchSpec in a scan. A *parcel* is a batch of changes for one
WatchSpec, and a *task* in a client's queue sends it to each watcher of a bundle. A WatchSpec is a watch's range and
options. A *synced* watcher is in the scan that gets the new changes. The *ring* keeps the newest changes in memory.

A scan finds the bundles of a change in an index of ranges (cluster/watch/streams.py), so the cost of a change is
proportional to its matches. All bundles of the same WatchSpec share one parcel, which is encoded once.

`next` is the first revision that a watcher has not been sent. A watcher without a match is not touched, so its `next`
falls behind the position of its scan. Every task of its bundle therefore first advances `next` to the revision after
the position that the scan had when the task was queued: the earlier tasks have sent all that precedes it.

A task costs several times as much as sending one response. So a bundle of one watcher whose client has no task is sent
its new changes directly, up to DIRECT_WORK in a turn of the event loop. Large parcels get half of that, and only while
no client has a task. A small event therefore does not wait for a step of each busy client.

A gateway's watcher *keeps up* while it is synced, or has fallen behind by at most BACKLOG_REVISIONS. As from etcd, it
then gets a separate response for each revision, unless its range is overloaded (cluster/watch/response_rates.py). All
other watchers get a parcel in as few responses as possible, with `head` in the header. A watcher's headers never go
back, since clients take that for a restored cluster. So the revisions up to that `head` stay merged.

Queued parcels count against the memory budget. A bundle without room leaves its scan, and its watchers catch up when
their client has worked off its tasks. So a client that doesn't read, or that has more watchers than its share of the
time can serve, costs the others nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from cluster.config.identity import Node
from cluster.ipc.message_types import RevisionPart
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.broadcast import Groups, ParsedChange, WatchSpec
from cluster.watch.clients import WORK_BYTES, WORK_RESPONSES, WatchClients
from cluster.watch.encoding import encode_response, encode_responses, parse_changes
from cluster.watch.large_revisions import LargeRevisions, affects
from cluster.watch.range_index import Interval
from cluster.watch.response_rates import ResponseRates
from cluster.watch.ring import Ring
from cluster.watch.streams import (
    Bundle,
    Client,
    Parcel,
    Response,
    Scan,
    Stream,
    Task,
    Watcher,
    WatcherState,
    by_revision,
)
from kvorum import etcd_pb2 as pb
from storage.failpoint import hit
from storage.keyspace import Change
from storage.mvcc.range_tombstones import RangeTombstone
from storage.sizes.memory import SIZES

BACKLOG_REVISIONS = 128
"""The most revisions that a watcher which has fallen behind still gets in separate responses.

It is the number of responses that etcd buffers for a stream.
"""
BUNDLE_BYTES = 1 << 20
"""The bytes of queued changes above which a bundle accepts no further parcel, so one parcel can exceed it.

At the next parcel, the bundle leaves its scan, and its watchers catch up later.
"""
DIRECT_WORK = 1024
"""The limit for the work of sending responses directly, without tasks, in one turn.

A response counts 1 on the stream of a gateway's client, where watchers can share it, and otherwise 4. Every WORK_BYTES
bytes of its size add 1, and so do every WORK_RESPONSES responses of one parcel.
"""
JOINED_BYTES = 64 << 10
"""The size up to which a bundle's waiting parcels are joined, so that a busy process runs fewer tasks."""


class Delivery:
    """Sends new and historical changes to the watchers in `clients`, and publishes new ones to `groups`.

    Args:
      publish: sends a publication to all subscribers of its topic, its first 16 bytes.
    """

    def __init__(
        self,
        node: Node,
        metrics: WatchMetrics,
        clients: WatchClients,
        groups: Groups,
        publish: Callable[[bytes], None],
        response_bytes_max: int,
    ) -> None:
        self.node = node
        self.metrics = metrics
        self.clients = clients
        self.groups = groups
        self.publish = publish
        self.response_bytes_max = response_bytes_max
        self.head = 0  # every change up to here has arrived in this session
        self.compacted = 0
        self.term = 0
        self.synced = Scan(0)  # its position is `head`
        self.ring = Ring(SIZES.event_ring)
        self.large = LargeRevisions()
        self._rates = ResponseRates()
        self._single_rates = ResponseRates()  # counts only the bundles of one watcher
        self.direct_work = 0  # in this turn
        self.fan_out = 0  # the bundles that the last delivery matched, minus its changes
        self.events = 0  # sent since the last reset
        self.fall_behind: Callable[[Watcher], None] = clients.remove
        """A callback that takes over a watcher which must catch up. CatchUp sets it."""
        clients.resume = lambda watcher: self.place(watcher)

    def restart(self, head: int, compacted: int, term: int, *, keep_ring: bool) -> Scan | None:
        """Begin a new session with apply, which sends the changes after `head`.

        If `head` differs from that of the last session, the synced watchers have missed changes. Their scan is then
        replaced by an empty one, and returned so that the caller lets it catch up. Returns None if there are no such
        watchers. The ring is emptied, unless `head` is the same and `keep_ring` is set.
        """
        previous: Scan | None = None
        if self.head != head:
            self.groups.restart(self.head + 1, head)
            previous = self.synced
            self.synced = Scan(head)
        if self.head != head or not keep_ring:
            self.ring.restart(head)
        self.head = head
        self.compacted = compacted
        self.term = term
        self.large.restart()
        return previous if previous is not None and previous.bundles else None

    # ---- the positions of watchers

    def place(self, watcher: Watcher) -> None:
        """Put the watcher into the synced scan, or let it catch up if its `next` revision is not beyond `head`."""
        if watcher.next > self.head:
            bundle = self.synced.bundle(watcher.stream.client, watcher.spec)
            self.clients.set_state(watcher, WatcherState.SYNCED, bundle)
        else:
            self.clients.set_state(watcher, WatcherState.CATCHING_UP)
            self.fall_behind(watcher)

    def move_to_head(self, bundle: Bundle) -> None:
        """Move the watchers of a bundle whose scan has reached `head` into the synced scan.

        They join the synced bundle before its next task runs.
        """
        target = self.synced.bundle(bundle.client, bundle.spec)
        target.expected += 1

        def done() -> None:
            target.expected -= 1
            target.prune()

        self._leave(bundle, lambda watcher: self.clients.set_state(watcher, WatcherState.SYNCED, target), done)

    def leave_swept(self, bundle: Bundle, compacted: int) -> None:
        """Take a bundle out of a scan whose next revision a compaction has deleted from the store.

        The watchers that need this revision are cancelled. So are those that need a later one below `compacted`, unless
        the compaction still waits for them (`_is_patient`). The others go through `place` again.
        """
        assert bundle.scan is not None
        swept = bundle.scan.position + 1

        def cancel_or_place(watcher: Watcher) -> None:
            if watcher.next <= swept or (watcher.next < compacted and not self._is_patient(watcher)):
                self.cancel_compacted(watcher, compacted)
            else:
                self.place(watcher)

        self._leave(bundle, cancel_or_place, None)

    def _leave(self, bundle: Bundle, move: Callable[[Watcher], None], done: Callable[[], None] | None) -> None:
        """Take the bundle out of its scan. After its queued tasks, `move` is called for each of its watchers."""
        scan = bundle.scan
        assert scan is not None
        first = scan.position + 1

        def action(watcher: Watcher) -> bool:
            watcher.next = max(watcher.next, first)
            move(watcher)
            return True

        task = Task(bundle.watchers, action, bundle, done)
        task.first = first if scan.is_synced else 0
        self.clients.work += 1
        self.clients.add_task(bundle.client, task)
        scan.remove(bundle)

    def _is_patient(self, watcher: Watcher) -> bool:
        """Whether a compaction must keep the revisions that the watcher needs.

        It must if the watcher is synced, or has waited less than PATIENCE_TICKS for its client since it last was.
        """
        # `current` has a deadline for each watcher that was synced and has fallen behind.
        until = self.clients.current.get(watcher, 0)
        return watcher.state is WatcherState.SYNCED or self.clients.waited(watcher.stream) < until

    def oldest_needed(self) -> int:
        """The oldest revision that a compaction must not delete yet, because it remains to be sent.

        Only watchers that satisfy `_is_patient` count, and subscribers who may be about to fetch what a broadcast has
        omitted. The other watchers are removed from `clients.current`, which protects their revisions.
        """
        clients = self.clients
        needed = [self.head + 1, *self.groups.gaps()]
        needed += [task.first for client in clients.with_tasks for task in client.tasks if task.first]
        for watcher in list(clients.current):
            bundle = watcher.bundle
            if not self._is_patient(watcher):
                del clients.current[watcher]
            # `next` is what the watcher needs, unless it is in a scan that has passed `next` without a match.
            elif bundle is None or bundle.scan is None or bundle.queued_bytes:
                needed.append(watcher.next)
            else:
                needed.append(max(watcher.next, bundle.scan.position + 1))
        return min(needed)

    # ---- matching

    def deliver(self, new: list[Change], revision: int, now: int) -> None:
        """Advance `head` to `revision`, and pass the `new` changes to the ring, the groups and the synced watchers.

        `now` counts ticks.
        """
        self.head = revision
        tombstones: list[RangeTombstone] = []
        parsed = parse_changes(new, tombstones)
        self.ring.add(parsed, revision, tombstones)
        hit("watchBeforeSend")
        if self.groups.exist:
            header = self.node.header(revision, self.term)
            changes = self.without_compacted_prev(parsed)
            for frame in self.groups.publications(changes, revision, header, now, tombstones):
                self.publish(frame)
        self.fan_out = self.match(self.synced, parsed, tombstones, revision) - len(parsed)

    def match(
        self, scan: Scan, changes: Sequence[ParsedChange], tombstones: Sequence[RangeTombstone], covered: int
    ) -> int:
        """Send or queue the changes for the scan's bundles that watch them, and advance the scan to `covered`.

        `changes` and `tombstones` must be all from the scan's position up to `covered`. Returns the number of bundles
        whose range they touch.
        """
        by_interval: dict[Interval[Bundle], list[ParsedChange]] = {}
        if tombstones:
            # A range that a mass deletion overlaps is matched even if no single change is in it.
            by_interval = {interval: [] for interval in scan.ranges.all() if _in_any(interval, tombstones)}
        for change in self.without_compacted_prev(changes):
            for interval in scan.ranges.containing(change.key):
                by_interval.setdefault(interval, []).append(change)
        header = self.node.header(self.head, self.term) if by_interval else b""
        matched = 0
        is_new = scan is self.synced
        is_idle = not self.clients.with_tasks
        # Build one parcel for each spec of a range, and give it to every bundle with that spec.
        for interval, matching in by_interval.items():
            merged: dict[WatchSpec, Parcel] = {}
            separate: dict[WatchSpec, Parcel] = {}
            joined: dict[tuple[Parcel, Parcel], Parcel] = {}
            bundles = list(interval.values)
            for_all, for_single = self._separates(scan, interval, matching)
            for bundle in bundles:
                spec = bundle.spec
                separates = for_all or (for_single and len(bundle.watchers) == 1)
                is_separate = separates and (scan.is_synced or self._was_synced(bundle))
                parcels = separate if is_separate else merged
                parcel = parcels.get(spec)
                if parcel is None:
                    parcel = parcels[spec] = _parcel(spec, matching, scan.position + 1, covered, self.head, header)
                    if is_separate:
                        parcel.header_of = self._header_of
                    if tombstones:
                        parcel.large = [tombstone.main for tombstone in tombstones if affects(tombstone, spec)]
                if not (parcel.changes or parcel.large):
                    continue
                is_sent = is_new and self._send_directly(bundle, parcel, is_idle)
                if not is_sent:
                    self._queue(bundle, parcel, len(bundles), scan.is_synced, joined)
            matched += len(bundles)
        scan.position = covered
        return matched

    def _separates(self, scan: Scan, interval: Interval[Bundle], changes: list[ParsedChange]) -> tuple[bool, bool]:
        """Decide who gets a response for each revision of `changes`, and count these towards the range's rates.

        Returns whether all its watchers that keep up do, and whether at least those that are alone in their bundle do.
        So a client with many watchers of a range does not get another client's single watcher merged.
        """
        watchers = 0
        single = 0
        for bundle in interval.values:
            if bundle.client.number and (scan.is_synced or self._was_synced(bundle)):
                watchers += len(bundle.watchers)
                if len(bundle.watchers) == 1:
                    single += 1
        if not watchers:
            return scan.is_synced, False
        revisions = len({change.revision for change in changes})
        if revisions > BACKLOG_REVISIONS and not scan.is_synced:
            return False, False
        now = self.clients.now
        for_all = self._rates.admit(interval, watchers, revisions, now)
        for_single = 0 < single < watchers and self._single_rates.admit(interval, single, revisions, now)
        return for_all, for_single

    def _was_synced(self, bundle: Bundle) -> bool:
        """Whether a bundle that catches up has a watcher that has fallen behind, rather than started in the past."""
        return not self.clients.current.keys().isdisjoint(bundle.watchers)

    def _header_of(self, revision: int) -> bytes:
        return self.node.header(revision, self.term)

    def _send_directly(self, bundle: Bundle, parcel: Parcel, is_idle: bool) -> bool:
        """Try to send the parcel to the bundle's only watcher without a task. Returns False if it must be queued.

        `is_idle` says that no client has a task. Only then is a parcel of WORK_BYTES or more sent directly.
        """
        if parcel.size < WORK_BYTES:
            limit = DIRECT_WORK
        elif is_idle:
            limit = DIRECT_WORK // 2
        else:
            limit = 0
        if self.direct_work >= limit or len(bundle.watchers) != 1 or bundle.client.tasks:
            return False
        (watcher,) = bundle.watchers
        stream = watcher.stream
        response_work = 1 + len(parcel.responses) // WORK_RESPONSES if stream.accepts_shared else 4
        self.direct_work += response_work + parcel.size // WORK_BYTES
        return not stream.closed and self._is_whole(watcher, parcel) and self._send_whole(watcher, parcel)

    def _queue(
        self, bundle: Bundle, parcel: Parcel, sharers: int, is_synced: bool, joined: dict[tuple[Parcel, Parcel], Parcel]
    ) -> None:
        """Queue a task that sends the parcel to a bundle, or add the parcel to the bundle's last task if possible.

        If the bundle or its client has too much queued already, the parcel is dropped instead: the bundle leaves its
        scan, and its watchers catch up later.

        `sharers` is the number of bundles that share the parcel's memory. `joined` caches the result of joining an
        earlier parcel with a new one.
        """
        client = bundle.client
        held_bytes = parcel.size // sharers
        # A client without a queued parcel always gets this one, whatever its size.
        if client.parcels and (bundle.queued_bytes > BUNDLE_BYTES or not self.clients.budget.has_room(client.holder)):
            self.metrics.dropped_batches.add()
            self._leave(bundle, self.place, None)
            return
        task = client.extensible.get(bundle)
        earlier = None if task is None else task.parcel
        if task is None or earlier is None or earlier.large or parcel.large or earlier.size > JOINED_BYTES:
            task = Task(bundle.watchers, self._sender(parcel), bundle)
            task.parcel = parcel
            task.first = parcel.first if is_synced else 0
            self.clients.add_task(client, task, parcel.size, held_bytes)
        else:
            combined = joined.get((earlier, parcel))
            if combined is None:
                combined = joined[earlier, parcel] = earlier.joined(parcel)
            task.parcel = combined
            task.action = self._sender(combined)
            self.clients.charge(client, task, parcel.size, held_bytes)

    def _sender(self, parcel: Parcel) -> Callable[[Watcher], bool]:
        return lambda watcher: self.send(watcher, parcel)

    def without_compacted_prev(self, changes: Sequence[ParsedChange]) -> Sequence[ParsedChange]:
        """The changes, with the previous states removed from those at or before the compaction revision, as in etcd.

        Otherwise a response would depend on whether this process happened to fetch the state for another watcher.
        """
        if not changes or changes[0].revision > self.compacted:
            return changes
        return [replace(change, prev=b"") if change.revision <= self.compacted else change for change in changes]

    # ---- sending

    def send(self, watcher: Watcher, parcel: Parcel) -> bool:
        """Send the watcher the events of the parcel that it lacks.

        It stops before a *large revision*, whose events must be fetched separately (cluster/watch/large_revisions.py).
        This is the action of a task, so it returns False if it must be repeated later.
        """
        if watcher.next > parcel.covered:
            return True
        watcher.next = max(watcher.next, parcel.first)
        if parcel.header_of is None:
            watcher.reported = parcel.head
        if not self._is_whole(watcher, parcel):
            return self._send_in_parts(watcher, parcel)
        return self._send_whole(watcher, parcel) or self._on_parcel_refused(watcher, parcel)

    def _is_whole(self, watcher: Watcher, parcel: Parcel) -> bool:
        """Whether the watcher gets the whole parcel at once."""
        if parcel.large or watcher.next > parcel.changes[0].revision or parcel.size > self.response_bytes_max:
            return False
        if not watcher.stream.accepts_shared:
            return len(parcel.events) <= self.response_bytes_max
        if parcel.header_of is not None and parcel.changes[0].revision < watcher.reported:
            return False
        return parcel.responses_bytes <= self.response_bytes_max

    def _send_whole(self, watcher: Watcher, parcel: Parcel) -> bool:
        if not self.clients.send_parcel(watcher, parcel):
            return False
        self._count(watcher, len(parcel.changes))
        watcher.next = parcel.covered + 1
        return True

    def _lacking(self, watcher: Watcher, parcel: Parcel) -> tuple[list[ParsedChange], int, int]:
        """The parcel's changes that the watcher gets next, the last revision that they cover, and the large revision
        that follows them (or 0)."""
        large = min([revision for revision in parcel.large if revision >= watcher.next], default=0)
        covered = large - 1 if large else parcel.covered
        self.clients.work += len(parcel.changes) // 16
        lacking = [change for change in parcel.changes if watcher.next <= change.revision <= covered]
        return lacking, covered, large

    def _send_in_parts(self, watcher: Watcher, parcel: Parcel) -> bool:
        """Send what the watcher lacks of a parcel in several responses, then let it wait for a large revision, if any.

        Returns False if the task must try again later.
        """
        matching, covered, large = self._lacking(watcher, parcel)
        if matching and not self.clients.is_ready(watcher.stream):
            return self._on_parcel_refused(watcher, parcel)
        for header, changes in _runs(watcher, parcel, matching):
            self.clients.work += 1
            if not self._send_changes(watcher, changes, header):
                return self._on_parcel_refused(watcher, parcel)
        watcher.next = max(watcher.next, covered + 1)
        if large:
            self.clients.set_state(watcher, WatcherState.AWAITING_REVISION)
            self.large.waiting[watcher] = large
        return True

    def _send_changes(self, watcher: Watcher, changes: list[ParsedChange], header: bytes) -> bool:
        """Send the watcher its next changes in few responses. Returns False if its stream refuses one."""
        for messages, last in self._encode(watcher, changes, header):
            if not self.clients.send(watcher, messages, last + 1):
                return False
            self._count(watcher, sum([watcher.next <= change.revision <= last for change in changes]))
            watcher.next = last + 1
        return True

    def _encode(
        self, watcher: Watcher, changes: Sequence[ParsedChange], header: bytes
    ) -> Iterable[tuple[list[Response], int]]:
        return encode_responses(watcher, changes, header, self.response_bytes_max)

    def _on_parcel_refused(self, watcher: Watcher, parcel: Parcel) -> bool:
        """Handle a parcel that the watcher's stream cannot take now: let the task wait, or stall the watcher.

        Returns False if the task must try again, and True if the watcher was stalled: it has left its scan until its
        client reads on.

        A watcher that stalls while it catches up keeps the rest of the parcel as unsent responses, if its client reads
        and has the memory. If it lost that rest at each stall, it would advance by only one response in each pass over
        the history, however fast its client reads.
        """
        clients = self.clients
        stream = watcher.stream
        is_behind = watcher.state is WatcherState.CATCHING_UP
        # Writes during a wait normally enlarge the watcher's next slice of history (cluster/watch/catch_up.py). Not for
        # a gateway's client that has yet to show that it reads: the slice might stay in the gateway.
        if is_behind and stream.is_untried:
            watcher.written = self.ring.added
        if not self._on_refused(watcher):
            return False
        if is_behind and stream.is_read and clients.budget.has_room_for_copy(stream.client.holder, parcel.size):
            matching, covered, _ = self._lacking(watcher, parcel)
            if matching:
                clients.move_resumption(watcher, matching[-1].revision + 1)
            for header, changes in _runs(watcher, parcel, matching):
                for messages, _ in self._encode(watcher, changes, header):
                    for message in messages:
                        clients.defer(stream, message)
            self._count(watcher, len(matching))
            watcher.next = covered + 1
        return True

    def _on_refused(self, watcher: Watcher, *, may_wait: bool = True) -> bool:
        stalled = self.clients.wait_or_stall(watcher, may_wait=may_wait)
        if stalled:
            self.metrics.dropped_batches.add()
        return stalled

    def _count(self, watcher: Watcher, events: int) -> None:
        self.events += events
        if watcher.progress:
            self.clients.note_response(watcher)

    def cancel_compacted(self, watcher: Watcher, compacted: int) -> None:
        """Cancel a watcher whose next revision is compacted. The response includes the compaction revision."""
        self.cancel(watcher, pb.WatchResponse(header=self.header(0), compact_revision=max(compacted, self.compacted)))

    def cancel(self, watcher: Watcher, response: pb.WatchResponse) -> None:
        """Remove the watcher, and send `response` as its cancellation.

        Does nothing if the watcher has ended meanwhile, because its id might have been reused.
        """
        if watcher.state is not WatcherState.CLOSED:
            self.clients.remove(watcher)
            response.watch_id = watcher.id
            response.canceled = True
            self.clients.respond(watcher.stream, response)

    # ---- revisions that delete very many keys

    def on_revision_part(self, item: RevisionPart) -> None:
        """Collect the next changes of the large revision that is being fetched, and cancel watchers whose events get
        too big.

        After the last part, queue tasks that send the events, or that cancel the watchers if the revision is compacted.
        """
        changes = self.without_compacted_prev(parse_changes(item.changes))
        for watcher, reason in self.large.add_changes(changes, self.response_bytes_max):
            self.cancel(watcher, pb.WatchResponse(header=self.header(), cancel_reason=reason))
        if item.more:
            return
        is_compacted = item.revision < item.compacted
        if is_compacted:
            self.compacted = item.compacted
        by_client: dict[Client, dict[Watcher, None]] = {}
        for watcher in self.large.end():
            by_client.setdefault(watcher.stream.client, {})[watcher] = None
        for client, watchers in by_client.items():
            self._queue_large(client, watchers, item.compacted if is_compacted else 0)

    def _queue_large(self, client: Client, watchers: dict[Watcher, None], compacted: int) -> None:
        """Queue a task that sends the fetched large revision to a client's watchers, and then frees its events.

        If `compacted` is not 0, it is the compaction revision, and the task cancels the watchers instead.
        """

        def action(watcher: Watcher) -> bool:
            if not compacted:
                return self._send_large(watcher)
            self.cancel_compacted(watcher, compacted)
            return True

        def done() -> None:
            for watcher in watchers:
                del self.large.ready[watcher]

        self.clients.add_task(client, Task(watchers, action, None, done))

    def _send_large(self, watcher: Watcher) -> bool:
        """Send the watcher its events of the fetched large revision, and let it continue with the next revision.

        Returns False if the task must try again later.
        """
        ready = self.large.ready[watcher]
        header = self._header_of(max(ready.revision, watcher.reported) if watcher.stream.accepts_shared else self.head)
        responses = ready.responses(header, self.response_bytes_max)
        if responses and not self.clients.send(watcher, responses, ready.revision + 1):
            # The next large revision is fetched only after this task, so it must not wait if others need one.
            return self._on_refused(watcher, may_wait=not self.large.waiting)
        self._count(watcher, ready.events)
        watcher.next = ready.revision + 1
        self.place(watcher)
        return True

    # ---- progress

    def is_at(self, watcher: Watcher, revision: int) -> bool:
        """Whether the watcher is synced, and its `next` is at most `revision` + 1, so it can be notified of that
        progress.

        This shows that all its events up to `revision` were sent only if the caller is a task that was queued when
        `revision` was `head`, or if the watcher's bundle has no tasks.
        """
        bundle = watcher.bundle
        return bundle is not None and bundle.scan is self.synced and watcher.next <= revision + 1

    def notify_progress(self, watcher: Watcher) -> None:
        """Send an empty response after the queued events, unless the watcher is behind or its stream is not ready."""
        revision = self.head
        header = self.node.header(self.head, self.term)

        def action(recipient: Watcher) -> bool:
            if self.is_at(recipient, revision):
                # jetcd resumes at the revision of a notification, and not after it.
                self.clients.send(recipient, [encode_response(header, recipient.id, [])], revision)
            return True

        self.clients.add_task(watcher.stream.client, Task({watcher: None}, action))

    def respond_with_progress(self, stream: Stream, all_streams: bool) -> None:
        """Respond to a progress request after the queued events, if all watchers of the stream are then up to date.

        The stream's later requests wait, so that it gets no new watcher meanwhile. With `all_streams`, the response
        reports the same progress for the connection's other streams, and lists those for which it may not hold.
        """
        revision = self.head
        response = pb.WatchResponse(header=self.header(), watch_id=-1)

        def done() -> None:
            self.clients.work += len(stream.watchers) // 16
            if all(self.is_at(watcher, revision) for watcher in stream.watchers.values()):
                if all_streams:
                    response.all_streams.SetInParent()
                    response.all_streams.except_streams.extend(self._streams_not_at(stream.client, revision))
                for watcher in stream.watchers.values():
                    self.clients.move_resumption(watcher, revision)
                self.clients.respond(stream, response)
            stream.awaits_progress = False
            self.clients.scheduler.wake(stream.job)

        stream.awaits_progress = True
        self.clients.add_task(stream.client, Task({}, lambda watcher: True, None, done))

    def _streams_not_at(self, client: Client, revision: int) -> list[int]:
        """The IDs of the streams of the client's connection that may not have been sent everything up to `revision`.

        The caller is a task of `client`, which runs in order with the events of that client only. So the streams of the
        connection's other users are always included.
        """
        behind = []
        for stream in client.connection.streams.values():
            is_behind = stream.client is not client or bool(stream.unsent)
            for watcher in stream.watchers.values():
                is_behind = is_behind or not self.is_at(watcher, revision)
            if is_behind:
                behind.append(stream.id)
        self.clients.work += len(client.connection.streams) // 16
        return behind

    def sent_up_to(self, watcher: Watcher) -> int:
        """The revision up to which the watcher has been sent all its events. It is above `head` for a watcher that
        starts in the future."""
        bundle = watcher.bundle
        if bundle is None:
            return watcher.next - 1
        if bundle.scan is None or bundle.queued_bytes:
            return max(watcher.next - 1, bundle.queued_after)  # the changes after that are still in queued tasks
        return max(watcher.next - 1, bundle.scan.position)  # `next` lags while nothing matches

    def header(self, revision: int | None = None) -> pb.ResponseHeader:
        """A response header. `revision` defaults to `head`."""
        raw = self.node.header(self.head if revision is None else revision, self.term)
        return pb.WatchResponse.FromString(raw).header


def _parcel(spec: WatchSpec, changes: list[ParsedChange], first: int, covered: int, head: int, header: bytes) -> Parcel:
    wanted = [change for change in changes if change.kind not in spec.filters] if spec.filters else changes
    size = 0
    for change in wanted:
        size += len(change.event) + len(change.prev)
    return Parcel(wanted, size, first, covered, head, header, spec.prev_kv)


def _runs(watcher: Watcher, parcel: Parcel, changes: list[ParsedChange]) -> list[tuple[bytes, list[ParsedChange]]]:
    """Split some of a parcel's changes into the runs that may share a response to the watcher, each with its header."""
    header_of = parcel.header_of
    if header_of is None or not watcher.stream.accepts_shared:
        return [(parcel.header, changes)] if changes else []
    backlog = [change for change in changes if change.revision <= watcher.reported]
    runs = [(header_of(run[0].revision), run) for run in by_revision(changes[len(backlog) :])]
    return [(header_of(watcher.reported), backlog), *runs] if backlog else runs


def _in_any(interval: Interval[Bundle], tombstones: Sequence[RangeTombstone]) -> bool:
    """Whether the range has watchers, and overlaps one of the range tombstones."""
    if not interval.values:
        return False
    spec = next(iter(interval.values)).spec
    return any(spec.overlaps(tombstone.start, tombstone.end) for tombstone in tombstones)
