"""Sends responses to clients, and keeps those that a connection cannot take yet.

    put ──▶ responses of this turn ──flush──▶ the connection's queue ──▶ client
                  ▲                               │ full
                  └──────────── unsent ◀──────────┘ up to UNSENT_BYTES_MAX and one more response

A request of 20 bytes can have a response of 20 MB. So a job produces a response only while its connection `has_space`,
and otherwise waits here. Writes cannot wait, because their responses exist as soon as they are applied. If these do not
fit, the large ones are replaced by the error ResponseLost. If even the short ones do not fit, they are dropped, and the
client must find out the outcome of its writes. Both cases are counted. A gateway carries all etcd clients on one
connection and reads for all of them, so it has a higher limit.

Responses that have not left this process count against the scheduler's memory budget, except for the largest backlog:
one response can have any size. While memory is short, a client that has stopped reading is disconnected. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final, Protocol

from cluster.scheduler import Scheduler, Share
from kvorum import errors, wire
from kvorum.wire import Kind, Method

SPACE_BYTES = 256 << 10
"""How much is produced for one connection before a flush shows whether it is read. A short response to a gateway's
client waits behind a few times this much."""
UNSENT_BYTES_MAX = 2 * wire.BATCH_BYTES_MAX
"""The limit for a client's unsent responses, not counting the largest one. Reads produce less, so only responses to
writes are ever dropped."""
LOCAL_UNSENT_BYTES_MAX = UNSENT_BYTES_MAX + (64 << 20)
"""The limit for a process of this node. The responses to one log entry fit into it (storage/mvcc/limits.py)."""
RETRIES_PER_TURN = 16
"""The number of backlogs that a flush looks at, besides those of the connections that it has responses for."""
STALLED_TICKS = 20
"""A client has stopped reading if its backlog has not shrunk for this long."""
_LOST: Final = errors.ResponseLost.text.encode()
_SHORT_BYTES: Final = 256
"""A response up to this size is not worth replacing."""
_BUFFERED_BYTES: Final = 16 << 10
"""A socket's buffer takes this much at once."""


class Connections(Protocol):
    """The clients' sockets."""

    def reply(self, identity: bytes, records: list[bytes]) -> list[bytes] | None:
        """Send records to a client. Returns those that do not fit into its queue, or None if it has disconnected."""
        ...

    def queued_bytes(self, identity: bytes) -> int:
        """The size of the frames that a client's queue has accepted, and that the kernel has not taken yet."""
        ...

    def disconnect(self, identity: bytes) -> None: ...


class _Responses:
    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.size = 0


class _Backlog:
    """What a connection has not taken. `size` includes its queue, and `shrunk` is a tick."""

    def __init__(self, tick: int) -> None:
        self.unsent: list[bytes] = []
        self.size, self.shrunk = 0, tick


