"""Continues the reads that need more than their first slice, and sends large responses. Each is a job of its own.

    begin ──▶ slices ──▶ the response, in parts
               ▲ │
               │ ▼ no room (cluster/serving/budget.py)
              parked

A *slice* is a bounded step of a read, and a *job* is a task that cluster/scheduler.py runs in such steps. A *parked*
read waits for memory. Meanwhile one small response of its connection at a time may *pass* it.

A response that has got its memory is charged to its connection until the client has read it, and is never made again. A
read that has no room after its first slice, or turns out too large to pass others, gives up what it has and starts
again later: a read has no effect, and any later state of the store is as good. So any number of reads can wait, and
none of them keeps iterators open.

A list of 100,000 keys has 28 MB, and each copy of it in one piece would block this process and the gateway. Other
responses of its connection pass between the parts. A native client gets parts only if its Hello asks for them. If this
process dies between two parts, the gateway's edge resets the call, and the etcd client gets "unavailable". Pure.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Container
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.store_reads import StoreReads
from cluster.ipc.origins import JSON_CALL
from cluster.scheduler import Share
from cluster.serving.budget import ITEM_BYTES, Holder
from cluster.serving.connection import Connection
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.keyspace import Result, Scan
from storage.sizes.memory import SIZES

PART_BYTES = 160 << 10
"""The approximate size of a part of a response. It fits into the socket's buffer, so it needs no copy for a queue."""
SCAN_BYTES = 128 << 10
"""The memory that is charged for the iterators of a scan."""
_WHOLE: Final = struct.Struct("<I")


def size_of(result: Result) -> int:
    return len(result.body) if result.parts is None else sum([len(part) for part in result.parts])


def _response_bytes_max(caller: Caller) -> int:
    """The size limit for the response to this caller.

    It is lower for a JSON call, because the gateway holds the response together with its text
    (cluster/gateway/http/json_output.py).
    """
    is_json = caller.id >> 32 != 0 and caller.id & JSON_CALL == JSON_CALL
    return SIZES.response * 2 // 5 if is_json else SIZES.response


class _Group:
    """The long reads of one client. Together they get the time of one job, so they cannot starve its short reads."""

    def __init__(self, client: Client) -> None:
        self.share = Share(client.share)
        self.holder = client.holder
        self.reads: dict[_Read, None] = {}


class _Read:
    """A long read or a large response in progress, with its job. `payload` is None for the response to a write."""

    def __init__(self, owner: LongReads, group: _Group, caller: Caller, payload: bytes | None, began: float) -> None:
        self._owner = owner
        self.group = group
        self.caller = caller
        self.payload = payload
        self.began = began
        self.job = Share(group.share, self._step)
        self.work: Result | Scan | None = None  # None: it must start again
        self.pieces: deque[bytes] | None = None  # the rest of a response that is being sent
        self.building = 0
        self.unread = 0
        self.size = 0  # the largest size that the unfinished response has reached

    def _step(self) -> bool:
        return self._owner.step(self)

    def hold(self, building: int, unread: int) -> None:
        """Set the bytes that this read charges to its connection: `building` for its unfinished response, and `unread`
        for its finished one."""
        holder = self.group.holder
        holder.add_building(building - self.building)
        if self.payload is None:
            holder.add_owed(building - self.building)
        holder.add_unread(unread - self.unread)
        self.building = building
        self.unread = unread

    @property
    def request_bytes(self) -> int:
        return ITEM_BYTES + len(self.payload or b"")


