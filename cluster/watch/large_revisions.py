"""Fetches the events of *large revisions*: those that delete very many keys or have very large values.

Apply sends such a deletion as a single change, a range tombstone (storage/mvcc/range_tombstones.py). Watchers of other
keys are not affected. A watcher of its keys stops before its revision, and gets all events of that revision together:

    tombstone ──▶ its watchers wait ──▶ the revision's changes, from apply, in slices ──▶ one response for each watcher
                                         other watchers are served in between

The watcher then catches up as usual. One revision is fetched at a time, for all watchers that wait for it.
A revision with very large values is fetched in the same way (storage.mvcc.history.events).

The events are held in memory, once for each WatchSpec (a watch's range and options), up to SIZES.revision_events bytes.
Beyond that, the events of the WatchSpec with the most bytes are dropped. Its watchers wait for another fetch, or are
cancelled if their events alone exceed the limit. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from cluster.watch.broadcast import ParsedChange, WatchSpec, event_field
from cluster.watch.encoding import IS_FRAGMENT, encode_response
from cluster.watch.range_index import RangeIndex
from cluster.watch.streams import Response, Watcher, WatcherState
from storage import protobuf
from storage.mvcc.history import WHOLE_REVISION
from storage.mvcc.range_tombstones import RangeTombstone
from storage.sizes.memory import SIZES


class FetchedRevision(NamedTuple):
    """A watcher and its encoded events of a revision, in parts."""

    watcher: Watcher
    revision: int
    events: int
    parts: Sequence[bytes]

    def responses(self, header: bytes, bytes_max: int) -> list[Response]:
        """The response with these events, or its fragments if the watcher has asked for them. Empty without events."""
        if not self.events:
            return []
        if not self.watcher.fragment:
            return [encode_response(header, self.watcher.id, self.parts)]
        fragments: list[list[bytes]] = [[]]
        size = 0
        for part in self.parts:
            if fragments[-1] and size + len(part) > bytes_max:
                fragments.append([])
                size = 0
            fragments[-1].append(part)
            size += len(part)
        marked = [encode_response(header, self.watcher.id, parts, IS_FRAGMENT) for parts in fragments[:-1]]
        return [*marked, encode_response(header, self.watcher.id, fragments[-1])]


class LargeRevisions:
    """The watchers that wait for a large revision, and the revision that is being fetched."""

    def __init__(self) -> None:
        self.waiting: dict[Watcher, int] = {}
        """The watchers that wait for a large revision, each with that revision."""
        self.ready: dict[Watcher, FetchedRevision] = {}
        """The fetched events for each watcher, kept until they have been sent. No new fetch begins before this is
        empty."""
        self.fetching = 0
        """The revision that is being fetched, 0 for none."""
        self._recipients: list[Watcher] = []
        self._specs: RangeIndex[WatchSpec] = RangeIndex()
        self._events: dict[WatchSpec, list[bytes]] = {}
        self._counts: dict[WatchSpec, int] = {}
        self._bytes: dict[WatchSpec, int] = {}

    def restart(self) -> None:
        """Abandon the running fetch, because the session with apply has ended. The next session fetches it again."""
        self.waiting.update(dict.fromkeys(self._recipients, self.fetching))
        self.fetching = 0
        self._recipients = []
        self._events = {}

    def begin(self) -> int:
        """Begin to fetch the lowest revision that a watcher waits for. Returns it, or 0 if no watcher waits."""
        # Drop the entries of watchers that were closed, or no longer need this revision next.
        waiting = {
            watcher: revision
            for watcher, revision in self.waiting.items()
            if watcher.next == revision and watcher.state is not WatcherState.CLOSED
        }
        self.fetching = min(waiting.values(), default=0)
        self._recipients = [watcher for watcher, revision in waiting.items() if revision == self.fetching]
        self.waiting = {watcher: revision for watcher, revision in waiting.items() if revision != self.fetching}
        self._specs = RangeIndex()
        self._events = {watcher.spec: [] for watcher in self._recipients}
        self._counts = dict.fromkeys(self._events, 0)
        self._bytes = dict.fromkeys(self._events, 0)
        for spec in self._events:
            self._specs.add(spec.key, spec.end, spec)
        return self.fetching

    def add_changes(self, changes: Sequence[ParsedChange], bytes_max: int) -> list[tuple[Watcher, str]]:
        """Encode and store the next changes of the revision, for each WatchSpec that they match.

        `bytes_max` is the size limit of a fragment. Returns the watchers that must be cancelled because their events
        exceed the memory limit, each with the reason.
        """
        by_spec: dict[WatchSpec, list[bytes]] = {}
        for change in changes:
            for interval in self._specs.containing(change.key):
                for spec in interval.values:
                    if change.kind not in spec.filters:
                        by_spec.setdefault(spec, []).append(event_field(change, spec.prev_kv))
        for spec, events in by_spec.items():
            self._events[spec] += _joined(events, bytes_max)
            self._counts[spec] += len(events)
            self._bytes[spec] += sum([len(event) for event in events])
        return self._shrink() if sum(self._bytes.values()) > SIZES.revision_events else []

    def _shrink(self) -> list[tuple[Watcher, str]]:
        """Drop the events of the largest WatchSpecs until the rest fits.

        Returns the watchers to cancel, with the reason.
        """
        sizes = self._bytes
        total = sum(self._bytes.values())
        dropped: dict[WatchSpec, int] = {}
        for spec in sorted(sizes, key=lambda candidate: sizes[candidate], reverse=True):
            if total <= SIZES.revision_events:
                break
            dropped[spec] = sizes.pop(spec)
            total -= dropped[spec]
            del self._events[spec]
            self._specs.remove(spec.key, spec.end, spec)
        reason = (
            f"kvorum: the events of revision {self.fetching} exceed {SIZES.revision_events} bytes: "
            "watch fewer keys, or without prev_kv, or from a later revision"
        )
        cancelled: list[tuple[Watcher, str]] = []
        for watcher in self._recipients:
            if dropped.get(watcher.spec, 0) > SIZES.revision_events:
                cancelled.append((watcher, reason))
            elif watcher.spec in dropped:
                self.waiting[watcher] = self.fetching
        self._recipients = [watcher for watcher in self._recipients if watcher.spec not in dropped]
        return cancelled

    def end(self) -> list[Watcher]:
        """End the fetch, because the revision is complete or compacted, and put each watcher's events into `ready`.

        Returns these watchers.
        """
        watchers = self._recipients
        revision = self.fetching
        self._recipients = []
        self.fetching = 0
        self.ready = {
            watcher: FetchedRevision(watcher, revision, self._counts[watcher.spec], self._events[watcher.spec])
            for watcher in watchers
        }
        self._events = {}
        self._counts = {}
        return watchers


def affects(tombstone: RangeTombstone, spec: WatchSpec) -> bool:
    """Whether watchers of this spec must fetch the revision of the tombstone."""
    # WHOLE_REVISION marks a placeholder for an oversized revision, which can contain puts too.
    wanted = protobuf.DELETE not in spec.filters or tombstone.start == WHOLE_REVISION
    return wanted and spec.overlaps(tombstone.start, tombstone.end)


def _joined(events: list[bytes], bytes_max: int) -> list[bytes]:
    """Concatenate the events into few parts, none larger than `bytes_max` unless it is a single event."""
    parts = []
    begin = 0
    size = 0
    for at, event in enumerate(events):
        if size + len(event) > bytes_max and at > begin:
            parts.append(b"".join(events[begin:at]))
            begin = at
            size = 0
        size += len(event)
    return [*parts, b"".join(events[begin:])]