class Outbox:
    """Args:
    dropped: called with the number of responses that were dropped.
    on_disconnect: called for each client that has disconnected.
    is_local: whether a client is a process of this node.
    """

    def __init__(
        self,
        connections: Connections,
        scheduler: Scheduler,
        dropped: Callable[[int], None],
        on_disconnect: Callable[[bytes], None],
        is_local: Callable[[bytes], bool],
    ) -> None:
        self._connections, self._scheduler = connections, scheduler
        self._dropped, self._on_disconnect, self._is_local = dropped, on_disconnect, is_local
        self._out: dict[bytes, _Responses] = {}
        self._backlogs: dict[bytes, _Backlog] = {}
        self._waiting: dict[bytes, dict[Share, None]] = {}
        self._memory = Share(scheduler.root)
        self._ticks = 0

    @property
    def blocked(self) -> bool:
        """Whether there are unsent responses."""
        return bool(self._backlogs) and any(backlog.unsent for backlog in self._backlogs.values())

    @property
    def is_full(self) -> bool:
        """Whether the backlogs have taken their half of the memory budget."""
        return 2 * self._memory.held >= self._scheduler.bytes_max

    def put(self, identity: bytes, record: bytes) -> None:
        """Send this record with the next flush."""
        out = self._out.get(identity)
        if out is None:
            out = self._out[identity] = _Responses()
        out.records.append(record)
        out.size += len(record)

    def has_space(self, identity: bytes, job: Share) -> bool:
        """Whether the job can produce a response for this connection. If not, it is woken when it can."""
        out, backlog = self._out.get(identity), self._backlogs.get(identity) if self._backlogs else None
        if (out is None or out.size < SPACE_BYTES) and (backlog is None or not backlog.unsent):
            return True
        self._waiting.setdefault(identity, {})[job] = None
        return False

    def is_gone(self, identity: bytes) -> bool:
        """Whether the client has disconnected. Sends it an empty frame to find out."""
        return self._connections.reply(identity, [b""]) is None

    def flush(self) -> None:
        """Send the new responses, each after its client's unsent ones. Also retry a few other clients."""
        if not self._out and not self._backlogs:
            return
        out, self._out, had_backlogs = self._out, {}, bool(self._backlogs)
        for identity in list(islice(self._backlogs, RETRIES_PER_TURN)) if had_backlogs else []:
            self._backlogs[identity] = self._backlogs.pop(identity)  # the next flush tries the others first
            out.setdefault(identity, _Responses())
        for identity, responses in out.items():
            self._send(identity, responses)
        if had_backlogs or self._backlogs:
            self._count_memory()

    def _count_memory(self) -> None:
        sizes = [backlog.size for backlog in self._backlogs.values()]
        self._memory.hold(sum(sizes) - max(sizes, default=0) - self._memory.held)

    def _send(self, identity: bytes, responses: _Responses) -> None:
        backlog, records = self._backlogs.get(identity), responses.records
        if backlog is not None:
            records = backlog.unsent + records
        left = self._connections.reply(identity, records) if records else []
        if left is None:
            self._remove(identity)
            return
        if left or backlog is not None or responses.size > _BUFFERED_BYTES:
            self._keep(identity, self._limited(identity, left) if left else left, responses.size)
        if self._waiting and not left:
            self._wake(identity)

    def _keep(self, identity: bytes, unsent: list[bytes], added: int) -> None:
        size = sum([len(record) for record in unsent]) + self._connections.queued_bytes(identity)
        if not (size or unsent):
            self._backlogs.pop(identity, None)
            return
        backlog = self._backlogs.setdefault(identity, _Backlog(self._ticks))
        if size < backlog.size + added:
            backlog.shrunk = self._ticks
        backlog.unsent, backlog.size = unsent, size

    def _limited(self, identity: bytes, left: list[bytes]) -> list[bytes]:
        """The unsent responses, cut down to their limit."""
        limit = LOCAL_UNSENT_BYTES_MAX if self._is_local(identity) else UNSENT_BYTES_MAX
        largest = max(left, key=len)
        excess = sum(map(len, left)) - len(largest) - limit
        if excess > 0:
            lost, at = 0, len(left)
            while excess > 0 and at:
                at -= 1
                record = left[at]
                if len(record) > _SHORT_BYTES and record is not largest and _is_write_response(record):
                    left[at] = _response_lost(record)
                    excess -= len(record) - len(left[at])
                    lost += 1
            while excess > 0:
                excess -= len(left.pop())
                lost += 1
            self._dropped(lost)
        return left

    def _wake(self, identity: bytes) -> None:
        for job in self._waiting.pop(identity, {}):
            self._scheduler.wake(job)

    def _remove(self, identity: bytes) -> None:
        self._backlogs.pop(identity, None)
        self._on_disconnect(identity)
        self._wake(identity)

    def tick(self, *, memory_is_short: bool) -> int:
        """Returns the number of clients that were disconnected."""
        self._ticks += 1
        if not (memory_is_short or self.is_full):
            return 0
        limit = self._ticks - STALLED_TICKS
        stalled = [identity for identity, backlog in self._backlogs.items() if backlog.shrunk < limit]
        count = 0
        for identity in stalled:
            self._send(identity, _Responses())  # a flush might not have looked at it lately
            backlog = self._backlogs.get(identity)
            if backlog is not None and backlog.shrunk < limit and not self._is_local(identity):
                self._connections.disconnect(identity)
                self._remove(identity)
                count += 1
        self._count_memory()
        return count


def _is_write_response(record: bytes) -> bool:
    """Whether this is the successful response to a write that can return stored values."""
    _, method, kind, status, _ = wire.HEADER.unpack_from(record)
    return method in (Method.PUT, Method.DELETE_RANGE, Method.TXN) and kind == Kind.REPLY and not status


def _response_lost(record: bytes) -> bytes:
    """The error that takes the place of this response."""
    _, method, kind, _, id = wire.HEADER.unpack_from(record)
    return wire.encode(method, kind, errors.ResponseLost.code, id, _LOST)
