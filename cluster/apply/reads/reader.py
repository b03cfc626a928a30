"""Queues the reads of each client, and starts them as jobs of the scheduler (cluster/scheduler.py).

    add ──▶ the store is recent enough (read_index.py) ──▶ read ──▶ the client's queue ──▶ first slice ──▶ response
                                                                                              └──▶ long_reads.py

The first slice is small, and a client's reads of single keys have a queue of their own. So a short read never waits for
a long one, even on the same connection. A queue waits only while its client leaves many short responses unread
(cluster/serving/budget.py). Requests are charged to their connection from their arrival, and one without room gets "too
many requests". A read whose client cancels it or disconnects is dropped, wherever it is.

A *slice* is a bounded piece of a read's work, after which other jobs may run. A client's `holder` counts the memory
that is charged to its connection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from dataclasses import replace
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.long_reads import LongReads
from cluster.apply.reads.read_index import PendingReads, Read
from cluster.apply.reads.store_reads import StoreReads
from cluster.scheduler import Share
from cluster.serving import budget
from cluster.serving.budget import ITEM_BYTES
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Result
from storage.state.requests import single_key

STEP_GETS: Final = 32
"""The most reads of single keys that one step of a job serves."""
_RANGE: Final = int(Method.RANGE)
_AUTHENTICATE: Final = int(Method.AUTHENTICATE)
_OLD_REVISION: Final = errors.AuthOldRevision.text.encode()


class _Queue:
    """A client's reads that can start, each with the time at which it was queued."""

    def __init__(self, reader: Reader, client: Client, step_reads: int) -> None:
        self._reader = reader
        self.client = client
        self.step_reads = step_reads
        self.holder = client.holder
        self.reads: deque[tuple[Caller, bytes, float]] = deque()
        self.job = Share(client.share, self._step)

    def _step(self) -> bool:
        return bool(self.reads) and self._reader.step(self)


