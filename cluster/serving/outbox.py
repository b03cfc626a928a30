"""Sends records to connections, and keeps those that a connection cannot take yet.

    put ──▶ records ──at FRAME_BYTES, or at the end of the turn──▶ a frame ──▶ the connection's queue
                                                                      │ refused
                                             the connection is `full` ┘

A record is never dropped while its connection lives, and records stay in order. Jobs produce nothing for a full
connection, and are woken when it has space again. The socket wakes the process then, but does not name the connection.
So each turn of the event loop retries some of the connections whose clients have read recently, and each tick retries
all.

The *backlog* of a connection is what waits here and in its queue. It is charged to the connection as unread
(cluster/serving/budget.py). Errors and other short responses cannot wait. A client that keeps causing them and does not
read is disconnected when they take a quarter of the budget.

A connection has an `address` if it is a native client's. That of a process of this node, such as a gateway, has none.
A *job* is a task that cluster/scheduler.py runs in steps. Pure.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import Budget
from cluster.serving.connection import Connection, Connections, OpenRecord
from storage.sizes.memory import SIZES

FRAME_BYTES = 128 << 10
BUFFERED_BYTES = 16 << 10
"""The bytes that the kernel's socket buffer is assumed to take at once.

The size of a connection's queue is measured only after more than this was sent.
"""
PACED_BYTES = 512 << 10
"""The backlog below which a native client is sent the next part of a large response that is sent in parts.

Only the bytes up to the end of the previous part count. So parts do not pile up ahead of other responses, and other
responses do not hold back the next part.
"""
RETRIES = 32
"""The size of one batch of the outbox's work.

