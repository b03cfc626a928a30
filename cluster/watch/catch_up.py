"""Watchers that are behind catch up together, in *passes* over the ring and over apply's history.

    a pass:   ──slice──slice──slice──────────slice──slice──▶ head: its bundles move to the scan of new changes
                ▲        ▲     (skipped: no    ▲
                watchers join at their `next`   watcher)

`head` is the newest revision, and the ring holds the latest changes in memory. A pass has a *scan*, the set of its
watchers, in *bundles* by client and WatchSpec (cluster/watch/streams.py). It reads the changes in batches, *slices*.
A watcher's `next` is the first revision that it lacks. `ring.added` is the total size of all changes that this process
has received, so the difference between two of its values is how much was written in between.

A pass reads each change once, and an index finds the watchers of it. So it costs the changes plus the matches, however
many watchers it has. It waits for no client: a watcher that cannot keep up leaves, and joins again later.

A pass works like an elevator that only goes up. A watcher whose revision it has already passed waits for the next pass,
together with all others that were late. So late watchers neither delay the early ones nor wait for more than one pass.
There is a *lane* of passes for each order of magnitude of the distance from `head`, so a watcher that is slightly
behind does not wait for a long pass. All passes together get one share of the scheduler's time, and only one at a time
requests history from apply.

A watcher must be faster than the writes, however long it waits for apply, for a pass or for its client. So a slice
grows by a multiple of what was written since the pass's last slice. If the pass skips ahead to a watcher that has been
in a pass before, the writes since it joined that earlier pass count instead. Reading a slice takes apply's time, which
slows the writers down. Watchers that have left a pass come back in lanes of their own: they tend to leave again, and
would get only one slice for each long pass of new watchers.

A pass with few watchers asks apply only for the changes that they watch (storage/mvcc/selected_history.py). A watcher
of other changes that arrives while such a slice is being fetched is late for that slice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import NamedTuple

from cluster.ipc.message_types import History
from cluster.scheduler import Share
from cluster.watch.broadcast import ParsedChange, WatchSpec
from cluster.watch.delivery import Delivery
from cluster.watch.encoding import parse_changes
from cluster.watch.streams import NEVER, Scan, Watcher, WatcherState
from storage.mvcc.range_tombstones import RangeTombstone
from storage.mvcc.selected_history import Selected, pack
from storage.protobuf import DELETE, PUT

SLICE_BYTES = 256 << 10
"""The size of a slice of changes while nothing is written.

Handling such a slice takes about as long as one turn of a process's loop.
"""
SLICE_BYTES_MAX = 16 << 20
"""The size up to which writes can enlarge a slice of changes (HistoryRequest.bytes_max)."""
SPEED = 3
"""The factor by which catching up must outpace the writes: a slice grows by this multiple of the bytes written.

It allows for slices that are read in vain, because a client was not ready.
"""
STEP_WATCHERS = 64
NEAR_REVISIONS = 64
"""The unit of a watcher's distance from `head`, by which its lane is chosen.

The first lane is for distances below twice this. Each further lane reaches four times as far.
"""
SELECTING_WATCHERS = 256
"""The most watchers for which a pass asks apply only for the watched changes. With more, it reads all changes.

