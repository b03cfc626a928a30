"""Defers the validation of transactions to scheduler jobs, one for each connection, once a turn has used up its time.
A turn is one pass of the event loop.

A transaction has up to 128 operations to parse and check, and a gateway's frame can hold thousands of transactions.
Other clients' requests in that frame, and in the next ones, would wait for all of them. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from cluster import scheduler
from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.proposer.callers import Caller
from cluster.scheduler import Share
from cluster.serving.budget import ITEM_BYTES, Holder
from kvorum import errors


class _Call:
    def __init__(self, caller: Caller, size: int, accept: Callable[[bool], None]) -> None:
        self.caller = caller
        self.size = size
        self.accept = accept
        self.cancelled = False


class _Queue:
    def __init__(self, owner: Transactions, client: Client) -> None:
        self._owner = owner
        self.holder = client.holder
        self.job = Share(client.share, self._step)
        self.calls: deque[_Call] = deque()
        self.by_id: dict[int, _Call] = {}  # the last call with each ID

    def _step(self) -> bool:
        return self._owner.step(self)


class Transactions:
    def __init__(self, calls: Calls, clock: Callable[[], float]) -> None:
        self._scheduler = calls.scheduler
        self._budget = calls.budget
        self._clients = calls.clients
        self._replies = calls.replies
        self._clock = clock
        self.queues: dict[Holder, _Queue] = {}  # by the memory account of each connection

    def must_wait(self, caller: Caller, turn_began: float) -> bool:
        """Whether a transaction must be queued: the turn's time is used up, or its connection has a queue."""
        is_late = self._clock() >= turn_began + scheduler.TURN_SECONDS
        return is_late or (bool(self.queues) and self._clients.of(caller).holder in self.queues)

    def add(self, caller: Caller, payload: bytes, accept: Callable[[bool], None]) -> None:
        """Queue a transaction for its connection's job. Raises TooManyRequests.

        The job calls `accept` with whether the call was cancelled meanwhile, and sends any error to the caller.
        """
        client = self._clients.of(caller)
        size = ITEM_BYTES + len(payload)
        if not self._budget.accepts_request(client.holder):
            raise errors.TooManyRequests
        queue = self.queues.get(client.holder)
        if queue is None:
            queue = self.queues[client.holder] = _Queue(self, client)
            self._scheduler.wake(queue.job)
        call = queue.by_id[caller.id] = _Call(caller, size, accept)
        queue.calls.append(call)
        queue.holder.add_requests(size)

    def cancel(self, caller: Caller) -> None:
        """Mark a call that waits here as cancelled. It is dropped if it turns out to be a read."""
        if not self.queues:
            return
        for client in self._clients.at(caller.identity, caller.id):
            queue = self.queues.get(client.holder)
            if queue is not None and caller.id in queue.by_id:
                queue.by_id[caller.id].cancelled = True

    def step(self, queue: _Queue) -> bool:
        """Pass on the oldest transaction of a queue, or fail its caller. Returns whether the queue has more."""
        call = queue.calls.popleft()
        queue.holder.add_requests(-call.size)
        if queue.by_id.get(call.caller.id) is call:
            del queue.by_id[call.caller.id]
        try:
            call.accept(call.cancelled)
        except errors.KvorumError as error:
            self._replies.fail(call.caller, error)
        if not queue.calls:
            del self.queues[queue.holder]
        return bool(queue.calls)
