"""Sends records to connections, and keeps those that a connection cannot take yet.

    put ──▶ records of all streams ──at FRAME_BYTES, or at the end of the turn──▶ a frame ──▶ the connection's queue
                                                                                    │ refused
                                                           the connection is `full` ┘

A record that was put is never dropped while its connection lives, and records stay in order. Jobs produce nothing for a
full connection, so it holds about one frame here. They are woken when it has free space again: the socket then wakes
the process, and every turn retries the connections that were read recently. Those clients of a full gateway that have
little to send may add one more frame together, so they do not wait for a round of the others' large responses.

The *backlog* of a connection is what waits here and in its queue. Those of native clients share half of the memory
budget by dynamic thresholds (cluster/scheduler.py): a connection without room is full. If it has also stopped reading,
it is disconnected. A gateway reads for all of its clients, and its short queue limits its backlog. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final, Protocol

from cluster.scheduler import Scheduler, Share
from cluster.watch.encoding import encode_response, shared_record
from cluster.watch.streams import Client, Connection, Parcel, Response, SharedRecord, Stream, Watcher
from kvorum import wire
from kvorum.wire import Kind, Method

FRAME_BYTES = 128 << 10
SMALL_BYTES = 16 << 10
"""A socket's buffer takes this much at once. A response of this size is accepted even while memory is short."""
RETRIES = 32
"""The number of backlogs that a turn or a step retries, and of jobs that a turn wakes for each connection."""
RECENT_TICKS: Final = 2
STALLED_TICKS, CROWDED_TICKS = 20, 4
"""A client has stopped reading if its backlog has not shrunk for this long. The second applies while many backlogs have
taken all memory, because clients that read then wait too."""
COPIES_PER_BYTE: Final = 8
"""A gateway copies a shared record for each of its watchers. So many copied bytes count as one byte of a frame, which
keeps the work that is queued for the gateway short."""
_TARGET_BYTES: Final = 16
_RECORD_BYTES: Final = 64
_WATCH: Final = int(Method.WATCH)
_MESSAGE: Final = int(Kind.STREAM_MESSAGE)


class Sockets(Protocol):
    """The clients' connections."""

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Returns False if the client's queue is full, None if the client is gone."""
        ...

    def queued_bytes(self, identity: bytes) -> int:
        """The size of the frames that a client's queue has accepted, and that the kernel has not taken yet."""
        ...

    def disconnect(self, identity: bytes) -> None: ...

    def pause_input(self, identity: bytes, paused: bool) -> None:
        """Stop or resume receiving a client's frames."""
        ...


