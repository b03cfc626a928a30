"""Shares the log fairly among the clients of this member.

    a write ──▶ its lane has room, and no one waits ──▶ an entry (entries.py) ──▶ applied, and measured
            └─▶ its client's queue ──in the order of the costs so far──┘

Every member applies an entry at once and in the log's order, so a write waits for all that were proposed before it.
Fairness is therefore only possible before the proposal: a *window* bounds the cost of this member's writes in flight,
and the others wait here. A write costs its operations and bytes, or what the client's last such writes took to apply if
that was more. That time includes reads from the disk, but not waiting for a CPU: on a busy machine the entries would
shrink, and so need even more CPU time. Costs only order the proposals, so they need not be the same on every member.

There are three *lanes* with a window each, so a write does not wait here for those of a more expensive kind: short
writes, long transactions, and *ranged* writes, which compare, read or delete a range, or end a lease. The request of a
ranged write does not show whether it takes microseconds or a second. So the lane starts slowly: half of its window is
assumed for a write until a first one has been measured. If writes are far more expensive than their client's last ones,
the store ends their entry early (storage/mvcc/limits.py), and the rest returns here.

A waiting write is in no entry that can still be applied, so any error is definite. Requests in flight have no order
(docs/internals/protocol.md).
"""

from __future__ import annotations

from collections import deque

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import LONG, RANGED, SHORT, Caller, Write
from cluster.apply.writes import entries
from cluster.apply.writes.entries import COST_BYTES, COST_SECONDS, Entries
from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import ITEM_BYTES
from kvorum import errors
from storage.mvcc import limits


class _Queue(Share):
    """One client's waiting writes of one *shape*: a class of writes with similar costs (lanes.py)."""

    def __init__(self, parent: Share, client: Client, lane: int) -> None:
        super().__init__(parent)
        self.client = client
        self.lane = lane
        self.writes: deque[Write] = deque()
        self.operation_cost = 0.0  # the expected cost of one operation, from the last applied writes
        self.is_measured = False
        self.has_proposed = False


