"""Continues the reads that need more than their first slice, or have a large response. Each is a job of its own.

    begin ──▶ slices ──▶ the response, to an etcd client in parts
      │         ▲ │
      ▼         │ ▼ no room in the memory budget
      parked ───┴─ parked

A long read holds its response until that is sent, so it grows only while it has room (cluster/scheduler.py). One that
has none at its beginning is parked without its first slice, and starts again later: a read has no effect, and any later
state of the store is as good. Parked reads could wait for each other for ever, and one response can exceed the whole
budget. So one read at a time is *unbounded*, and the clients with parked reads take turns at that.

A list of 100,000 keys has 28 MB, and each copy of it in one piece would block this process and the gateway. A native
client still gets it in one piece, because its protocol has no parts. If this process dies between two parts, the
gateway's edge resets the call, and the etcd client gets "unavailable". Pure.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Container
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.reads.store_reads import StoreReads
from cluster.apply.session.callers import Caller
from cluster.scheduler import Share
from kvorum import wire
from kvorum.wire import Kind
from storage.keyspace import Result, Scan

PART_BYTES = 160 << 10
"""A part fits into the buffer of the socket, so it needs no copy for a queue."""
SCAN_BYTES = 128 << 10
"""The memory of a scan's iterators."""
REQUEST_BYTES: Final = 256
"""The memory of a request, besides its payload."""
_WHOLE: Final = struct.Struct("<I")


def size_of(work: Result | Scan) -> int:
    if isinstance(work, Scan):
        return SCAN_BYTES + work.kept_bytes
    return len(work.body) if work.parts is None else sum([len(part) for part in work.parts])


class _Group:
    """The long reads of one client. They share one job's time, so that its short reads always get theirs."""

    def __init__(self, client: Client) -> None:
        self.share = Share(client.share)
        self.reads: dict[_Read, None] = {}
        self.parked: deque[_Read] = deque()


class _Read:
    def __init__(self, owner: LongReads, group: _Group, caller: Caller, payload: bytes, began: float) -> None:
        self._owner, self.group, self.caller, self.payload, self.began = owner, group, caller, payload, began
        self.job = Share(group.share, self._step)
        self.work: Result | Scan | None = None  # None: it must start again
        self.size = 0  # of its work, or of the first slice that it has given up
        self.is_write = False
        self.pieces: deque[bytes] | None = None  # the rest of a response that is being sent

    def _step(self) -> bool:
        return self._owner.step(self)


class LongReads:
    def __init__(self, store: StoreReads, calls: Calls) -> None:
        self._store, self._scheduler, self._outbox = store, calls.scheduler, calls.outbox
        self._replies, self._origins = calls.replies, calls.origins
        self._groups: dict[Client, _Group] = {}
        self._parked: dict[_Group, None] = {}  # in the order in which they get the unbounded read
        self._unbounded: _Read | None = None
        self.count = 0
        calls.clients.on_forget.append(lambda client: self._groups.pop(client, None))

    @property
    def lacks_memory(self) -> bool:
        return bool(self._parked)

    def begin(self, client: Client, caller: Caller, payload: bytes, work: Result | Scan, began: float) -> None:
        """Continue a read after its first slice, or build the response to a write."""
        group = self._groups.get(client)
        if group is None:
            group = self._groups[client] = _Group(client)
        read = _Read(self, group, caller, payload, began)
        read.size, read.is_write = size_of(work), isinstance(work, Scan) and not work.reads
        group.reads[read] = None
        self.count += 1
        if self._may_grow(read):
            read.work = work
            self._hold(read, read.size)
            self._scheduler.wake(read.job)
        else:
            self._hold(read, 0)
            self._park(read)

    def drop(self, client: Client, ids: Container[int] | None) -> int:
        """Drop the client's calls with these IDs, or all. Returns their number."""
        group = self._groups.get(client)
        if group is None:
            return 0
        dropped = [read for read in group.reads if ids is None or read.caller.id in ids]
        for read in dropped:
            if read.is_write and read.pieces is None:  # it was applied, and belongs into the audit log
                self._replies.record_success(read.caller)
            self._end(read)
        if dropped and group.parked:
            group.parked = deque([read for read in group.parked if read in group.reads])
            if not group.parked:
                del self._parked[group]
        return len(dropped)

    # ---- memory

    def _may_grow(self, read: _Read) -> bool:
        if read.is_write or read is self._unbounded or self._scheduler.has_room(read.job):
            return True
        if self._unbounded is None and not self._parked and not self._outbox.is_full:
            self._unbounded = read
            return True
        return False

    def _hold(self, read: _Read, size: int) -> None:
        """What the unbounded read adds is not counted, so that it leaves room for the others."""
        change = REQUEST_BYTES + len(read.payload) + size - read.job.held
        if change < 0 or read is not self._unbounded or not read.job.held:
            read.job.hold(change)

    def _park(self, read: _Read) -> None:
        read.group.parked.append(read)
        self._parked[read.group] = None

    def unpark(self) -> None:
        """Wake the parked reads that can grow now."""
        if not self._parked:
            return
        if self._unbounded is None and not self._outbox.is_full:
            first = next(iter(self._parked))
            self._unbounded = first.parked[0]
            self._parked[first] = self._parked.pop(first)
        for group in list(self._parked):
            parked = group.parked
            while parked and (parked[0] is self._unbounded or self._scheduler.has_room(parked[0].job)):
                read = parked.popleft()
                self._hold(read, read.size)
                self._scheduler.wake(read.job)
            if not parked:
                del self._parked[group]

    # ---- the job

    def step(self, read: _Read) -> bool:
        work, caller = read.work, read.caller
        if isinstance(work, Scan):
            if not self._may_grow(read):
                self._park(read)
                return False
            return self._continue(read, self._store.step(work))
        if not self._outbox.has_space(caller.identity, read.job):
            return False
        if read.pieces is not None:
            return self._send_part(read, read.pieces)
        if work is None:
            read.began = self._store.clock()
            return self._continue(read, self._store.start(caller, read.payload))
        self._store.record(caller, work, read.began)
        if work.parts is None or not self._origins.accepts_parts(caller.identity, caller.id):
            self._end(read)
            self._store.respond(caller, work)
            return False
        header = self._replies.header(work.revision)
        read.pieces, read.work = deque([_WHOLE.pack(len(header) + read.size), header, *work.parts]), None
        self._replies.record_success(caller)
        return self._send_part(read, read.pieces, first=True)

    def _continue(self, read: _Read, work: Result | Scan | None) -> bool:
        if work is None:
            self._end(read)
            return False
        read.work, read.size = work, size_of(work)
        self._hold(read, read.size)
        return True

    def _send_part(self, read: _Read, pieces: deque[bytes], first: bool = False) -> bool:
        caller, part, size = read.caller, list[bytes](), 0
        while pieces and size < PART_BYTES:
            part.append(pieces.popleft())
            size += len(part[-1])
        head = wire.HEADER.pack(size, caller.method, Kind.PART, first, caller.id)
        self._outbox.put(caller.identity, b"".join([head, *part]))
        if not pieces:
            self._end(read)
            return False
        read.size -= size
        self._hold(read, max(read.size, 0))
        return True

    def _end(self, read: _Read) -> None:
        del read.group.reads[read]
        self.count -= 1
        read.job.hold(-read.job.held)
        read.work = read.pieces = read.job.step = None
        if read is self._unbounded:
            self._unbounded = None
