"""Broadcasts: watchers that watch the same keys form a group, and each change is published once for the whole group.

    the second WatchCreate{broadcast} with the same range, filters and prev_kv ──▶ a group; the response has its topic
    a client subscribes to the topic ──▶ an empty publication reports the group's position
    changes ──▶ one publication for each group ──▶ libzmq copies it to every subscriber

A publication covers the revisions from `first` to `last`, both included, and holds every event of the group in them.
`first` is the revision after the group's previous event. A client therefore sees by the revisions alone whether it has
missed a publication: the next revision that it needs is below `first`. It then fetches the missing events from a watch
stream. No process or connection ids are needed, and a restart is a gap like any other. A client that has all
events so far, from any source, can continue with the next publication.

An empty publication covers revisions without an event of the group. It is sent when a group has had no event for some
time, so that clients also notice a gap at the end, or a publisher that is gone. Events that exceed
PUBLICATION_BYTES_MAX together are not published. The subscribers see a gap instead, and fetch the events from streams.
Such a gap is this process's doing, so it is remembered for GAP_TICKS, and a subscriber who comes to repair it counts as
current: a compaction does not cancel its watch. A *range tombstone*, which deletes many keys as one change, also
leaves such a gap.

Access: a client can subscribe to a group only if it knows the topic, 16 random bytes that are sent only in the response
to a WatchCreateRequest, to a client that is authorized to read the whole range. A subscription to anything else
receives nothing (cluster/ipc/subscribers.py). A group lives while it has subscribers, and GRACE_TICKS longer for
clients that are about to subscribe.

A subscribed client keeps no stream open, so this process cannot identify the subscribers. It records the users
who were given the topic, the group's *readers*. If one of them loses read access to the range, the group gets a new
topic:

    old topic ──ENDED──▶ all subscribers see a gap ──▶ each opens a stream ──▶ authorized: missed events, new topic
                                                                            └▶ unauthorized: refused

Nothing else is published to the old topic, so remaining subscriptions to it are harmless. If ENDED is lost, a client
notices that publications have stopped. Other groups are not affected, and granting permissions changes nothing.

Cost: an index of ranges finds the groups of a change (cluster/watch/range_index.py), so the other groups cost nothing.
Pure: the caller supplies the random topics.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from cluster.ipc.owners import Owner
from cluster.watch.range_index import RangeIndex
from storage import tags
from storage.mvcc.range_tombstones import RangeTombstone
from storage.protobuf import DELETE, varint

HEAD = struct.Struct("<16sQQ")
"""The head of a publication: topic, `first`, `last`. A WatchResponse without watch_id follows, or nothing."""
TOPIC_BYTES = 16
ENDED = (1 << 64) - 1
"""The value of `first` and `last` in a topic's final publication. No client has reached it, so all see a gap."""
GROUPS_MAX = 10_000
"""The most groups at a time, because each costs a publication every few seconds.

A watcher that would need a further group gets no topic, and is served on its stream.
"""
PUBLICATION_BYTES_MAX = 1 << 20
"""The most bytes of events in one publication.

libzmq limits the queue of a subscriber only in messages, so this limits the memory that a stopped subscriber holds.
"""
GRACE_TICKS = 100
GAP_TICKS = 20
IDLE_TICKS = 10
"""The number of ticks without a publication after which a group gets an empty one, if its last publication does not
cover the newest revision."""
HEARTBEAT_TICKS = 30
"""The interval at which an idle group gets an empty publication. Groups are checked every IDLE_TICKS."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class ParsedChange:
    """One change of a key, with its kind (PUT or DELETE) and key decoded, so that its watchers can be found.

    `event` is the encoded Event. `prev` is the key's encoded previous state, or b"".
    """

    revision: int
    kind: int
    key: bytes
    event: bytes
    prev: bytes

    def __init__(self, revision: int, kind: int, key: bytes, event: bytes, prev: bytes) -> None:
        self.revision = revision
        self.kind = kind
        self.key = key
        self.event = event
        self.prev = prev


class WatchSpec(NamedTuple):
    """The keys and events that a watcher asks for.

    `end` is None for a single key, and b"" for an open range. `filters` has the event types to omit.
    """

    key: bytes
    end: bytes | None
    filters: frozenset[int]
    prev_kv: bool

    @property
    def stop(self) -> bytes | None:
        """The exclusive end of the watched range, or None if it has no end."""
        return self.key + b"\0" if self.end is None else self.end or None

    def overlaps(self, start: bytes, end: bytes | None) -> bool:
        """Whether a key in [start, end) can be in the range. `end` None means unbounded."""
        if end is not None and self.key >= end:
            return False
        return start <= self.key if self.end is None else not self.end or start < self.end


class Gap(NamedTuple):
    """A run of a group's events, from revision `first` on, that was not published.

    The group had no events from revision `quiet_since` up to `first`. `tick` is when the gap arose.
    """

    quiet_since: int
    first: int
    tick: int


class Group:
    """The watchers of one WatchSpec.

    last_event: the group has no event after this revision, as far as this process knows.
    covered: the last revision that a publication has covered.
    readers: the users who were given the topic.
    gaps: the runs of events that were not published in the last GAP_TICKS, in order.
    """

    __slots__ = ("covered", "gaps", "last_event", "published_at", "readers", "spec", "subscribed", "topic", "wanted_at")

    def __init__(self, spec: WatchSpec, topic: bytes, head: int, now: int) -> None:
        self.spec = spec
        self.topic = topic
        self.last_event = head
        self.covered = head
        self.readers: set[Owner] = set()
        self.gaps: deque[Gap] = deque()
        self.subscribed = False
        self.wanted_at = now  # tick at which a client was last given the topic, or the last subscriber left
        self.published_at = now

    def publication(self, last: int, payload: bytes, now: int) -> bytes:
        """Encode the next publication, which covers the revisions up to `last`, and record that it was published."""
        frame = HEAD.pack(self.topic, self.last_event + 1, last) + payload
        self.covered = last
        self.published_at = now
        return frame


class Groups:
    """All groups of this watch process. `now` counts ticks, and `head` is the newest revision that the process has.

    Args:
      new_topic: returns 16 bytes that can't be guessed.
    """

    def __init__(self, new_topic: Callable[[], bytes]) -> None:
        self._new_topic = new_topic
        self._by_spec: dict[WatchSpec, Group] = {}
        self._by_topic: dict[bytes, Group] = {}
        self._ranges: RangeIndex[Group] = RangeIndex()
        self._due: dict[int, list[Group]] = {}  # by the tick at which they are checked next
        self._gaps: deque[tuple[Gap, Group]] = deque()  # of all groups, in order
        self._now = 0

    def __len__(self) -> int:
        return len(self._by_spec)

    @property
    def subscribed(self) -> bool:
        """Whether any group has a subscriber."""
        return any(group.subscribed for group in self._by_topic.values())

    def join(self, spec: WatchSpec, head: int, now: int, *, create: bool) -> Group | None:
        """Find or create the group of `spec`.

        Returns None if there is no such group, and `create` is false or GROUPS_MAX is reached.
        """
        group = self._by_spec.get(spec)
        if group is None:
            if not create or len(self._by_spec) >= GROUPS_MAX:
                return None
            group = Group(spec, self._new_topic(), head, now)
            self._due.setdefault(now + IDLE_TICKS, []).append(group)
            self._by_spec[spec] = group
            self._by_topic[group.topic] = group
            self._ranges.add(spec.key, spec.end, group)
        group.wanted_at = now
        return group

    @property
    def topics(self) -> Container[bytes]:
        return self._by_topic

    def revoke_topics(self, may_read: Callable[[Owner, WatchSpec], bool], now: int) -> list[bytes]:
        """Replace the topic of each group that has a reader who has lost access to its range.

        Returns the final publications of the old topics.
        """
        groups = self._by_spec.values()
        revoked = [group.topic for group in groups if not all(may_read(reader, group.spec) for reader in group.readers)]
        return [last for topic in revoked for last in self.replace_topic(topic, now)]

    def add_reader(self, topic: bytes, reader: Owner) -> None:
        """Record that a user was given this topic, or might be receiving it."""
        group = self._by_topic.get(topic)
        if group is not None:
            group.readers.add(reader)

    def replace_topic(self, topic: bytes, now: int) -> list[bytes]:
        """Give the group a new topic. Returns the final publication of the old one, if it has subscribers."""
        group = self._by_topic.pop(topic, None)
        if group is None:
            return []
        group.topic = self._new_topic()
        self._by_topic[group.topic] = group
        group.readers.clear()
        had_subscribers = group.subscribed
        group.subscribed = False
        group.wanted_at = now
        return [HEAD.pack(topic, ENDED, ENDED)] if had_subscribers else []

    def restart(self, first: int, head: int) -> None:
        """Make all subscribers see a gap from revision `first` to `head`, whose changes this process has missed."""
        for group in self._by_topic.values():
            self._omit(group, first, head)

    def _omit(self, group: Group, first: int, last: int) -> None:
        """Record that the group's events from revision `first` to `last` are not published."""
        if group.subscribed:
            group.gaps.append(Gap(group.last_event + 1, first, self._now))
            self._gaps.append((group.gaps[-1], group))
        group.last_event = last

    def gaps(self) -> list[int]:
        """The first revision of each gap that arose in the last GAP_TICKS. Subscribers may be about to fetch it."""
        return [gap.first for gap, _ in self._gaps]

    def repair_from(self, spec: WatchSpec, revision: int) -> int:
        """The revision from which to send events to a subscriber who has seen a gap, and asks for them from `revision`
        on.

        It is later than `revision` if the group is known to have had no events in between. Returns 0 if no recent gap
        of this process explains the request.
        """
        group = self._by_spec.get(spec)
        if group is None:
            return 0
        for gap in reversed(group.gaps):
            if gap.quiet_since <= revision:
                return max(gap.first, revision)
        return 0

    def subscribe(self, topic: bytes, head: int, now: int) -> bytes | None:
        """Record a subscriber. Returns the publication that confirms it; None if there is no such topic."""
        group = self._by_topic.get(topic)
        if group is None:
            return None
        group.subscribed = True
        return group.publication(head, b"", now)

    def unsubscribe(self, topic: bytes, now: int) -> None:
        """Record that the last subscriber of a topic has left."""
        group = self._by_topic.get(topic)
        if group is not None:
            group.subscribed = False
            group.wanted_at = now

    @property
    def exist(self) -> bool:
        """Whether there is any group."""
        return bool(self._by_spec)

    def publications(
        self,
        changes: Sequence[ParsedChange],
        last: int,
        header: bytes,
        now: int,
        tombstones: Sequence[RangeTombstone] = (),
    ) -> Iterator[bytes]:
        """Yield a publication for each subscribed group that has events in `changes`, and advance the groups'
        positions.

        `changes` are all new changes up to revision `last`. `header` is a WatchResponse's header. If a group's events
        are too large, or one of the range `tombstones` deletes keys that it watches, its publication is empty. Its
        subscribers then see a gap, and fetch the events from streams.
        """
        by_group: dict[Group, list[ParsedChange]] = {}
        for change in changes:
            for interval in self._ranges.containing(change.key):
                for group in interval.values:
                    if change.kind not in group.spec.filters:
                        by_group.setdefault(group, []).append(change)
        for tombstone in tombstones:
            for group in self._by_spec.values():
                if DELETE not in group.spec.filters and group.spec.overlaps(tombstone.start, tombstone.end):
                    self._omit(
                        group, min([tombstone.main, *[event.revision for event in by_group.pop(group, [])]]), last
                    )
                    if group.subscribed:
                        yield group.publication(last, b"", now)
        for group, events in by_group.items():
            if group.subscribed:
                fields = [event_field(event, group.spec.prev_kv) for event in events]
                if sum([len(field) for field in fields]) <= PUBLICATION_BYTES_MAX:
                    yield group.publication(last, b"".join([header, *fields]), now)
                else:
                    self._omit(group, events[0].revision, events[-1].revision)
                    yield group.publication(last, b"", now)
            group.last_event = events[-1].revision

    def tick(self, head: int, now: int) -> list[bytes]:
        """Return the empty publications that are due, and forget the groups that have been unused for GRACE_TICKS."""
        self._now = now
        while self._gaps and now - self._gaps[0][0].tick > GAP_TICKS:
            self._gaps.popleft()[1].gaps.popleft()
        publications: list[bytes] = []
        kept = []
        # Each group is checked once in IDLE_TICKS, counted from its creation.
        checked = [group for tick in sorted(self._due) if tick <= now for group in self._due.pop(tick)]
        for group in checked:
            if not group.subscribed and now - group.wanted_at > GRACE_TICKS:
                self._forget(group)
                continue
            kept.append(group)
            silent = now - group.published_at
            if group.subscribed and (silent >= HEARTBEAT_TICKS or (silent >= IDLE_TICKS and group.covered < head)):
                publications.append(group.publication(head, b"", now))
        if kept:
            self._due.setdefault(now + IDLE_TICKS, []).extend(kept)
        return publications

    def clear(self) -> None:
        """Forget all groups."""
        for group in list(self._by_spec.values()):
            self._forget(group)
        self._due.clear()

    def _forget(self, group: Group) -> None:
        spec = group.spec
        del self._by_spec[spec], self._by_topic[group.topic]
        self._ranges.remove(spec.key, spec.end, group)


def event_field(change: ParsedChange, prev_kv: bool) -> bytes:
    """Encode a change as the `events` field of a WatchResponse, with the key's previous state if `prev_kv` is set."""
    return event_fields([change], prev_kv)


def event_fields(changes: list[ParsedChange], prev_kv: bool) -> bytes:
    """Encode each change as `event_field` describes, and join them. Each value is copied only once."""
    parts: list[bytes] = []
    for change in changes:
        event = change.event
        prev = change.prev if prev_kv else b""
        prev_head = tags.EVENT_PREV_KV + varint(len(prev)) if prev else b""
        parts.append(tags.WATCH_RESPONSE_EVENTS)
        parts.append(varint(len(event) + len(prev_head) + len(prev)))
        parts.append(event)
        if prev:
            parts.append(prev_head)
            parts.append(prev)
    return b"".join(parts)