class LongReads:
    def __init__(self, store: StoreReads, calls: Calls) -> None:
        self._store = store
        self._scheduler = calls.scheduler
        self._budget = calls.budget
        self._connections = calls.connections
        self._outbox = calls.outbox
        self._replies = calls.replies
        self._origins = calls.origins
        self._groups: dict[Client, _Group] = {}
        self.count = 0
        calls.clients.on_forget.append(lambda client: self._groups.pop(client, None))
        calls.budget.on_refuse.append(self._refuse)

    def negotiate(self, caller: Caller, hello: bytes) -> None:
        """Note whether a native client's valid Hello asks to get large responses in parts."""
        connection = self._connections.get(caller.identity)
        # Only a native client's connection has an address. That of a gateway, which many clients share, has none.
        if connection.address and pb.HelloRequest.FromString(hello).parts:
            connection.accepts_parts = True

    def begin(self, client: Client, caller: Caller, payload: bytes | None, work: Result | Scan, began: float) -> None:
        """Create a job that finishes and sends a response. `work` is the result of the first slice, begun at `began`.

        `payload` is the request of a read, or None for the response to a write. If there is no memory for a read that
        can be repeated, `work` is dropped, and the job starts the read again later.
        """
        group = self._groups.get(client)
        if group is None:
            group = self._groups[client] = _Group(client)
        read = _Read(self, group, caller, payload, began)
        group.reads[read] = None
        group.holder.add_requests(read.request_bytes)
        self.count += 1
        # Only a read that can start again may wait for memory. Then `may_build` parks it, and `work` is dropped.
        can_wait = payload is not None and (isinstance(work, Scan) or self._store.is_repeatable(caller))
        if can_wait and not self._budget.may_build(group.holder, read.job, 0):
            return
        if self._continue(read, work, is_allowed=can_wait):
            self._scheduler.wake(read.job)

    def drop(self, client: Client, ids: Container[int] | None) -> int:
        """Drop the client's calls with these IDs, or all if `ids` is None. Returns how many were dropped."""
        group = self._groups.get(client)
        if group is None:
            return 0
        dropped = [read for read in group.reads if ids is None or read.caller.id in ids]
        for read in dropped:
            if read.payload is None and read.pieces is None:  # an applied write belongs in the audit log
                self._replies.record_success(read.caller)
            connection = self._connections.by_identity.get(client.identity)
            # The client has received some parts. An empty part tells it that the rest will not come.
            if read.pieces is not None and connection is not None and connection.accepts_parts:
                connection.in_parts.discard(read.caller.id)
                self._outbox.put_part(connection, wire.encode(read.caller.method, Kind.PART, 0, read.caller.id, b""))
            self._end(read)
        return len(dropped)

    def _refuse(self, holder: Holder) -> None:
        """Fail a connection's reads that wait for memory with "too many requests". `holder` is its account of memory.

        The budget calls this when the client has withheld flow control for too long. Responses to writes are exempt,
        because the writes have been applied. So are a RangeStream's parts, which are small enough to pass others.
        """
        for read in [read for group in self._groups.values() if group.holder is holder for read in group.reads]:
            if read.payload is not None and read.caller.method != Method.RANGE_STREAM and read.job in holder.parked:
                self._end(read)
                self._replies.fail(read.caller, errors.TooManyRequests())

    # ---- the job

    def step(self, read: _Read) -> bool:
        """Run one step of a read: build a slice, or send the response or a part of it.

        Returns whether the job can continue at once. It cannot if the read has ended, or waits for memory or for space
        in the connection's output.
        """
        work = read.work
        caller = read.caller
        connection = self._connections.get(caller.identity)
        if read.pieces is not None:  # the response is being sent in parts
            has_space = self._outbox.has_space_for_part(connection, read.job)
            return has_space and self._send_part(read, connection, read.pieces)
        if isinstance(work, Result):
            return self._outbox.has_space(connection, read.job) and self._send(read, connection, work)
        # The response is unfinished, and the next slice needs memory.
        holder = read.group.holder
        was_passing = read.job is holder.passing
        # If a native client's connection (only those have an address) is full, stop building: the response would only
        # wait.
        if connection.address and not self._outbox.has_space(connection, read.job):
            if not was_passing:
                self._budget.end_building(holder, read.job)
            return False
        if not self._budget.may_build(holder, read.job, read.size):
            # If the read was passing parked ones and may no longer do so, drop its work. It starts again later.
            if was_passing and read.payload is not None:
                read.work = None
                read.hold(0, 0)
            return False
        if work is not None:
            return self._continue(read, self._store.step(work))
        read.began = self._store.clock()  # the earlier work was dropped, so the read starts again
        return self._continue(read, self._store.start(caller, read.payload or b""))

    def _continue(self, read: _Read, work: Result | Scan | None, is_allowed: bool = True) -> bool:
        """Keep `work` as the read's next step, and charge its memory. Returns False if the read has ended.

        A response above the size limit fails. `is_allowed` says whether `Budget.may_build` has allowed this work, so
        that the budget must be told when it is finished.
        """
        read.work = work
        if isinstance(work, Result):
            size = size_of(work)
            if is_allowed:
                self._budget.finish(read.group.holder, read.job, size)
            read.hold(0, size)
        elif work is not None:
            read.size = max(read.size, work.kept_bytes)
            read.hold(SCAN_BYTES + work.kept_bytes, 0)
        size_max = _response_bytes_max(read.caller)
        if read.payload is not None and read.building + read.unread > size_max:  # a write has limits of its own
            text = f"kvorum: the response exceeds {size_max} bytes: use a limit, or RangeStream"
            self._replies.fail(read.caller, errors.TooManyRequests(text))
            read.work = None
        if read.work is None:
            self._end(read)
        return read.work is not None

    def _accepts_parts(self, connection: Connection, id: int) -> bool:
        if connection.accepts_parts:
            return id not in connection.in_parts  # a resent call can have two replies
        return self._origins.accepts_parts(connection.identity, id)

    def _send(self, read: _Read, connection: Connection, result: Result) -> bool:
        """Send a whole response, or its first part if the client takes parts. Returns whether more follow."""
        caller = read.caller
        if read.payload is not None:
            self._store.record(caller, result, read.began)
        if result.parts is None or not self._accepts_parts(connection, caller.id):
            self._end(read)
            self._store.respond(caller, result)
            return False
        header = self._replies.header(result.revision)
        # The first part begins with the size of the whole response.
        read.pieces = deque([_WHOLE.pack(len(header) + read.unread), header, *filter(None, result.parts)])
        read.work = None
        self._replies.record_success(caller)
        if connection.accepts_parts:
            connection.in_parts.add(caller.id)
        return self._send_part(read, connection, read.pieces, first=True)

    def _send_part(self, read: _Read, connection: Connection, pieces: deque[bytes], first: bool = False) -> bool:
        """Send about PART_BYTES of `pieces`, and end the read after the last of them. Returns whether more follow."""
        caller = read.caller
        part = list[bytes]()
        size = 0
        while pieces and size < PART_BYTES:
            part.append(pieces.popleft())
            size += len(part[-1])
        head = wire.HEADER.pack(size, caller.method, Kind.PART, first, caller.id)
        self._outbox.put_part(connection, b"".join([head, *part]))
        if not pieces:
            connection.in_parts.discard(caller.id)
            self._end(read)
            return False
        read.hold(0, max(read.unread - size, 0))
        return True

    def _end(self, read: _Read) -> None:
        del read.group.reads[read]
        self.count -= 1
        read.hold(0, 0)
        read.group.holder.add_requests(-read.request_bytes)
        self._budget.end_building(read.group.holder, read.job)
        read.work = None
        read.pieces = None
        read.job.step = None
