"""The watch process's session with apply: it receives changes, acknowledges them, and fetches history.

    no session ──WatchAttach──▶ attaching ──WatchAttached──▶ open ──WatchDetach (no watchers)──▶ no session
                                    ▲                          │
                                    └── WatchLost, or a gap ───┘

Apply numbers the Changes and Rules of a session. A gap in the sequence means that a message was lost. The session is
then restarted, and watchers get the missing changes from history.

Apply looks up the previous state of changed keys only after a watcher has asked for prev_kv. Turning that on requires a
new session.

The *ring* keeps the newest changes in memory. A *large revision* deletes very many keys, and its events are fetched
separately, in parts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.ipc.message_types import (
    Changes,
    History,
    HistoryRequest,
    Identify,
    Message,
    RevisionPart,
    RevisionRequest,
    WatchAck,
    WatchAttach,
    WatchAttached,
    WatchDetach,
)
from cluster.watch.catch_up import CatchUp, slice_bytes
from cluster.watch.delivery import Delivery
from storage.keyspace import Change

DELIVERY_BYTES: Final = 1 << 18
"""The approximate size of the batches in which the changes that arrive in one turn of the event loop are delivered."""
ACKNOWLEDGE_BYTES: Final = 1 << 18
"""The bytes of changes after which they are acknowledged without waiting for the next tick.

More frequent acknowledgements would only wake apply: its flow-control window is far larger
(cluster/apply/watch_feed.py).
"""
PARTS_AHEAD = 2
"""The number of requests in flight for parts of a revision that is too large for one message.