class Outbox:
    """Args:
    on_gone: called once for each connection that has ended.
    """

    def __init__(self, sockets: Sockets, scheduler: Scheduler, on_gone: Callable[[Connection], None]) -> None:
        self._sockets, self._scheduler, self._on_gone = sockets, scheduler, on_gone
        self.memory = Share(scheduler.root)
        """The parent of Connection.memory."""
        self.disconnected = 0
        """Counts the clients that were disconnected for not reading."""
        self._new: dict[Connection, None] = {}  # with records of this turn
        self._backlogs: dict[Connection, None] = {}  # also full connections without one
        self._recent: dict[Connection, None] = {}  # those of `_backlogs` that were read lately
        self._overdue: list[Connection] = []  # those that have not been retried since the last tick
        self._waking: dict[Connection, None] = {}  # not full, and jobs still wait for them
        self._job = Share(scheduler.root, self._retry_overdue)
        self._exhausted = 0  # what the backlogs held at that tick, if they left no room
        self._number = self._ticks = 0

    @property
    def busy(self) -> bool:
        return bool(self._waking)

    # ---- producing

    def accepts(self, client: Client, size: int) -> bool:
        """Whether a response of this size may be put now. If not, the client's connection is full."""
        connection = client.connection
        if connection.full and client.number and client.share.held + size <= SMALL_BYTES:
            connection.overdraft += size + _RECORD_BYTES
            return connection.overdraft <= FRAME_BYTES
        if size > SMALL_BYTES and not connection.full and not self._has_room(connection):
            connection.full = True
            self._note_backlog(connection)
        return not connection.full

    def wait(self, connection: Connection, job: Share) -> None:
        """Wake the job when the connection is no longer full."""
        assert job.parent is not None
        connection.waiting.setdefault(job.parent, {})[job] = None

    def put(self, stream: Stream, response: Response) -> None:
        self._number = stream.last_record = self._number + 1
        record = wire.join(_WATCH, _MESSAGE, 0, stream.id, response)
        stream.connection.records.append(record)
        self._added(stream.connection, len(record))

    def put_shared(self, watcher: Watcher, parcel: Parcel) -> int:
        """Send a whole parcel on a stream that accepts shared records. Returns its weight in bytes."""
        stream = watcher.stream
        connection, size = stream.connection, _TARGET_BYTES + parcel.size // COPIES_PER_BYTE
        record = connection.shared.get(parcel)
        if record is None or record.number < stream.last_record:  # it must not overtake another record of the stream
            self._number += 1
            record = connection.shared[parcel] = SharedRecord(self._number, parcel)
            connection.records.append(record)
            size += len(parcel.header) + len(parcel.events)
        stream.last_record = record.number
        record.watchers.append(watcher)
        self._added(connection, size)
        return size

    def _added(self, connection: Connection, size: int) -> None:
        connection.new_bytes += size
        if connection.new_bytes >= FRAME_BYTES:
            self._send(connection)
        else:
            self._new[connection] = None

    def put_close(self, connection: Connection, id: int, record: bytes) -> None:
        """Send a STREAM_CLOSE after the records that were put. If one is unsent for this stream, that one is kept."""
        if id not in connection.closes:
            connection.closes[id] = record
            connection.unsent_bytes += len(record)
            self._new[connection] = None

    def drop_close(self, connection: Connection, id: int) -> None:
        """A new stream has this id, and must not get the end of its predecessor."""
        connection.unsent_bytes -= len(connection.closes.pop(id, b""))

    # ---- sending

    def flush(self) -> None:
        """End a turn: send its records, retry some backlogs, and wake some of the jobs that can continue."""
        new = self._new
        if self._backlogs:
            for connections in (self._recent, self._backlogs):
                for connection in list(islice(connections, RETRIES)):
                    del connections[connection]
                    connections[connection] = new[connection] = None  # the next turn tries the others first
        if new:
            self._new = {}
            for connection in new:
                self._send(connection)
        if self._waking:
            for connection in list(self._waking):
                self._wake(connection)

    def probe(self, connection: Connection) -> None:
        """Send an empty frame, to find out whether the client is gone."""
        if self._sockets.send(connection.identity, b"") is None:
            self._remove(connection)

    def _send(self, connection: Connection) -> None:
        if connection.records:
            self._frame_records(connection)
        frames, sent = connection.frames, 0
        while not connection.gone and (frames or connection.closes):
            frame = frames[0] if frames else b""
            closed = [] if frames else list(islice(connection.closes, FRAME_BYTES // 64 + 1))
            if closed:
                frame = b"".join([connection.closes[id] for id in closed])
            accepted = self._sockets.send(connection.identity, frame)
            if accepted is None:
                self._remove(connection)
            if not accepted:
                break
            sent += len(frame)
            if frames:
                frames.popleft()
            for id in closed:
                del connection.closes[id]
        if connection.gone:
            frames.clear()
            return
        connection.unsent_bytes -= sent
        connection.unmeasured_bytes += sent
        has_backlog = connection.unsent_bytes or connection in self._backlogs
        if has_backlog or connection.unmeasured_bytes > SMALL_BYTES or connection.waiting:
            self._measure(connection)

    def _frame_records(self, connection: Connection) -> None:
        records = [one if isinstance(one, bytes) else _encoded(one) for one in connection.records]
        connection.records, connection.shared, connection.new_bytes = [], {}, 0
        large = records.pop() if len(records[-1]) > FRAME_BYTES else b""  # not copied again; no other is as large
        for frame in (b"".join(records), large):
            if frame:
                connection.frames.append(frame)
                connection.unsent_bytes += len(frame)

    def _measure(self, connection: Connection) -> None:
        """Update what the connection holds, and whether it is full."""
        queued = self._sockets.queued_bytes(connection.identity)
        if queued < connection.unmeasured_bytes and connection in self._backlogs:
            connection.shrunk_at, self._recent[connection] = self._ticks, None
        connection.unmeasured_bytes = queued
        size = connection.unsent_bytes + queued
        if connection.address:
            connection.memory.hold(size - connection.memory.held)
        lacks_room = (size > 0 or connection.full) and not self._has_room(connection)
        connection.full = connection.unsent_bytes > 0 or lacks_room
        if not connection.full:
            connection.overdraft = 0
        if size or connection.full:
            self._note_backlog(connection)
        else:
            self._backlogs.pop(connection, None)
            self._recent.pop(connection, None)
        if connection.waiting and not connection.full:
            self._waking[connection] = None

    def _note_backlog(self, connection: Connection) -> None:
        if connection not in self._backlogs:
            connection.shrunk_at = self._ticks
            self._backlogs[connection] = self._recent[connection] = None

    def _has_room(self, connection: Connection) -> bool:
        return not connection.address or connection.memory.held < self._scheduler.bytes_max // 2 - self.memory.held

    def _wake(self, connection: Connection) -> None:
        """Wake one job of each client in rotation. If all were woken at once, most would find the connection full."""
        waiting = connection.waiting
        for _ in range(0 if connection.full else RETRIES):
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

    def _remove(self, connection: Connection) -> None:
        if not connection.gone:
            connection.gone = connection.full = True
            connection.memory.hold(-connection.memory.held)
            connection.frames.clear()
            for connections in (self._backlogs, self._recent, self._waking):
                connections.pop(connection, None)
            self._on_gone(connection)

    # ---- time

    def tick(self) -> None:
        self._ticks += 1
        if self._backlogs and not self._overdue:
            self._overdue = list(self._backlogs)
            self._exhausted = self.memory.held if 2 * self.memory.held >= self._scheduler.bytes_max else 0
            self._scheduler.wake(self._job)

    def _retry_overdue(self) -> bool:
        for _ in range(min(RETRIES, len(self._overdue))):
            connection = self._overdue.pop()
            self._send(connection)
            idle = self._ticks - connection.shrunk_at
            if idle > RECENT_TICKS and connection.address:
                self._recent.pop(connection, None)
            held = connection.memory.held
            is_crowded = idle > CROWDED_TICKS and 2 * held < self._exhausted
            if held and (is_crowded or (idle > STALLED_TICKS and not self._has_room(connection))):
                self._sockets.disconnect(connection.identity)
                self.disconnected += 1
                self._remove(connection)
        return bool(self._overdue)


def _encoded(record: SharedRecord) -> bytes:
    if len(record.watchers) > 1:
        return shared_record(record.watchers, record.parcel.header, [record.parcel.events])
    watcher = record.watchers[0]
    response = encode_response(record.parcel.header, watcher.id, [record.parcel.events])
    return wire.join(_WATCH, _MESSAGE, 0, watcher.stream.id, response)
