"""Decides how much memory each client's connection may hold, who waits for memory, and who is disconnected.

Every byte is charged to a connection, as one of three kinds:

    requests   that wait to be served       without room, further ones are refused
    building   unfinished responses         without room, they wait
    unread     finished responses           without room, the connection's further reads and writes wait

Room is shared by dynamic thresholds (Choudhury and Hahne, 1998): the less is free, the less a connection may hold.
Unread responses have BYTES, and the other kinds a quarter as much each, so responses never cause a refusal. One
connection can take a sixth of a kind's room and one address half. So the largest holder is the first without room, and
a lighter one still finds some.

Unfinished responses could wait for each other for ever, and one can exceed its connection's share. So one that waits
is always *first*, and is completed regardless of room. It gives that place up as soon as it is finished, so no client's
pace decides how long the others wait. Only BYTES of unread responses stop this. The largest holders are then
disconnected, if others have waited PATIENCE_TICKS and the readers have freed almost nothing meanwhile. Those that
have read something go last, but no client's pace alone decides, because socket buffers hide it for seconds. Events and
the responses to writes cannot always wait, so at twice BYTES the largest holders are disconnected at once. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.scheduler import Scheduler, Share

BYTES = 1 << 30
SMALL_BYTES = 64 << 10
"""A connection always has room for this much of each kind."""
PATIENCE_TICKS = 20
ITEM_BYTES: Final = 256
"""The memory of a queued request or task, besides its payload."""


def bytes_max() -> int:
    """The most that a process holds in unread responses, and so the largest response."""
    return 2 * BYTES


class Usage:
    """The bytes of a connection, of an address, or of the whole process."""

    def __init__(self) -> None:
        self.requests = self.building = self.unread = 0

    @property
    def held(self) -> int:
        return self.requests + self.building + self.unread


class _Address(Usage):
    def __init__(self, name: str) -> None:
        super().__init__()
        self.name, self.connections = name, 0


class Holder(Usage):
    """The memory of one connection. The `add` methods take a negative size to release it."""

    def __init__(self, address: _Address, total: Usage, disconnect: Callable[[], None] | None) -> None:
        super().__init__()
        self.address, self._total, self.disconnect = address, total, disconnect
        self.responding: dict[Share, None] = {}  # jobs that wait for the client to read
        self.parked: dict[Share, None] = {}  # jobs that wait to continue a response

    def add_requests(self, size: int) -> None:
        self.requests += size
        self.address.requests += size
        self._total.requests += size

    def add_building(self, size: int) -> None:
        self.building += size
        self.address.building += size
        self._total.building += size

    def add_unread(self, size: int) -> None:
        self.unread += size
        self.address.unread += size
        self._total.unread += size


def _fits(own: int, address: int, free: int) -> bool:
    return own < SMALL_BYTES or 4 * own + address < free


class Budget:
    """`on_disconnect` is called for each client that is disconnected for its memory."""

    def __init__(self, scheduler: Scheduler, on_disconnect: Callable[[], object]) -> None:
        self._scheduler, self._on_disconnect = scheduler, on_disconnect
        self.total = Usage()
        self._addresses: dict[str, _Address] = {}
        self._holders: dict[Holder, None] = {}
        self._waiting: dict[Holder, None] = {}  # in the order in which they become first
        self._first: Share | None = None
        self._stuck_ticks = self._stuck_bytes = 0
        self._stuck: dict[Holder, int] = {}  # what each had not read when the wait began

    def open(self, address: str, disconnect: Callable[[], None] | None) -> Holder:
        """The holder of a new connection. `disconnect` ends it and releases its responses; a process of this node has
        none."""
        usage = self._addresses.get(address)
        if usage is None:
            usage = self._addresses[address] = _Address(address)
        usage.connections += 1
        holder = Holder(usage, self.total, disconnect)
        self._holders[holder] = None
        return holder

    def close(self, holder: Holder) -> None:
        """The connection has ended. What it still holds can be released later."""
        del self._holders[holder]
        holder.disconnect = None
        holder.address.connections -= 1
        if not holder.address.connections:
            del self._addresses[holder.address.name]

    # ---- room

    def admits_request(self, holder: Holder) -> bool:
        return _fits(holder.requests, holder.address.requests, BYTES // 4 - self.total.requests)

    def has_room(self, holder: Holder) -> bool:
        """Whether the connection's unfinished responses may grow."""
        if not self.keeps_up(holder) or (holder.building >= SMALL_BYTES and self.total.unread >= BYTES):
            return False
        return _fits(holder.building, holder.address.building, BYTES // 4 - self.total.building)

    def keeps_up(self, holder: Holder) -> bool:
        """Whether the client has read enough to get further responses. Its unfinished ones don't count, so that its
        short calls do not wait for its long ones."""
        return _fits(holder.unread, holder.address.unread, BYTES - self.total.unread)

    def may_respond(self, holder: Holder, job: Share) -> bool:
        """Like `keeps_up`. Otherwise the job is woken when it may."""
        if self.keeps_up(holder):
            return True
        holder.responding[job] = self._waiting[holder] = None
        return False

    def may_build(self, holder: Holder, job: Share) -> bool:
        """Whether the job may add to its response. Otherwise it is woken when it may. Call `end_building` at last."""
        if job is self._first or self.has_room(holder):
            return True
        holder.parked[job] = self._waiting[holder] = None
        return False

    def end_building(self, holder: Holder, job: Share) -> None:
        """The job's response is finished or dropped."""
        holder.parked.pop(job, None)
        if job is self._first:
            self._first = None

    def turn(self) -> None:
        """Wake the jobs that can continue. Call it after each turn's jobs and output."""
        if self.total.unread > bytes_max():
            self._disconnect_largest(bytes_max(), {})
        if not self._waiting:
            return
        for holder in list(self._waiting):
            if holder.responding and self.keeps_up(holder):
                for job in holder.responding:
                    self._scheduler.wake(job)
                holder.responding.clear()
            if holder.parked and self.has_room(holder):
                self._unpark(holder)
            if not (holder.responding or holder.parked):
                del self._waiting[holder]
        if self._first is None and self.total.unread < BYTES:
            starved = self._starved()
            if starved:
                holder = min(starved, key=lambda one: one.address.held)
                self._first, self._stuck_ticks = self._unpark(holder), 0
                self._waiting[holder] = self._waiting.pop(holder)

    def _unpark(self, holder: Holder) -> Share:
        job = next(iter(holder.parked))
        del holder.parked[job]
        self._scheduler.wake(job)
        return job

    def _starved(self) -> list[Holder]:
        """The connections that wait, and cannot get room by reading."""
        return [holder for holder in self._waiting if holder.parked and holder.unread < SMALL_BYTES]

    # ---- disconnecting

    def tick(self) -> None:
        unread = self.total.unread
        if unread < BYTES or not self._starved():
            self._stuck_ticks, self._stuck = 0, {}
        elif not self._stuck_ticks or unread < self._stuck_bytes - BYTES // 32:
            self._stuck_ticks, self._stuck_bytes = 1, unread
            self._stuck = {holder: holder.unread for holder in self._holders}
        elif self._stuck_ticks < PATIENCE_TICKS:
            self._stuck_ticks += 1
        else:
            self._stuck_ticks = 0
            self._disconnect_largest(BYTES // 2, self._stuck)

    def _disconnect_largest(self, goal: int, before: dict[Holder, int]) -> None:
        """Begin with those that have read nothing of what they had `before`, at the address that holds the most.
        What ended connections still hold is about to be released, and must not cost others theirs."""
        unread = sum([holder.unread for holder in self._holders])
        holders = [holder for holder in self._holders if holder.disconnect and holder.unread >= SMALL_BYTES]
        holders.sort(key=lambda one: (0 < before.get(one, 0) <= one.unread, one.address.unread, one.unread))
        while holders and unread > goal:
            unread -= holders[-1].unread
            self.disconnect(holders.pop())

    def disconnect(self, holder: Holder) -> None:
        """End a client's connection because of its memory."""
        disconnect = holder.disconnect
        if disconnect is not None:
            self._on_disconnect()
            disconnect()
