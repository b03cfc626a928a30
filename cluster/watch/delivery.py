"""Delivery: tracks the position of every watcher, and decides what it is sent.

    new changes ──▶ ring ──▶ one publication for each group of watchers      (cluster/watch/broadcast.py)
                     │  └──▶ the synced watchers whose range holds a changed key
                     └─────▶ watchers that are behind, until they have reached `head`
    older changes, from apply's history ──▶ watchers that are further behind than the ring reaches

A watcher is *synced* if it has been sent everything up to `head`, else *behind* (WatcherState). `next` is the first
revision that it has not been sent; it advances only when a message that covers all revisions before its new value has
been handed to ZeroMQ. A watcher becomes synced only when a message has covered `head`, with no new changes in between.

An index of ranges finds the watchers of a change, so the cost of a change is proportional to its watchers. A synced
watcher without a match is not touched. Its `next` then falls behind `head` and is treated as `head + 1`, until the
watcher is sent something or the session with apply ends.

A client that doesn't read costs the few messages that its queue holds. Its watchers are then behind, and are tried
again at every tick. A turn visits only the watchers that can be sent something. It skips those that wait for their
client or for apply's history: after a mass reconnect there can be 100,000 of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from cluster.config.identity import Node
from cluster.ipc.message_types import History, RevisionPart
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.broadcast import Groups, ParsedChange, WatchSpec, event_field
from cluster.watch.clients import WatchClients
from cluster.watch.large_revisions import FetchedRevision, LargeRevisions
from cluster.watch.range_index import Interval
from cluster.watch.ring import Ring
from cluster.watch.streams import (
    Response,
    Stream,
    Watcher,
    WatcherState,
    encode_response,
    encode_responses,
    parse_changes,
    shared_record,
)
from kvorum import etcd_pb2 as pb
from storage.failpoint import hit
from storage.keyspace import Change
from storage.mvcc.range_tombstones import RangeTombstone

HISTORY_BYTES = 1 << 20
RING_BYTES = 8 << 20
CATCH_UP_BYTES = 8 << 20
"""The limit for what is sent from the ring in one turn."""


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
        self.node, self.metrics, self.clients, self.groups = node, metrics, clients, groups
        self.publish, self.response_bytes_max = publish, response_bytes_max
        self.head = 0  # every change up to here has arrived in this session
        self.compacted = 0
        self.term = 0
        self.ring = Ring(RING_BYTES)
        self.large = LargeRevisions()

    def restart(self, head: int, compacted: int, term: int, *, keep_ring: bool) -> None:
        """Begin a new session with apply, which sends the changes after `head`. Watchers that lack earlier ones get
        them from history."""
        after_old_head = self.head + 1
        if self.head != head:
            self.groups.restart(after_old_head, head)
        if self.head != head or not keep_ring:
            self.ring.restart(head)
        self.head, self.compacted, self.term = head, compacted, term
        self.large.restart()
        for stream in self.clients.streams.values():
            for watcher in stream.watchers.values():
                if watcher.state is WatcherState.SYNCED:
                    watcher.next = max(watcher.next, after_old_head)
                self.update_state(watcher)

    def update_state(self, watcher: Watcher, *, stalled: bool = False) -> None:
        """Set the state that follows from the watcher's position. `stalled`: its stream has just refused a response."""
        if watcher.next > self.head:
            self.clients.set_state(watcher, WatcherState.SYNCED)
        elif stalled or watcher.state is WatcherState.STALLED:
            self.clients.set_state(watcher, WatcherState.STALLED)
        else:
            self.clients.set_state(watcher, WatcherState.CATCHING_UP)

    def is_current(self, watcher: Watcher) -> bool:
        """Whether the watcher is exactly at `head`, so that it can be sent a progress notification."""
        return watcher.state is WatcherState.SYNCED and watcher.next <= self.head + 1

    # ---- new changes

    def deliver(self, new: list[Change], revision: int, now: int) -> None:
        """Send all changes after `head` up to `revision` to the synced watchers. `now` counts ticks."""
        first, self.head = self.head + 1, revision
        tombstones: list[RangeTombstone] = []
        parsed = parse_changes(new, tombstones)
        self.ring.add(parsed, revision)
        changes = self.without_compacted_prev(parsed)
        hit("watchBeforeSend")
        if self.groups.exist:
            header = self.node.header(revision, self.term)
            for frame in self.groups.publications(changes, revision, header, now, tombstones):
                self.publish(frame)
        found: dict[Interval[Watcher], list[ParsedChange]] = {}
        if tombstones:
            self._add_tombstones(tombstones)
            found = {interval: [] for interval in self.clients.ranges.all() if _in_any(interval, tombstones)}
        large = set(found)
        for change in changes:
            for interval in self.clients.ranges.containing(change.key):
                found.setdefault(interval, []).append(change)
        for interval, matching in found.items():
            shared: dict[tuple[bytes, WatchSpec], list[Watcher]] = {}
            for watcher in list(interval.values):
                if watcher.state is WatcherState.SYNCED:
                    watcher.next = max(watcher.next, first)
                    if watcher.stream.accepts_shared and watcher.next == first and interval not in large:
                        shared.setdefault((watcher.stream.key.identity, watcher.spec), []).append(watcher)
                    else:
                        self.send(watcher, matching, revision)
            for (identity, spec), watchers in shared.items():
                self._send_shared(identity, spec, watchers, matching, revision)

    def without_compacted_prev(self, changes: Sequence[ParsedChange]) -> Sequence[ParsedChange]:
        """The changes, without previous states that are compacted. As in etcd, a change at or before the compacted
        revision has none. Otherwise a response would depend on whether this process happened to fetch the state for
        another watcher."""
        if not changes or changes[0].revision > self.compacted:
            return changes
        return [replace(one, prev=b"") if one.revision <= self.compacted else one for one in changes]

    # ---- watchers that are behind

    def catch_up(self) -> None:
        """Send missing changes from the ring to the watchers that are behind."""
        clients, budget = self.clients, CATCH_UP_BYTES
        for watcher in list(clients.catching_up):
            while watcher.state is WatcherState.CATCHING_UP:
                if watcher.stream.paused:
                    clients.set_state(watcher, WatcherState.PAUSED)
                elif watcher.next <= self.ring.floor:
                    clients.set_state(watcher, WatcherState.AWAITING_HISTORY)
                elif budget <= 0:
                    return
                else:
                    changes, covered, size = self.ring.since(watcher.next, HISTORY_BYTES)
                    budget -= size
                    self.send(watcher, self.without_compacted_prev(changes), covered)

    def oldest_missing(self) -> int:
        """The first revision that must be fetched from apply; 0 if there is none."""
        return min((watcher.next for watcher in self.clients.awaiting_history), default=0)

    def oldest_needed(self) -> int:
        """The first revision that a current watcher, or a subscriber who is repairing a gap, has not been sent."""
        return min([self.head + 1, *self.groups.gaps(), *[watcher.next for watcher in self.clients.current]])

    def on_history(self, item: History) -> None:
        """Send a slice of apply's history to the watchers that need it. Cancel those whose next revision is compacted,
        but a current one only if apply no longer has that revision."""
        clients, swept = self.clients, item.covered < item.first
        if item.first < item.compacted:
            self.compacted = item.compacted
            for watcher in [w for w in clients.awaiting_history if w.next < item.compacted]:
                if watcher not in clients.current or (swept and watcher.next <= item.first):
                    self.cancel_compacted(watcher)
        if swept:
            return
        tombstones: list[RangeTombstone] = []
        changes = self.without_compacted_prev(parse_changes(item.changes, tombstones))
        if tombstones:
            self._add_tombstones(tombstones)
        for watcher in [w for w in self.clients.awaiting_history if item.first <= w.next <= item.covered]:
            self.send(watcher, changes, item.covered)

    def cancel_compacted(self, watcher: Watcher) -> None:
        """Cancel a watcher whose next revision is compacted. The response includes the compaction revision."""
        self._cancel(watcher, pb.WatchResponse(header=self.header(0), compact_revision=self.compacted))

    def _cancel(self, watcher: Watcher, response: pb.WatchResponse) -> None:
        """Does nothing if the watcher has ended meanwhile: its id might have been reused."""
        if watcher.state is not WatcherState.CLOSED:
            self.clients.remove(watcher)
            response.watch_id, response.canceled = watcher.id, True
            self.clients.respond(watcher.stream, response)

    # ---- sending

    def send(self, watcher: Watcher, changes: Sequence[ParsedChange], covered: int) -> None:
        """Send the watcher its missing events. `changes` must include all changes in its range from its `next` to
        `covered`. Stop before a revision that deletes very many of its keys."""
        large = self.large.first(watcher, covered) if self.large.tombstones else 0
        if large:
            covered = large - 1
            changes = [one for one in changes if one.revision < large]
        matching = [one for one in changes if one.revision >= watcher.next and watcher.matches(one.kind, one.key)]
        if matching:
            watcher.idle_ticks = 0
            self.metrics.events.add(len(matching))
        for messages, last in self.encode(watcher, matching, covered):
            if messages and not self.clients.send(watcher.stream, messages):
                self.update_state(watcher, stalled=True)
                return
            watcher.next = max(watcher.next, last + 1)
        self.update_state(watcher)
        if watcher.next == large and watcher.state is not WatcherState.CLOSED:
            self.clients.set_state(watcher, WatcherState.AWAITING_REVISION)
            self.large.waiting[watcher] = large

    # ---- revisions that delete very many keys

    def _add_tombstones(self, tombstones: Sequence[RangeTombstone]) -> None:
        self.large.add_tombstones(tombstones, min(self.compacted, self.ring.floor + 1))

    def on_revision_part(self, item: RevisionPart) -> None:
        """Handle the next changes of the large revision that is being fetched."""
        for watcher, reason in self.large.add_changes(
            self.without_compacted_prev(parse_changes(item.changes)), self.response_bytes_max
        ):
            self._cancel(watcher, pb.WatchResponse(header=self.header(), cancel_reason=reason))
        if item.more:
            return
        watchers = self.large.end()
        if item.revision < item.compacted:
            self.large.ready.clear()
            self.compacted = item.compacted
            for watcher in watchers:
                self.cancel_compacted(watcher)

    def send_large(self) -> None:
        """Send watchers their events of a large revision: about CATCH_UP_BYTES per turn, but at least one watcher's."""
        budget = CATCH_UP_BYTES
        while self.large.ready and budget > 0:
            ready = self.large.ready.popleft()
            budget -= sum(map(len, ready.parts))
            self._send_ready(ready)

    def _send_ready(self, ready: FetchedRevision) -> None:
        watcher = ready.watcher
        if watcher.state is WatcherState.CLOSED or watcher.next != ready.revision:
            return
        responses = ready.responses(self.node.header(self.head, self.term), self.response_bytes_max)
        sent = not responses or self.clients.send(watcher.stream, responses)
        if sent:
            watcher.next = ready.revision + 1
            watcher.idle_ticks = 0
            self.metrics.events.add(ready.events)
        self.update_state(watcher, stalled=not sent)

    # ---- encoding

    def encode(
        self, watcher: Watcher, changes: Sequence[ParsedChange], covered: int
    ) -> Iterable[tuple[list[Response], int]]:
        header = self.node.header(self.head, self.term)
        return encode_responses(watcher, changes, covered, header, self.response_bytes_max)

    def _send_shared(
        self,
        identity: bytes,
        spec: WatchSpec,
        watchers: list[Watcher],
        changes: Sequence[ParsedChange],
        covered: int,
    ) -> None:
        """Like `send`, for watchers of one client with the same spec, whose `next` is the first of `changes`."""
        events = [event_field(one, spec.prev_kv) for one in changes if one.kind not in spec.filters]
        if not events:
            return  # they stay synced
        together = [w for w in watchers if not (w.stream.paused or w.stream.unsent)]
        if len(together) < 2 or sum(map(len, events)) > self.response_bytes_max:
            together = []
        for watcher in watchers if not together else [w for w in watchers if w.stream.paused or w.stream.unsent]:
            self.send(watcher, changes, covered)
        if not together:
            return
        record = shared_record(together, self.node.header(self.head, self.term), events)
        sent = self.clients.send_shared(identity, record)
        if sent is None:
            return
        self.metrics.events.add(len(events) * len(together) if sent else 0)
        for watcher in together:
            if sent:
                watcher.idle_ticks = 0
                watcher.next = covered + 1
            self.update_state(watcher, stalled=not sent)

    def send_progress(self, watcher: Watcher) -> None:
        """Send an empty response. Everything up to the revision in its header has been sent."""
        self.clients.send(watcher.stream, [encode_response(self.node.header(self.head, self.term), watcher.id, [])])

    def progress_of(self, stream: Stream) -> list[Response]:
        """A progress notification for each watcher of the stream that is at `head`."""
        header = self.node.header(self.head, self.term)
        return [encode_response(header, one.id, []) for one in stream.watchers.values() if self.is_current(one)]

    def header(self, revision: int | None = None) -> pb.ResponseHeader:
        """A response header. `revision` defaults to `head`."""
        raw = self.node.header(self.head if revision is None else revision, self.term)
        return pb.WatchResponse.FromString(raw).header


def _in_any(interval: Interval[Watcher], tombstones: Sequence[RangeTombstone]) -> bool:
    """Whether the range has watchers, and overlaps one of the range tombstones."""
    if not interval.values:
        return False
    spec = next(iter(interval.values)).spec
    return any(spec.overlaps(tombstone.start, tombstone.end) for tombstone in tombstones)