This limit, SELECTED_SPECS and SELECTION_BYTES bound the work of selecting, for each slice.
"""
SELECTED_SPECS = 32
"""The most WatchSpecs for which a pass asks apply only for the watched changes."""
SELECTION_BYTES = 64 << 10
"""The most bytes of watched keys for which a pass asks apply only for the watched changes."""

Waiting = list[tuple[int, int, Watcher]]
"""A heap of watchers, ordered by their `next` revision and then by arrival."""


def slice_bytes(written: int) -> int:
    """The size of the next slice, if `written` bytes of changes (Ring.added) have arrived since the last one."""
    return min(SLICE_BYTES + SPEED * written, SLICE_BYTES_MAX)


class Slice(NamedTuple):
    """The changes that a pass handles in one piece: all after the position of its scan, up to revision `covered`.

    If the first of these changes no longer exists, the slice is empty and `compacted` is the compaction revision.
    Otherwise `compacted` is 0.
    """

    changes: Sequence[ParsedChange]
    tombstones: Sequence[RangeTombstone]
    covered: int
    compacted: int


class Pass:
    """One run of a scan from an old revision up to `head`, with the watchers that wait to join it."""

    def __init__(self, lane: int, scan: Scan, waiting: Waiting, job: Share, written: int) -> None:
        self.lane = lane
        self.scan = scan
        self.job = job
        self.written = written  # Ring.added at the last slice
        self.waiting = waiting  # the watchers that wait to join the scan
        self.late: Waiting = []  # the watchers that wait for the next pass
        self.reached = scan.position  # a watcher can join if its `next` is greater
        self.slice: Slice | None = None  # taken, and not yet matched
        self.selected: set[WatchSpec] | None = None  # the specs that the requested slice is for; None for all
        self.unselected: Waiting = []  # the watchers of other specs that have arrived since that request


class CatchUp:
    """Runs the passes that bring watchers which are behind up to `head`."""

    def __init__(self, delivery: Delivery) -> None:
        self._delivery = delivery
        self._clients = delivery.clients
        self._share = Share(self._clients.scheduler.root)
        self._lanes: dict[int, Pass] = {}
        self._passes: dict[Pass, None] = {}  # also those that have left their lane
        self._fetching: deque[Pass] = deque()  # those that need history; it is requested for the first
        self._sequence = 0
        delivery.fall_behind = self._add

    def _add(self, watcher: Watcher) -> None:
        """Let a watcher that is behind wait for a pass, in the lane for its distance from `head`."""
        # Each distance, in powers of four, has two lanes: for new watchers, and for those that have left a pass.
        magnitude = ((self._delivery.head - watcher.next) // NEAR_REVISIONS).bit_length() // 2
        lane = 2 * magnitude
        if watcher.written != NEVER:  # it has left a pass
            lane += 1
        running = self._lanes.get(lane) or self._begin_in(lane, [])
        self._sequence += 1
        heap = running.waiting if watcher.next > running.reached else running.late
        if running.selected is not None and watcher.spec not in running.selected:
            heap = running.unselected
        heappush(heap, (watcher.next, self._sequence, watcher))

    def _begin_in(self, lane: int, waiting: Waiting) -> Pass:
        scan = Scan(0)
        scan.is_synced = False
        begun = self._lanes[lane] = self._begin(lane, scan, waiting)
        return begun

    def _begin(self, lane: int, scan: Scan, waiting: Waiting) -> Pass:
        begun = Pass(lane, scan, waiting, Share(self._share), self._delivery.ring.added)
        begun.job.step = lambda: self._step(begun)
        self._passes[begun] = None
        self._clients.scheduler.wake(begun.job)
        return begun

    def adopt(self, scan: Scan) -> None:
        """Start a pass for watchers that were synced, but have missed the changes between two sessions with apply.

        `scan` holds these watchers. The pass belongs to no lane, so no other watcher joins it.
        """
        self._begin(-1, scan, [])

    def oldest_needed(self) -> int:
        """The oldest revision that must still be sent to a watcher whose client keeps up. Compaction must not delete it
        yet."""
        # Only the passes that `adopt` has begun have a scan with `is_synced`.
        adopted = [running.scan.position + 1 for running in self._passes if running.scan.is_synced]
        return min([self._delivery.oldest_needed(), *adopted])

    def _slice_bytes(self, current: Pass) -> int:
        added = self._delivery.ring.added
        written = added - current.written
        current.written = added
        return slice_bytes(written)

    # ---- history

    @property
    def wanted(self) -> int:
        """The revision from which the next slice must be fetched from apply, or 0 if no pass needs one.

        The value stays the same until `on_history` gets that slice.
        """
        return self._fetching[0].scan.position + 1 if self._fetching else 0

    def wanted_bytes(self) -> int:
        """The size of the slice to request from apply, which is larger the more was written since the pass's last
        slice.

        Call it once for each request, because it resets that count of written bytes.
        """
        return self._slice_bytes(self._fetching[0])

    def select(self) -> bytes:
        """Choose and encode the WatchSpecs whose changes the next history request asks for; b"" for all changes."""
        current = self._fetching[0]
        _end_selection(current)  # in case the previous request was lost, and its selection is still set
        if len(current.scan.bundles) + len(current.waiting) > SELECTING_WATCHERS:
            return b""
        specs = {bundle.spec for bundle in current.scan.bundles.values()} | {item[2].spec for item in current.waiting}
        if len(specs) > SELECTED_SPECS or sum([len(one.key) + len(one.end or b"") for one in specs]) > SELECTION_BYTES:
            return b""
        current.selected = specs
        return pack([_selected(spec) for spec in specs])

    def on_history(self, item: History) -> None:
        """Give a slice of history from apply to the pass that has asked for it, and wake that pass."""
        delivery = self._delivery
        fetching = self._fetching.popleft()
        assert item.first == fetching.scan.position + 1
        if item.first < item.compacted:
            delivery.compacted = item.compacted
        # Apply has no changes to send, because a compaction has deleted revision `first`.
        if item.covered < item.first:
            self._take(fetching, Slice([], [], max(item.first, item.compacted - 1), max(item.compacted, 1)))
        else:
            tombstones: list[RangeTombstone] = []
            self._take(fetching, Slice(parse_changes(item.changes, tombstones), tombstones, item.covered, 0))
        self._clients.scheduler.wake(fetching.job)

    # ---- the steps of a pass

    def _step(self, current: Pass) -> bool:
        """Run one step of a pass: get its next slice, admit waiting watchers, and match the slice with the scan.

        A scan without watchers first skips ahead to the next one that waits. A scan that has reached `head` hands its
        watchers over to the scan of new changes. Returns False if the pass has ended, or waits for history from apply.
        """
        delivery = self._delivery
        scan = current.scan
        if current.slice is None:
            if not scan.bundles:
                if not current.waiting:
                    self._leave_lane(current)
                    del self._passes[current]
                    current.job.step = None
                    return False
                watcher = current.waiting[0][2]
                if watcher.state is WatcherState.CLOSED or watcher.next > delivery.head:
                    heappop(current.waiting)
                    if watcher.state is not WatcherState.CLOSED:
                        delivery.place(watcher)
                    return True
                scan.position = watcher.next - 1
                current.reached = max(current.reached, scan.position)
                if watcher.written != NEVER:
                    # The next slice grows by what was written since this watcher's last pass.
                    current.written = watcher.written
            first = scan.position + 1
            if first > delivery.head:
                self._take(current, Slice([], [], scan.position, 0))
            elif first > delivery.ring.floor:  # the changes are still in memory
                changes, covered = delivery.ring.since(first, self._slice_bytes(current))
                self._take(current, Slice(changes, delivery.ring.tombstones(first, covered), covered, 0))
            else:
                self._fetching.append(current)  # `on_history` wakes the job when apply has sent the slice
                return False
        taken = current.slice
        assert taken is not None
        if not self._admit(current, taken.covered):
            return True
        if taken.compacted:
            return self._abandon(current, taken.compacted)
        current.slice = None
        delivery.match(scan, taken.changes, taken.tombstones, taken.covered)
        if scan.position >= delivery.head:
            self._leave_lane(current)  # not earlier: a busy process would begin passes faster than it ends them
            for bundle in list(islice(scan.bundles.values(), STEP_WATCHERS)):
                delivery.move_to_head(bundle)
        return True

    def _take(self, current: Pass, taken: Slice) -> None:
        current.slice = taken
        current.reached = max(current.reached, taken.covered)
        _end_selection(current)

    def _leave_lane(self, current: Pass) -> None:
        """Close the pass to new watchers, and begin the lane's next pass if watchers were late for this one."""
        if self._lanes.get(current.lane) is current:
            del self._lanes[current.lane]
            if current.late:
                self._begin_in(current.lane, current.late)
                current.late = []

    def _admit(self, current: Pass, covered: int) -> bool:
        """Add up to STEP_WATCHERS waiting watchers to the scan, if their `next` revision is at most `covered`.

        Returns True if no such watcher is left, and False if it must be called again.
        """
        waiting = current.waiting
        for _ in range(STEP_WATCHERS):
            if not waiting or waiting[0][0] > covered:
                return True
            watcher = heappop(waiting)[2]
            self._clients.work += 1
            if watcher.state is not WatcherState.CLOSED:
                watcher.written = current.written
                bundle = current.scan.bundle(watcher.stream.client, watcher.spec)
                self._clients.set_state(watcher, WatcherState.CATCHING_UP, bundle)
        return False

    def _abandon(self, current: Pass, compacted: int) -> bool:
        """Take up to STEP_WATCHERS bundles out of a scan whose next revision a compaction has deleted.

        Their watchers are cancelled, or wait for another pass. Always returns True, so that the pass's job continues.
        """
        for bundle in list(islice(current.scan.bundles.values(), STEP_WATCHERS)):
            self._delivery.leave_swept(bundle, compacted)
        if not current.scan.bundles:
            current.slice = None
        return True


def _selected(spec: WatchSpec) -> Selected:
    return Selected(spec.key, spec.stop or b"", PUT not in spec.filters, DELETE not in spec.filters, spec.prev_kv)


def _end_selection(current: Pass) -> None:
    """Queue the watchers that were set aside because the slice being fetched did not include their keys.

    Each waits for this pass, or for the next one if this pass is already beyond its `next` revision.
    """
    for queued in current.unselected:
        heappush(current.waiting if queued[0] > current.reached else current.late, queued)
    current.selected = None
    current.unselected = []