class WriteQueue:
    def __init__(self, session: Session, calls: Calls) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._metrics = session.metrics
        self._timeout_ticks = session.timeout_ticks
        self._clock = session.clock
        self._budget = calls.budget
        self._clients = calls.clients
        self._replies = calls.replies
        self._entries = Entries(session.raft)
        self._orders = [Scheduler(session.clock) for _ in (SHORT, LONG, RANGED)]
        self._queues: dict[Client, dict[int, _Queue]] = {}  # by shape
        self._first_cost = 0.0  # the recent cost of a queue's first ranged write; 0 if it is unknown
        self.waiting = 0
        calls.clients.on_forget.append(self._forget)

    # ---- arrival

    @property
    def is_open(self) -> bool:
        """Whether a short write can be proposed at once."""
        return not self._orders[SHORT].busy and self._entries.has_room(SHORT)

    def add_batch(self, batch: bytes, callers: list[Caller]) -> None:
        """Add encoded writes to the next entry directly, without queueing them."""
        self._entries.add_batch(batch, callers)

    def add(self, write: Write) -> None:
        """Add a write to the next entry, or queue it.

        It is queued if other writes wait in its lane, if the lane's window is full, or if its client is behind in
        reading responses. Raises TooManyRequests if the client's memory budget has no space for a waiting request.
        """
        queue = self._queue(write)
        holder = queue.client.holder
        order = self._orders[write.lane]
        write.tick = self._raft.ticks
        none_waits = not (queue.writes or order.busy)
        if none_waits and self._budget.keeps_up(holder) and self._entries.has_room(write.lane):
            self._propose(queue, write)
        elif self._budget.accepts_request(holder):
            queue.writes.append(write)
            self._count(queue, write, 1)
            order.wake(queue)
        else:
            raise errors.TooManyRequests

    def _queue(self, write: Write) -> _Queue:
        client = self._clients.of(write.caller)
        queues = self._queues.get(client)
        if queues is None:
            queues = self._queues[client] = {}
        queue = queues.get(write.shape)
        if queue is None:
            # All queues of a client in one lane have the same parent, so together they get one client's share.
            parents = [
                other.parent for other in queues.values() if other.lane == write.lane and other.parent is not None
            ]
            parent = parents[0] if parents else self._orders[write.lane].connect(client.account)
            queue = queues[write.shape] = _Queue(parent, client, write.lane)
        return queue

    def _count(self, queue: _Queue, write: Write, change: int) -> None:
        queue.client.holder.add_requests(change * (ITEM_BYTES + len(write.payload)))
        self.waiting += change

    # ---- proposing

    def propose(self) -> None:
        """Propose the writes of this turn of the event loop, and the waiting ones that fit into their lane's window."""
        if self.waiting:
            arrived = min([self._release(lane) for lane in (SHORT, LONG, RANGED)])
            if arrived < float("inf"):
                self._metrics.write_queue_seconds.observe(self._clock() - arrived)
        self._entries.propose()

    def _release(self, lane: int) -> float:
        """Move a lane's waiting writes into entries while they fit, and return the arrival time of the oldest.

        That is infinity if none was moved. A client that does not read its responses is skipped until the next tick.
        """
        order = self._orders[lane]
        arrived = float("inf")
        while order.busy and self._entries.has_room(lane):
            queue = order.pop()
            assert isinstance(queue, _Queue)
            if not (queue.writes and self._budget.keeps_up(queue.client.holder)):
                order.charge(queue, 0, False)
                continue
            write = queue.writes.popleft()
            arrived = min(arrived, write.caller.arrived)
            self._count(queue, write, -1)
            cost = self._propose(queue, write)
            order.charge(queue, cost, bool(queue.writes))
        return arrived

    def _propose(self, queue: _Queue, write: Write) -> int:
        """Add a write to the next entry, and return its expected cost.

        If auth was enabled while an anonymous write waited, fail the write instead, and return 0.
        """
        if self._keyspace.auth.on and write.caller.principal is None:  # auth was enabled while it waited
            self._replies.fail(write.caller, errors.UserEmpty())
            return 0
        expected = write.operations * queue.operation_cost
        if write.lane == RANGED and not queue.is_measured:
            # The cost is unknown. A queue's first write is expected to cost what other queues' first writes did.
            # Without that figure, and for further writes, half of the window is assumed.
            uses_first_cost = self._first_cost != 0 and not queue.has_proposed
            expected = self._first_cost if uses_first_cost else entries.WINDOW / 2
        cost = max(write.operations + len(write.payload) // COST_BYTES, int(expected))
        queue.has_proposed = True
        self._entries.add(write, cost)
        return cost

    # ---- after an entry was applied

    def charge(self, callers: list[Caller], writes: dict[int, Write], seconds: float, costs: dict[int, int]) -> None:
        """Charge the `seconds` that an entry took to apply to its callers' clients, and update their expected costs.

        Each write gets a part of the time in proportion to its operations plus its item in `costs`, which is the work
        in bytes that the store measured for an expensive write. Both dictionaries are keyed by position in `callers`.
        """
        # The entry's total weight, in bytes. An operation weighs KEY_BYTES. A caller without a Write came from
        # `add_batch`, and has one operation.
        weight = limits.KEY_BYTES * (len(callers) - len(writes)) + sum(costs.values())
        for index, known_write in writes.items():
            operations = known_write.operations if index < len(callers) else 1
            weight += limits.KEY_BYTES * operations
        seconds_per_weight = seconds / max(weight, 1)
        for position, caller in enumerate(callers):
            if not caller.identity:  # not a client: the process's own call, or a placeholder
                continue
            write = writes.get(position)
            store_cost = costs.get(position, 0)
            operations = 1 if write is None else write.operations
            write_seconds = seconds_per_weight * (store_cost + limits.KEY_BYTES * operations)
            self._clients.of(caller).share.seconds += write_seconds
            if write is not None:
                # The store ends an entry early after limits.ENTRY_BYTES of work. With at least this cost, such writes
                # fill an entry (ENTRY_COST) before they reach that limit.
                cost_min = entries.ENTRY_COST * store_cost / limits.ENTRY_BYTES
                self._learn(write, max(1.0, write_seconds / COST_SECONDS, cost_min))

    def _learn(self, write: Write, cost: float) -> None:
        """Update the expected cost of writes like this one from its measured `cost`.

        The expectation rises at once to a higher cost, and falls halfway to a lower one.
        """
        queue = self._queue(write)
        if write.lane == RANGED and not queue.is_measured:
            self._first_cost = max(cost, (self._first_cost + cost) / 2)
        cost /= write.operations
        queue.operation_cost = max(cost, (queue.operation_cost + cost) / 2)
        queue.is_measured = True

    def put_back(self, writes: list[Write]) -> None:
        """Return writes to the front of their queues, because the store ended their entry before it reached them."""
        for write in reversed(writes):
            queue = self._queue(write)
            queue.writes.appendleft(write)
            self._count(queue, write, 1)
            self._orders[queue.lane].wake(queue)

    # ---- time

    def tick(self, *, cut_off: bool) -> None:
        """Fail the writes that have waited too long, and give the clients that `_release` skipped another chance.

        `cut_off` means that this member cannot get writes applied. Then the writes that their clients can safely resend
        to another member fail at once.
        """
        if not self._raft.proposals.counts[RANGED]:  # no ranged write is in flight, so the lane starts slowly again
            self._first_cost = 0.0
        if not self.waiting:
            return
        limit = self._raft.ticks - self._timeout_ticks
        error = errors.TooManyRequests if self._raft.status.leader else errors.NoLeader
        waiting = [queue for queues in self._queues.values() for queue in queues.values() if queue.writes]
        for queue in waiting:
            self._orders[queue.lane].wake(queue)
            if cut_off or queue.writes[0].tick <= limit:
                writes = queue.writes
                queue.writes = deque()
                for write in writes:
                    if write.tick <= limit or (cut_off and write.caller.resendable):
                        self._count(queue, write, -1)
                        self._metrics.proposals_failed.add()
                        self._replies.fail(write.caller, error())
                    else:
                        queue.writes.append(write)

    def _forget(self, client: Client) -> None:
        for lane in {queue.lane for queue in self._queues.pop(client, {}).values()}:
            self._orders[lane].disconnect(client.account)