It limits the connections whose backlog is sent again at a time, and the waiting jobs that a turn wakes for one
connection.
"""
RECENT_TICKS: Final = 2


class Outbox:
    def __init__(self, connections: Connections, scheduler: Scheduler, memory: Budget) -> None:
        self._connections = connections
        self._sockets = connections.sockets
        self._scheduler = scheduler
        self._budget = memory
        self._new: dict[Connection, None] = {}  # with records of this turn
        self._backlogs: dict[Connection, None] = {}
        self._recent: dict[Connection, None] = {}  # those of `_backlogs` that were read lately
        self._overdue: list[Connection] = []  # those that have not been retried since the last tick
        self._waking: dict[Connection, None] = {}  # no longer full, and jobs still wait for them
        self._job = Share(scheduler.root, self._retry_overdue)
        self._ticks = 0

    @property
    def busy(self) -> bool:
        """Whether the next `flush` has work, even if no client reads."""
        return bool(self._waking or self._new)

    @property
    def has_unsent(self) -> bool:
        return any(connection.frames for connection in self._backlogs)

    # ---- producing

    def has_space(self, connection: Connection, job: Share) -> bool:
        """Whether the job can produce a response for the connection. If not, it is woken when it can."""
        if connection.full:
            self.wait(connection, job)
        return not connection.full

    def has_space_for_part(self, connection: Connection, job: Share) -> bool:
        """Whether the job can send the next part of a large response. If not, it is woken when it can.

        Only a native client's parts wait for PACED_BYTES. A gateway takes parts at once, and interleaves them with
        other responses itself.
        """
        if connection.address and connection.backlog - connection.since_part >= PACED_BYTES:
            connection.paced[job] = None
            return False
        return self.has_space(connection, job)

    def wait(self, connection: Connection, job: Share) -> None:
        """Wake the job when the connection is no longer full."""
        assert job.parent is not None
        connection.waiting.setdefault(job.parent, {})[job] = None

    def put(self, connection: Connection, record: bytes) -> None:
        connection.records.append(record)
        self.count(connection, len(record))

    def put_part(self, connection: Connection, record: bytes) -> None:
        """Send a part of a response, in a frame of its own."""
        if connection.records:
            self._frame_records(connection)
        connection.since_part = -len(record)  # it becomes 0 when this record is put into its frame
        self.put(connection, record)
        if connection.records:
            self._send(connection)

    def put_to(self, identity: bytes, record: bytes) -> None:
        """Queue a record for the connection `identity`.

        The process's own calls have no identity, and get no response.
        """
        if identity:
            self.put(self._connections.get(identity), record)

    def count(self, connection: Connection, size: int) -> None:
        """Record that the connection's `records` have grown by `size` bytes, and send them if they fill a frame."""
        connection.new_bytes += size
        self._new[connection] = None
        if connection.full:
            connection.overdraft += size
        if connection.new_bytes >= FRAME_BYTES:
            self._send(connection)

    # ---- sending

    def flush(self) -> None:
        """Send the new records, retry some backlogs, and wake some of the jobs that can continue. Connections are
        removed only here, so a `put` changes no other state of the process."""
        new = self._new
        if self._backlogs:
            # Retry a batch of the connections whose clients have read lately, and a batch of all that have a backlog.
            for connections in (self._recent, self._backlogs):
                for connection in list(islice(connections, RETRIES)):
                    del connections[connection]
                    connections[connection] = None  # at the end, so the next turn tries the others first
                    new[connection] = None
        if new:
            self._new = {}
            for connection in new:
                self._send(connection)
                self._settle(connection)
        if self._waking:
            for connection in list(self._waking):
                self._wake(connection)

    def _send(self, connection: Connection) -> None:
        """Put the connection's records into frames, and send as many frames as its queue accepts."""
        if connection.records:
            self._frame_records(connection)
        frames = connection.frames
        while frames and not connection.gone:
            accepted = self._sockets.send(connection.identity, frames[0])
            if not accepted:
                connection.gone = accepted is None
                break
            size = len(frames.popleft())
            connection.unsent_bytes -= size
            connection.queued_bytes += size
        if connection.gone:
            frames.clear()
            connection.full = True
        elif frames or connection.backlog or connection.queued_bytes > BUFFERED_BYTES:
            self._measure(connection)

    def _frame_records(self, connection: Connection) -> None:
        """Join the connection's queued records into a frame. A very large last record becomes a frame of its own."""
        records = [record.encode() if isinstance(record, OpenRecord) else record for record in connection.records]
        connection.records = []
        connection.new_bytes = 0
        large = records.pop() if len(records[-1]) > FRAME_BYTES else b""  # not copied again; no other is as large
        for frame in (b"".join(records), large):
            if frame:
                connection.frames.append(frame)
                connection.unsent_bytes += len(frame)
                connection.since_part += len(frame)

    def _measure(self, connection: Connection) -> None:
        """Measure the connection's backlog, charge it to the budget, and update `full`.

        If there is space again, the jobs that wait for it are woken, here or by the next `flush`.
        """
        queued = self._sockets.queued_bytes(connection.identity)
        backlog = connection.unsent_bytes + queued
        # The client has read something, or the backlog is new.
        if backlog and (queued < connection.queued_bytes or not connection.backlog):
            connection.read_at = self._ticks
            self._backlogs[connection] = None
            self._recent[connection] = None
        connection.holder.add_unread(backlog - connection.backlog)
        connection.queued_bytes = queued
        connection.backlog = backlog
        connection.full = bool(connection.frames)
        connection.overdraft = min(connection.overdraft, connection.unsent_bytes)
        if connection.waiting and not connection.full:
            self._waking[connection] = None
        if connection.paced and backlog - connection.since_part < PACED_BYTES:
            for job in connection.paced:
                self._scheduler.wake(job)
            connection.paced.clear()

    def _settle(self, connection: Connection) -> None:
        """Remove a connection that has ended, and disconnect one that has queued too much while it was full.

        A connection without a backlog is no longer retried.
        """
        if connection.gone:
            self._connections.remove(connection)
        elif connection.overdraft and connection.overdraft > SIZES.unread // 4:
            self._budget.disconnect(connection.holder)
        if self._backlogs and not connection.backlog:
            self._backlogs.pop(connection, None)
            self._recent.pop(connection, None)

    def _wake(self, connection: Connection) -> None:
        """Wake up to RETRIES of the jobs that wait for space on the connection, unless it is full again.

        A gateway's connection has the jobs of many clients, so they are taken round-robin, one job of each client. The
        rest are left for the next turn: if all were woken at once, most would find the connection full.
        """
        waiting = connection.waiting
        retries = 0 if connection.full else RETRIES
        for _ in range(retries):
            if waiting:
                client = next(iter(waiting))
                jobs = waiting.pop(client)
                job = next(iter(jobs))
                del jobs[job]
                self._scheduler.wake(job)
                if jobs:
                    waiting[client] = jobs
        if connection.full or not waiting:
            del self._waking[connection]

    # ---- time

    def tick(self) -> None:
        self._ticks += 1
        if self._backlogs and not self._overdue:
            self._overdue = list(self._backlogs)
            self._scheduler.wake(self._job)

    def _retry_overdue(self) -> bool:
        """Try again to send some of the backlogs that existed at the last tick. Returns whether more are left."""
        for _ in range(min(RETRIES, len(self._overdue))):
            connection = self._overdue.pop()
            self._send(connection)
            self._settle(connection)
            # A native client that has stopped reading is no longer retried first. A gateway, which has no address,
            # stays in `_recent`.
            if self._ticks - connection.read_at > RECENT_TICKS and connection.address:
                self._recent.pop(connection, None)
        return bool(self._overdue)
