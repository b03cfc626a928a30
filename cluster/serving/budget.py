"""Decides how much memory each client's connection may hold, who waits for memory, and who is disconnected.

Every byte is charged to a connection, as one of three kinds:

    requests   that wait to be served       without room, further ones are refused
    building   unfinished responses         without room, they wait
    unread     finished responses           without room, the connection's further large responses wait

Room is shared by dynamic thresholds (Choudhury and Hahne, 1998): the less is free, the less a connection may hold.
Each kind has a room of its own (storage/sizes/memory.py), so responses never cause a refusal. One
connection can take a sixth of a kind's room and one address half. So the largest holder is the first without room, and
a lighter one still finds some.

Short responses do not wait for large ones. A large one is *granted* its memory before it is made. A call's request does
not show the size of its response, so calls wait only for the *ungranted* bytes, which have shares of their own:

    a call starts                      while its connection's ungranted bytes are within their share
    a response grows to `short_bytes`  while they are within a quarter of it: it *passes*, one at a time
    a response grows further           while all of the connection's responses are within their shares

Every connection may have a response that passes. So that thousands do not at once, there are slots for them. A slot is
free again at the next tick, so a response that waits for its client keeps none.

Transports report only how much is unread, not of which response. What a client reads is taken from its ungranted bytes
first. That may let further calls start, but the sum stays within both shares.

A response must not wait for memory that no one will free. Unfinished ones could wait for each other for ever, and a
client may *withhold* flow control from its finished ones until it has got another. So among the connections that have
nothing to read, one waiting response is always *first*, and is completed regardless of shares. It gives that place up
as soon as it is finished, so no client's pace decides how long the others wait. Clients that withhold leave the last
quarter of the room to the others, and their reads that wait for it are refused after WITHHELD_TICKS.

SIZES.unread is the process's budget for unread responses, and SIZES.unread_max is its hard limit.

At SIZES.unread of unread responses, no one is first. The largest holders are then disconnected, if others have waited
PATIENCE_TICKS and the readers have freed almost nothing meanwhile. Those that have read something go last, but no
client's pace alone decides, because socket buffers hide it for seconds. Events and the responses to writes cannot
always wait, so at SIZES.unread_max the largest holders are disconnected at once. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.scheduler import Scheduler, Share
from storage.sizes.memory import SIZES

SMALL_BYTES = 64 << 10
"""The memory of each kind (requests, building, unread) that a connection may always hold."""
PATIENCE_TICKS = 20
WITHHELD_TICKS = 50
ITEM_BYTES: Final = 256
"""The memory of a queued request or task, besides its payload."""


def short_bytes() -> int:
    """The size up to which an unfinished response may overtake larger ones that wait: 1 MiB, one slice of a read."""
    return 16 * SMALL_BYTES


class Usage:
    """The bytes that a connection, an address or the whole process holds, by kind."""

    def __init__(self) -> None:
        self.requests = 0
        self.building = 0
        self.unread = 0
        self.ungranted = 0  # a part of `building` and `unread`

    @property
    def held(self) -> int:
        return self.requests + self.building + self.unread


class _Address(Usage):
    def __init__(self, name: str) -> None:
        super().__init__()
        self.name = name
        self.connections = 0


class Holder(Usage):
    """The memory of one connection. The `add` methods take a negative size to release it."""

    def __init__(self, address: _Address, total: Usage, disconnect: Callable[[], None] | None) -> None:
        super().__init__()
        self.address = address
        self._total = total
        self.disconnect = disconnect
        self.responding: dict[Share, None] = {}  # jobs that wait for the client to read
        self.parked: dict[Share, None] = {}  # jobs that wait to continue a response
        self.parked_short: dict[Share, None] = {}  # those of them that can pass
        self.passing: Share | None = None
        self.withholds = False  # the client reads its connection, but accepts no more of its unread responses
        self.withheld_ticks = 0  # how long it has withheld while no spare memory was left
        self._granted = 0
        self._owed = 0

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
        if size:
            self.withheld_ticks = 0
            self._count_ungranted()

    def add_owed(self, size: int) -> None:
        """Count `size` more bytes as ungranted, for unfinished responses to writes.

        A write has been applied when its response is built, so it begins without a grant. The caller also charges these
        bytes as `building`.
        """
        self._owed += size
        self._count_ungranted()

    def grant(self, size: int) -> None:
        """Grant `size` bytes to a response, so that they will not count as ungranted while it is unread.

        Earlier grants first shrink to what is still unread. `add_unread` cannot do that, because a response is briefly
        uncounted on its way to a socket or a gateway.
        """
        self._granted = min(self._granted, self.unread) + size
        self._count_ungranted()

    def _count_ungranted(self) -> None:
        change = max(self.unread - self._granted, 0) + self._owed - self.ungranted
        self.ungranted += change
        self.address.ungranted += change
        self._total.ungranted += change

    @property
    def has_grant(self) -> bool:
        return self._granted > 0


def _fits(own: int, address: int, free: int) -> bool:
    """Whether a connection that holds `own` bytes of one kind may hold more.

    `address` is what all connections from its IP address hold, and `free` is what is left of the process's limit.
    """
    return own < SMALL_BYTES or 4 * own + address < free


class Budget:
    """Shares a process's memory among its connections.

    `on_disconnect` is called for each client that is disconnected because of the memory that it holds.
    """

    def __init__(self, scheduler: Scheduler, on_disconnect: Callable[[], object]) -> None:
        self._scheduler = scheduler
        self._on_disconnect = on_disconnect
        self.total = Usage()
        self._addresses: dict[str, _Address] = {}
        self._holders: dict[Holder, None] = {}
        self._waiting: dict[Holder, None] = {}  # in the order in which they become first
        self._granted: dict[Holder, None] = {}
        self._first: Share | None = None
        self._passers: set[Holder] = set()  # those whose passing response has grown since the last tick
        self._stuck_ticks = 0
        self._stuck_bytes = 0
        self._stuck: dict[Holder, int] = {}  # what each had not read when the wait began
        self.on_refuse: list[Callable[[Holder], object]] = []
        """Callbacks that fail a connection's reads that wait for memory.

        They are called when its client has withheld flow control for WITHHELD_TICKS while memory was short.
        """

    def open(self, address: str, disconnect: Callable[[], None] | None) -> Holder:
        """Create the holder of a new connection.

        `disconnect` ends the connection and releases its responses. It is None for a process of this node.
        """
        usage = self._addresses.get(address)
        if usage is None:
            usage = self._addresses[address] = _Address(address)
        usage.connections += 1
        holder = Holder(usage, self.total, disconnect)
        self._holders[holder] = None
        return holder

    def close(self, holder: Holder) -> None:
        """Forget a connection that has ended. The memory that it still holds can be released later."""
        del self._holders[holder]
        holder.disconnect = None
        holder.address.connections -= 1
        if not holder.address.connections:
            del self._addresses[holder.address.name]

    # ---- room

    def accepts_request(self, holder: Holder) -> bool:
        return _fits(holder.requests, holder.address.requests, SIZES.requests - self.total.requests)

    def has_room(self, holder: Holder) -> bool:
        """Whether the connection's unfinished responses may grow."""
        if not _fits(holder.unread, holder.address.unread, SIZES.unread - self.total.unread):
            return False
        # Once unread responses fill their memory, only small responses are built.
        if holder.building >= SMALL_BYTES and self.total.unread >= SIZES.unread:
            return False
        return _fits(holder.building, holder.address.building, SIZES.building - self.total.building)

    def has_room_for_copy(self, holder: Holder, size: int) -> bool:
        """Whether the connection may have its own copy of `size` bytes that it has so far shared with others."""
        return self.has_room(holder) and _fits(size, holder.address.building, SIZES.building - self.total.building)

    def keeps_up(self, holder: Holder) -> bool:
        """Whether the client has read enough of its responses for further calls to start."""
        return holder.ungranted < SMALL_BYTES or self._fits_ungranted(holder, 1)

    def _fits_ungranted(self, holder: Holder, weight: int) -> bool:
        """Whether the connection's ungranted bytes are within its share, if all connections share SIZES.unread /
        `weight`."""
        free = min(SIZES.unread // weight - self.total.ungranted, SIZES.unread_max - self.total.unread)
        return _fits(holder.ungranted, holder.address.ungranted, free)

    def _may_grow(self, holder: Holder) -> bool:
        """Whether a job of this connection may take another step in building a large response.

        The total is checked too, because a step adds far more than the SMALL_BYTES that every connection may always
        hold.
        """
        return self.total.building <= SIZES.building and self.has_room(holder)

    def _may_pass(self, holder: Holder) -> bool:
        """Whether the connection holds so few ungranted bytes that a short response may overtake the waiting ones."""
        return self._fits_ungranted(holder, 4)

    def _has_slot(self) -> bool:
        """Whether one more connection may have a response that overtakes others in this tick."""
        return 2 * short_bytes() * len(self._passers) <= SIZES.unread

    def _set_passing(self, holder: Holder, job: Share | None) -> None:
        holder.passing = job
        if job is None:
            self._passers.discard(holder)
        else:
            self._passers.add(holder)

    def may_respond(self, holder: Holder, job: Share) -> bool:
        """Whether the client has read enough for the job to start another call.

        If not, the job is woken when it has.
        """
        if self.keeps_up(holder):
            return True
        holder.responding[job] = None
        self._waiting[holder] = None
        return False

    def may_build(self, holder: Holder, job: Share, size: int) -> bool:
        """Whether the job may add to its response, which has reached this size. If not, it is woken when it may.

        The job must call `finish` or `end_building` in the end.
        """
        was_passing = job is holder.passing
        if was_passing:
            self._set_passing(holder, None)
        if job is self._first or self._may_grow(holder):
            return True
        if size <= short_bytes():  # a short response may pass the waiting ones, one at a time for each connection
            if holder.passing is None and (was_passing or self._has_slot()) and self._may_pass(holder):
                self._set_passing(holder, job)
                return True
            holder.parked_short[job] = None
        holder.parked[job] = None
        self._waiting[holder] = None
        return False

    def finish(self, holder: Holder, job: Share, size: int) -> None:
        """Record that a job has finished the response that `may_build` allowed, and grant the response its `size`.

        A short response that has overtaken waiting ones gets no grant. Call this before the response is charged as
        unread.
        """
        if job is not holder.passing:
            holder.grant(size)
            self._granted[holder] = None
        self.end_building(holder, job)

    def end_building(self, holder: Holder, job: Share) -> None:
        """Take the job out of the queues for memory, because its response is dropped or waits for something else."""
        holder.parked.pop(job, None)
        holder.parked_short.pop(job, None)
        if job is holder.passing:
            self._set_passing(holder, None)
        if job is self._first:
            self._first = None

    def turn(self) -> None:
        """Wake the jobs that have memory again, and choose the *first* response if there is none.

        Above SIZES.unread_max, it also disconnects the largest holders. Call it in each turn of the event loop, after
        the jobs and the output.
        """
        if self.total.unread > SIZES.unread_max:
            self._disconnect_largest(SIZES.unread_max, {})
        if not self._waiting:
            return
        for holder in list(self._waiting):
            if holder.responding and self.keeps_up(holder):
                for job in holder.responding:
                    self._scheduler.wake(job)
                holder.responding.clear()
            if holder.parked and self._may_grow(holder):
                self._unpark(holder, holder.parked)
            elif holder.parked_short and holder.passing is None and self._has_slot() and self._may_pass(holder):
                self._set_passing(holder, self._unpark(holder, holder.parked_short))
            if not (holder.responding or holder.parked):
                del self._waiting[holder]
        if self._first is None and self.total.unread < SIZES.unread:
            starved = self._starved()
            if starved:
                holder = min(starved, key=lambda candidate: candidate.address.held)
                self._first = self._unpark(holder, holder.parked)
                self._stuck_ticks = 0
                self._waiting[holder] = self._waiting.pop(holder)  # to the end, so that others are first next time

    def _unpark(self, holder: Holder, jobs: dict[Share, None]) -> Share:
        job = next(iter(jobs))
        del holder.parked[job]
        holder.parked_short.pop(job, None)
        self._scheduler.wake(job)
        return job

    def _starved(self) -> list[Holder]:
        """The connections with a job that waits for memory, and whose client will free none by reading.

        Such a client has almost nothing to read, or withholds flow control. The second kind is included only while a
        quarter of the memory for unread responses is free.
        """
        spare = self._has_spare()
        return [
            holder
            for holder in self._waiting
            if holder.parked and (holder.unread < SMALL_BYTES or (holder.withholds and spare))
        ]

    def _has_spare(self) -> bool:
        return self.total.unread < SIZES.unread - SIZES.unread // 4

    # ---- time

    def tick(self) -> None:
        """Free the slots for passing responses, shrink the grants to what is still unread, and deal with clients that
        have not read for too long."""
        self._passers.clear()
        for holder in list(self._granted):
            holder.grant(0)
            if not holder.has_grant:
                del self._granted[holder]
        self._refuse_withheld()
        self._disconnect_stuck()

    def _refuse_withheld(self) -> None:
        """Fail the waiting reads of clients that have withheld flow control for WITHHELD_TICKS while memory is
        short."""
        for holder in list(self._waiting):
            holder.withheld_ticks = holder.withheld_ticks + 1 if holder.withholds and not self._has_spare() else 0
            if holder.withheld_ticks > WITHHELD_TICKS:
                holder.withheld_ticks = 0
                for callback in self.on_refuse:
                    callback(holder)

    def _disconnect_stuck(self) -> None:
        """Disconnect the largest holders if unread responses have starved other connections for PATIENCE_TICKS."""
        unread = self.total.unread
        if unread < SIZES.unread or not self._starved():
            self._stuck_ticks = 0
            self._stuck = {}
        # The wait begins, or begins again because the clients have read a noticeable amount.
        elif not self._stuck_ticks or unread < self._stuck_bytes - SIZES.unread // 32:
            self._stuck_ticks = 1
            self._stuck_bytes = unread
            self._stuck = {holder: holder.unread for holder in self._holders}
        elif self._stuck_ticks < PATIENCE_TICKS:
            self._stuck_ticks += 1
        else:
            self._stuck_ticks = 0
            self._disconnect_largest(SIZES.unread // 2, self._stuck)

    def _disconnect_largest(self, goal: int, before: dict[Holder, int]) -> None:
        """Disconnect clients until at most `goal` bytes are unread.

        `before` has each connection's unread bytes at an earlier time. Clients whose unread bytes have not shrunk since
        then go first. Next in priority are the address that holds the most, and then the largest connection.

        Ended connections are not counted: their memory is about to be released, so no other client should be dropped
        for it.
        """
        unread = sum([holder.unread for holder in self._holders])
        holders = [holder for holder in self._holders if holder.disconnect and holder.unread >= SMALL_BYTES]
        holders.sort(key=lambda other: (0 < before.get(other, 0) <= other.unread, other.address.unread, other.unread))
        while holders and unread > goal:
            unread -= holders[-1].unread
            self.disconnect(holders.pop())

    def disconnect(self, holder: Holder) -> None:
        """End a client's connection because of its memory."""
        disconnect = holder.disconnect
        if disconnect is not None:
            self._on_disconnect()
            disconnect()