class Reader:
    def __init__(self, session: Session, calls: Calls, pending: PendingReads, store: StoreReads) -> None:
        self._raft = session.raft
        self._metrics = session.metrics
        self._clock = session.clock
        self._keyspace = session.keyspace
        self._scheduler = calls.scheduler
        self._clients = calls.clients
        self._outbox = calls.outbox
        self._budget = calls.budget
        self._connections = calls.connections
        self._replies = calls.replies
        self._pending = pending
        self._store = store
        self.long = LongReads(store, calls)
        self._gets: dict[Client, _Queue] = {}
        self._others: dict[Client, _Queue] = {}
        self._cancelled: dict[bytes, set[int]] = {}  # by identity, since the last `drop_cancelled`
        self._started: dict[str, float] = {}  # by account: when a read last started; infinite while it is blocked
        self.queued = 0
        """The number of reads that no longer wait for the store to catch up, but only for their job to start them."""
        self.now = session.clock()
        """When this turn of the event loop began."""
        calls.clients.on_gone.append(lambda client: self._drop(client, None))
        calls.clients.on_forget.append(self._forget)

    # ---- arrival

    def add(self, caller: Caller, payload: bytes, *, serializable: bool = False) -> None:
        """Serve the read when the store is recent enough. Raises TooManyRequests.

        The read waits for a read index, unless it is `serializable` or the cluster has a single member. After a
        restart, every read waits until the recovery has ended (recovery.py), so that it sees no older state than this
        member had revealed before.
        """
        if self._cancelled and caller.id in self._cancelled.get(caller.identity, ()):
            self.drop_cancelled()  # the ID is reused
        queue = self._queue(caller, payload)
        if not self._budget.accepts_request(queue.holder):
            raise errors.TooManyRequests
        queue.holder.add_requests(ITEM_BYTES + len(payload))
        if (serializable or self._raft.is_single_member) and not self._pending.recovering:
            self._enqueue(queue, caller, payload)
        else:
            self._pending.add(Read(caller, payload, self._raft.ticks), serializable=serializable)

    def hash(self, caller: Caller, payload: bytes) -> None:
        """Queue a Hash or HashKV. The response describes this member's store, so it needs no read index."""
        parsed(wire.METHODS[Method(caller.method)].request, payload)
        self.add(caller, payload, serializable=True)

    def snapshot(self, caller: Caller, payload: bytes) -> None:
        """Queue a Snapshot request. Only one that begins a snapshot waits for the store, like a serializable read."""
        # The field `snapshot` is set if the request continues a snapshot that has begun.
        if parsed(pb.SnapshotRequest, payload).snapshot:
            self.read(caller, payload)
        else:
            self.add(caller, payload, serializable=True)

    def read(self, caller: Caller, payload: bytes) -> None:
        """Serve the read without waiting for a more recent store."""
        queue = self._queue(caller, payload)
        queue.holder.add_requests(ITEM_BYTES + len(payload))
        self._enqueue(queue, caller, payload)

    def confirmed(self, read: Read) -> None:
        """Queue a read that has waited in PendingReads, now that the store is recent enough for it."""
        self._enqueue(self._queue(read.caller, read.payload), read.caller, read.payload)

    def release(self, read: Read) -> None:
        """Release the memory of a read that has waited in PendingReads and will not be served."""
        if read.caller.method == _RANGE:
            self._metrics.read_delay_seconds.observe(self.now - read.caller.arrived)
        self._queue(read.caller, read.payload).holder.add_requests(-ITEM_BYTES - len(read.payload))

    def respond_to_write(self, caller: Caller, result: Result) -> None:
        """Send the result of a write.

        A large response is built in slices, and waits for its client like a long read.
        """
        if result.status and self._try_again(caller, result):
            return
        # Without `identity`, no client waits. With `steps`, the response has yet to be built.
        if caller.identity and (result.steps is not None or len(result.body) > budget.SMALL_BYTES):
            work = result if result.steps is None else self._keyspace.finish(result)
            self.long.begin(self._clients.of(caller), caller, None, work, self.now)
        else:
            self._replies.reply(caller, result)

    def _try_again(self, caller: Caller, refusal: Result) -> bool:
        """Repeat a login or a write that was refused because users or roles changed while it was in flight
        (cluster/apply/auth/passwords.py, cluster/apply/auth/revisions.py). Returns False for any other refusal."""
        repeat = caller.repeat
        try:
            if caller.method == _AUTHENTICATE:
                self.add(caller, caller.payload, serializable=True)
            elif repeat is not None and refusal.body == _OLD_REVISION:
                repeat(replace(caller, repeat=None))
            else:
                return False
        except errors.TooManyRequests as error:
            self._replies.fail(caller, error)
        return True

    def _queue(self, caller: Caller, payload: bytes) -> _Queue:
        client = self._clients.of(caller)
        is_get = caller.method == _RANGE and single_key(payload) is not None
        queues = self._gets if is_get else self._others
        queue = queues.get(client)
        if queue is None:
            queue = queues[client] = _Queue(self, client, STEP_GETS if is_get else 1)
        return queue

    def _enqueue(self, queue: _Queue, caller: Caller, payload: bytes) -> None:
        self.queued += 1
        queue.reads.append((caller, payload, self.now))
        if len(queue.reads) == 1:
            self._scheduler.wake(queue.job)

    # ---- the job

    def step(self, queue: _Queue) -> bool:
        """Start the next reads of a queue, unless the client has too many unread responses.

        A small response is sent at once, and any other read continues in LongReads. Returns whether the job can
        continue at once.
        """
        reads = queue.reads
        store = self._store
        connection = self._connections.get(queue.client.identity)
        for count in range(queue.step_reads):
            if not reads:
                return False
            if not (
                self._outbox.has_space(connection, queue.job) and self._budget.may_respond(queue.holder, queue.job)
            ):
                # So `_measure` does not blame the member for this wait.
                self._started[queue.client.account] = float("inf")
                return False
            caller, payload, since = reads.popleft()
            self.queued -= 1
            queue.holder.add_requests(-ITEM_BYTES - len(payload))
            began = self._clock()
            if not count:  # only the first read of a step is measured
                self._measure(queue.client.account, caller, since, began)
            work = store.start(caller, payload)
            if isinstance(work, Result) and work.parts is None and len(work.body) <= budget.SMALL_BYTES:
                store.record(caller, work, began)
                store.respond(caller, work)
            elif work is not None:
                self.long.begin(queue.client, caller, payload, work, began)
                break
        return bool(reads)

    def _measure(self, account: str, caller: Caller, since: float, began: float) -> None:
        """Record how long a read has waited in its queue (from `since` to `began`), and for a Range also its delay.

        The delay is the wait that the member causes: for a read index, and for other accounts (users or addresses). It
        leaves out the wait for the account's own earlier reads.
        """
        self._metrics.read_queue_seconds.observe(began - since)
        if caller.method == _RANGE:
            # From this time on, no earlier read of the account was ahead of this one.
            next_since = min(max(since, self._started.get(account, since)), began)
            self._metrics.read_delay_seconds.observe(since - caller.arrived + began - next_since)
        self._started[account] = began

    # ---- reads that no one waits for

    def cancel(self, caller: Caller) -> None:
        """Drop this call with the next `drop_cancelled`, if it is a read that has no response yet."""
        self._cancelled.setdefault(caller.identity, set()).add(caller.id)

    def drop_cancelled(self) -> None:
        """Drop the reads passed to `cancel`, whether they wait for a read index, are queued, or are running."""
        if not self._cancelled:
            return
        cancelled = self._cancelled
        self._cancelled = {}
        waiting = self._pending.remove(cancelled)
        for read in waiting:
            self.release(read)
        self._metrics.reads_abandoned.add(len(waiting))
        for identity, ids in cancelled.items():
            for client in {client for id in ids for client in self._clients.at(identity, id)}:
                self._drop(client, ids)

    def _drop(self, client: Client, ids: Container[int] | None) -> None:
        """Drop the client's queued and running reads that have these IDs, or all if `ids` is None.

        Reads that still wait for a read index are not affected. For a client that has gone, `Clients.tick` causes
        another call of this method, which drops them once they are queued.
        """
        dropped = self.long.drop(client, ids)
        for queue in (self._gets.get(client), self._others.get(client)):
            if queue is not None and queue.reads:
                sizes = [len(read[1]) for read in queue.reads if ids is None or read[0].id in ids]
                queue.reads = deque([read for read in queue.reads if ids is not None and read[0].id not in ids])
                queue.holder.add_requests(-ITEM_BYTES * len(sizes) - sum(sizes))
                self.queued -= len(sizes)
                dropped += len(sizes)
        self._metrics.reads_abandoned.add(dropped)

    def _forget(self, client: Client) -> None:
        self._started.pop(client.account, None)
        for queue in (self._gets.pop(client, None), self._others.pop(client, None)):
            if queue is not None:
                queue.job.step = None