With concurrent writes, the number grows by the same factor as the size of a slice of history (`slice_bytes`), so that
the fetch outpaces them.
"""


class ApplySession:
    """Passes the changes and the history that apply sends on to `delivery`.

    The caller drops messages whose session is not `id`. `now` counts ticks. `epoch` is the number that the supervisor
    gave this start of the watch process. Apply uses it to ignore a watch process that has been replaced.
    """

    def __init__(self, to_apply: Callable[[Message], None], delivery: Delivery, catch_up: CatchUp, epoch: int) -> None:
        self._to_apply = to_apply
        self._delivery = delivery
        self._catch_up = catch_up
        self._epoch = epoch
        self.id = 0
        """The number of the current session; 0 while there is none."""
        self.attaching = False
        self.wants_prev = False
        """Whether a watcher has asked for prev_kv."""
        self._has_prev = False  # the changes of this session include the keys' previous state
        self._sequence = 0
        self._acknowledged = 0
        self._unacknowledged_bytes = 0
        self._needed = 0  # the oldest revision that watchers need, as last reported in a WatchAck
        self._apply_ticked = False  # since the last tick
        self._undelivered: list[Change] = []
        self._undelivered_bytes = 0
        self._undelivered_revision = 0
        self._history_id = 0
        self._history_requested = False
        self._revision_id = 0
        self._parts_requested = 0
        self._written = 0  # the total bytes of changes that had arrived (Ring.added) when parts were last requested

    # ---- opening and closing

    @property
    def lacks_prev(self) -> bool:
        """Whether a new session is needed to serve prev_kv."""
        return self.wants_prev and not self._has_prev

    def attach(self) -> None:
        self.attaching = True
        self._to_apply(WatchAttach(self._epoch, int(self.wants_prev)))

    def on_attached(self, item: WatchAttached) -> None:
        """Begin the session that apply has opened. Watchers that have missed changes since the last one catch up."""
        self.id = item.session
        self.attaching = False
        self._sequence = 0
        self._acknowledged = 0
        self._needed = 0
        self._history_requested = False
        keep_ring = self._has_prev == bool(item.prev)  # else the ring's changes have the wrong form
        self._has_prev = bool(item.prev)  # not `wants_prev`: several attach requests can be in flight, and differ in it
        outdated_scan = self._delivery.restart(item.revision, item.compacted, item.term, keep_ring=keep_ring)
        if outdated_scan is not None:
            self._catch_up.adopt(outdated_scan)

    def restart(self) -> None:
        self.id = 0
        self._history_requested = False
        self.attach()

    def detach(self) -> None:
        self._to_apply(WatchDetach(self.id))
        self.id = 0
        self.wants_prev = False

    # ---- sequence numbers

    def advance(self, sequence: int) -> bool:
        """Accept the next message. Returns False, and restarts the session, if an earlier one was lost."""
        if sequence != self._sequence + 1:
            self.restart()
            return False
        self._sequence = sequence
        return True

    def check_sequence(self, sequence: int) -> None:
        """Restart the session unless apply's last message, which has the number `sequence`, has arrived."""
        if sequence != self._sequence:
            self.restart()

    def on_progress(self, compacted: int, term: int) -> None:
        """Record the compaction revision and term from apply's periodic report.

        After a compaction, tell apply the oldest revision that watchers still need, so that it can delete the earlier
        ones.
        """
        self._apply_ticked = True
        self._delivery.compacted = compacted
        self._delivery.term = term
        if compacted > self._needed:  # apply deletes the compacted revisions only after this report
            self._needed = self._catch_up.oldest_needed()
            self._acknowledge()

    def tick(self) -> None:
        """Send apply an acknowledgement if messages have arrived since the last one, or if apply has been silent for a
        tick.

        If apply is silent because it has restarted, it responds with WatchLost.
        """
        if self.id and (not self._apply_ticked or self._acknowledged != self._sequence):
            self._acknowledge()
        self._apply_ticked = False

    def _acknowledge(self) -> None:
        self._acknowledged = self._sequence
        self._unacknowledged_bytes = 0
        self._to_apply(WatchAck(self.id, self._sequence, self._needed))

    def identify(self, number: int, token: bytes) -> None:
        """Ask apply for the user of a token."""
        self._to_apply(Identify(self.id, number, token))

    # ---- new changes

    def on_changes(self, item: Changes, now: int) -> int:
        """Collect new changes, and deliver them once they exceed DELIVERY_BYTES. Returns how many were delivered."""
        if item.sequence != self._sequence + 1:  # a message was lost: watchers get the missing changes from history
            delivered = self.deliver(now)
            self.restart()
            return delivered
        self._sequence = item.sequence
        self._undelivered += item.changes
        self._undelivered_revision = item.revision
        self._undelivered_bytes += sum(len(change.event) + len(change.prev) for change in item.changes)
        return self.deliver(now) if self._undelivered_bytes > DELIVERY_BYTES else 0

    @property
    def has_changes(self) -> bool:
        """Whether changes have been collected and not delivered."""
        return bool(self._undelivered)

    def deliver(self, now: int) -> int:
        """Deliver the collected changes. Returns their number."""
        if not self._undelivered:
            return 0
        self._unacknowledged_bytes += self._undelivered_bytes
        if self._unacknowledged_bytes >= ACKNOWLEDGE_BYTES:
            self._acknowledge()
        changes = self._undelivered
        self._undelivered = []
        self._undelivered_bytes = 0
        self._delivery.deliver(changes, self._undelivered_revision, now)
        return len(changes)

    # ---- watchers that are behind

    @property
    def is_fetching(self) -> bool:
        """Whether watchers wait for a response of apply."""
        return self._history_requested or self._delivery.large.fetching > 0

    def fetch(self) -> None:
        """Request from apply the older changes and the large revisions that watchers wait for.

        One slice of history is requested at a time, so a turn of apply reads at most one.
        """
        delivery = self._delivery
        oldest = 0 if self._history_requested else self._catch_up.wanted
        if oldest:
            self._history_id += 1
            self._history_requested = True
            size = self._catch_up.wanted_bytes()
            selection = self._catch_up.select()
            self._to_apply(HistoryRequest(self.id, self._history_id, oldest, size, selection))
        # Begin the next large revision only when the events of the previous one have all been sent.
        if delivery.large.waiting and not delivery.large.fetching and not delivery.large.ready:
            self._revision_id += 1
            self._parts_requested = 0
            self._written = delivery.ring.added
            delivery.large.begin()
        if delivery.large.fetching and self._parts_requested < PARTS_AHEAD:
            self._request_parts()

    def on_history(self, item: History) -> None:
        if item.id == self._history_id and self._history_requested:
            self._history_requested = False
            self._catch_up.on_history(item)

    def _request_parts(self) -> None:
        """Request the next parts of a large revision (cluster/watch/large_revisions.py).

        The more was written since the last call, the more parts are requested, so that the watchers can catch up.
        """
        added = self._delivery.ring.added
        ahead = PARTS_AHEAD * slice_bytes(added - self._written) // slice_bytes(0)
        self._written = added
        while self._parts_requested < ahead:
            self._parts_requested += 1
            self._to_apply(RevisionRequest(self.id, self._revision_id, self._delivery.large.fetching))

    def on_revision_part(self, item: RevisionPart) -> None:
        if item.id != self._revision_id or not self._delivery.large.fetching:
            return
        self._parts_requested -= 1
        self._delivery.on_revision_part(item)
