"""Sends committed entries to the apply process: in order, once per session, and within a flow-control window.

    log   1 ........ applied ........ fed ........ applicable ........ last
                     |-- the window --|--- next ---|

A *session* begins each time an apply process attaches to raft.

Only entries that are committed and on this member's disk (*applicable*) are sent. A store must never be ahead of its
log. Entries that wait for a slow disk are announced earlier, so that leases are renewed and watches can move meanwhile.
Pure.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from cluster.ipc.message_types import Committed, Upcoming
from cluster.raft.core import Raft
from cluster.replica.links.interface import Link
from storage.sizes.memory import SIZES

SLICE_BYTES: Final = 1 << 20


class ApplyFeed:
    def __init__(self, core: Raft, link: Link) -> None:
        self._core = core
        self._link = link
        self._session = 0  # 0: no apply process has attached
        self._fed = 0  # the last entry that was sent in this session
        self._slices: deque[tuple[int, int]] = deque()  # (last index, bytes) of those that are not applied yet
        self._bytes = 0
        self._announced = 0  # the last entry that was announced in this session and term
        self._announced_term = 0

    def begin(self, session: int, applied: int) -> None:
        """Start a session with a store whose applied index is `applied`."""
        self._session = session
        self._fed = applied
        self._announced = 0
        self._slices.clear()
        self._bytes = 0

    def applied(self, index: int) -> None:
        while self._slices and self._slices[0][0] <= index:
            self._bytes -= self._slices.popleft()[1]

    @property
    def largest_bytes(self) -> int:
        """The size of the largest batch of entries that is sent but not applied yet. A batch has at most about
        SLICE_BYTES, unless a single entry is larger."""
        return max([size for _, size in self._slices]) if self._slices else 0

    @property
    def store_has_gap(self) -> bool:
        """Whether there is a gap between the store's applied index and the first entry of the log."""
        return self._session != 0 and self._fed < self._core.log.first_index - 1

    @property
    def due(self) -> bool:
        """Whether `send` would send anything."""
        if not self._session or self._fed >= self._core.applicable or self._bytes >= SIZES.entry_window:
            return False
        return not self.store_has_gap

    def send(self) -> None:
        while self.due:
            entries = self._core.log.slice(self._fed + 1, self._core.applicable, SLICE_BYTES)
            self._fed = entries[-1].index
            size = sum(len(entry.data) for entry in entries)
            self._slices.append((self._fed, size))
            self._bytes += size
            self._link.to_apply(Committed(self._session, entries))

    def announce(self, last: int) -> None:
        """Send apply a preview (`Upcoming`) of the next entries up to index `last`, which it must not apply yet. Each
        call sends at most one batch, of entries that were not sent or previewed before."""
        if self._announced_term != self._core.term:
            self._announced_term = self._core.term
            self._announced = 0
        first = max(self._fed, self._announced) + 1
        if not self._session or first > last:
            return
        if self._bytes < SIZES.entry_window and not self.store_has_gap:
            entries = self._core.log.slice(first, last, SLICE_BYTES)
            self._announced = entries[-1].index
            self._link.to_apply(Upcoming(self._session, entries))
