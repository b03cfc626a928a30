"""The memory of JSON responses, within the gateway's budget (cluster/scheduler.py).

    a response arrives ─┬─ there is room, or it belongs to a write ──▶ held until it is written
                        └─ dropped ──▶ its read waits ──▶ room is reserved ──▶ the read is sent again

Both attempts lie within the call, so the read stays linearizable. A read whose response was large a moment ago waits
before its first attempt. A response can exceed the whole budget, so one at a time is *unbounded* and does not count.
A client that has read nothing for STALLED_TICKS is disconnected if others wait for its room, or if the budget is
exceeded. The edge treats gRPC responses alike (native/src/edge/edge_room.c). Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from cluster.gateway.jobs import Job
from cluster.scheduler import Scheduler, Share

SMALL_BYTES = 128 << 10
"""So much memory needs no room."""
STALLED_TICKS = 20
RECENT_MAX, RECENT_REQUEST_BYTES_MAX = 64, 1024


class Holder(Protocol):
    job: Job
    connection: int

    def abort(self) -> None:
        """End the response in the middle, and `release` it."""
        ...


class Room:
    """on_dropped: called for each client that is disconnected."""

    def __init__(self, scheduler: Scheduler, on_dropped: Callable[[], object]) -> None:
        self._scheduler, self._on_dropped = scheduler, on_dropped
        self._sizes: dict[Holder, int] = {}  # what each has taken
        self._unbounded: Holder | None = None
        self._waiting: dict[Holder, tuple[int, Callable[[], None]]] = {}
        self._blocked: dict[Holder, int] = {}  # the tick since which its client has not read; earliest first
        self._recent: dict[bytes, int] = {}  # by request: the size of a large response
        self._ticks = 0

    def take(self, holder: Holder, size: int, *, force: bool) -> bool:
        """Hold `size` bytes instead of what the holder has reserved, which suffices for twice as much. Returns False,
        and holds nothing, if there is no room and no `force`."""
        if holder is self._unbounded:
            return True
        share, reserved = holder.job.share, self._sizes.pop(holder, 0)
        share.hold(size - reserved)
        if size > max(SMALL_BYTES, 2 * reserved) and not self._scheduler.has_room(share):
            is_next = self._unbounded is None and next(iter(self._waiting), holder) is holder
            if is_next or not force:
                share.hold(-size)
                self._unbounded = holder if is_next else self._unbounded
                return is_next
        self._sizes[holder] = size
        return True

    def reserve(self, holder: Holder, size: int, then: Callable[[], None]) -> None:
        """Call `then` as soon as the holder has taken `size` bytes."""
        if self.take(holder, size, force=False):
            then()
        else:
            self._waiting[holder] = size, then

    def release(self, holder: Holder) -> None:
        size = self._sizes.pop(holder, 0)
        holder.job.share.hold(-size)
        self._waiting.pop(holder, None)
        self._blocked.pop(holder, None)
        if holder is self._unbounded:
            self._unbounded = None
        elif size <= SMALL_BYTES:
            return
        self._admit()

    def _admit(self) -> None:
        """The accounts that hold least are first."""
        self._waiting = dict(sorted(self._waiting.items(), key=lambda item: _held_by_account(item[0].job.share)))
        for holder, (size, then) in list(self._waiting.items()):
            if holder in self._waiting and self.take(holder, size, force=False):
                del self._waiting[holder]
                then()

    # ---- the sizes of recent responses

    def expected(self, request: bytes) -> int:
        return self._recent.get(request, 0)

    def remember(self, request: bytes, size: int) -> None:
        self._recent.pop(request, None)
        if size > SMALL_BYTES and len(request) <= RECENT_REQUEST_BYTES_MAX:
            self._recent[request] = size
            if len(self._recent) > RECENT_MAX:
                del self._recent[next(iter(self._recent))]

    # ---- clients that do not read

    def set_blocked(self, holder: Holder, blocked: bool) -> None:
        if blocked:
            self._blocked.setdefault(holder, self._ticks)
        else:
            self._blocked.pop(holder, None)

    def tick(self) -> None:
        self._ticks += 1
        self._admit()  # the edge and the streams free memory without saying so
        if not (self._sizes or self._unbounded):
            self._recent.clear()
        if not (self._waiting or self._is_exceeded):
            return
        stalled = [holder for holder, since in self._blocked.items() if since < self._ticks - STALLED_TICKS]
        for holder in sorted(stalled, key=lambda one: (one is not self._unbounded, -one.job.share.held)):
            if holder in self._blocked and self._does_harm(holder):
                self._on_dropped()
                holder.abort()

    @property
    def _is_exceeded(self) -> bool:
        return self._scheduler.root.held > self._scheduler.bytes_max

    def _does_harm(self, holder: Holder) -> bool:
        if self._is_exceeded and holder.job.share.held > SMALL_BYTES:
            return True
        has_taken = holder is self._unbounded or self._sizes.get(holder, 0) > SMALL_BYTES
        return has_taken and any(other.connection != holder.connection for other in self._waiting)


def _held_by_account(share: Share) -> int:
    while share.parent is not None and share.parent.parent is not None:
        share = share.parent
    return share.held
