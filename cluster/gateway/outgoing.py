"""The gateway's send queues for apply and watch.

    records ──▶ to_apply, to_watch ──flush──▶ frames within the size of a batch ──▶ sockets
    calls ──▶ are held for batching (cluster/gateway/batcher.py) ─────┘    └─ unsent frames, for each process

Records for the same process stay in order, and neither process waits for the other. When SIZES.unsent bytes wait
for apply, the gateway must not read from the edge. When as many wait for watch, it must refuse requests to watch. A
process that accepts nothing for UNSENT_TICKS is treated as if it had exited: its frames are dropped, and the clients
get an error.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from cluster.gateway.batcher import Batcher
from cluster.gateway.clients import Clients
from cluster.ipc.transport import RETRY_MS
from kvorum import wire
from storage.sizes.memory import SIZES

FRAME_ITEMS_MAX = 4_096
"""The most items of `to_apply` or `to_watch` that are joined into one frame.

It keeps a frame within wire.BATCH_RECORDS_MAX records. An item is one record, except that the batcher's items can hold
up to 10,240 records together.
"""
UNSENT_TICKS = 50
"""How many ticks frames may wait for a process that is starting or hangs, before it is treated as exited."""
JOINED_BYTES_MAX: Final = 64 << 10
"""The size up to which unsent frames are joined. It is too small for a frame to exceed wire.BATCH_RECORDS_MAX."""


class Sender(Protocol):
    def to_apply(self, frame: bytes) -> bool:
        """Send a frame to apply. Returns False if the socket cannot accept it now."""
        ...

    def to_watch(self, frame: bytes) -> bool: ...


class _Queue:
    """The frames that a process has not accepted yet, and the tick since which it has accepted none."""

    def __init__(self, send: Callable[[bytes], bool], clients: Clients) -> None:
        self._send = send
        self.clients = clients
        self.frames: deque[bytes] = deque()
        self.size = 0
        self.since = 0

    def flush(self, records: list[bytes], tick: int) -> None:
        """Send the waiting frames, and then `records`, which it empties. What the socket does not accept stays queued.

        The announcements of new and closed client connections are sent with the records.
        """
        frames = self.frames
        while frames and self._send(frames[0]):
            self.size = self.size - len(frames.popleft())
            self.since = tick
        if records:
            self.clients.join(records)
        while records:
            frame = _pop_frame(records)
            if not frames:
                if self._send(frame):
                    continue
                self.since = tick
            self.size += len(frame)
            if frames and len(frames[-1]) + len(frame) <= JOINED_BYTES_MAX:
                frame = frames.pop() + frame
            frames.append(frame)

    def drop(self) -> None:
        self.frames.clear()
        self.size = 0
        self.clients.forget()


class Outgoing:
    """The send queues for apply and watch. `flush` sends the records appended to `to_apply` and `to_watch`."""

    def __init__(self, link: Sender, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.to_apply: list[bytes] = []
        self.to_watch: list[bytes] = []
        self._apply = _Queue(lambda frame: link.to_apply(frame), Clients())
        self._watch = _Queue(lambda frame: link.to_watch(frame), Clients())
        self._batcher = Batcher()
        self._pending = 0
        self._ticks = 0

    def open_client(self, connection: int, address: bytes) -> None:
        self._apply.clients.open(connection, address)
        self._watch.clients.open(connection, address)

    def close_client(self, connection: int) -> None:
        self._apply.clients.close(connection)
        self._watch.clients.close(connection)

    @property
    def unsent_bytes(self) -> int:
        return self._apply.size + self._watch.size

    @property
    def apply_is_full(self) -> bool:
        return self._apply.size >= SIZES.unsent

    @property
    def watch_is_full(self) -> bool:
        return self._watch.size >= SIZES.unsent

    @property
    def empty(self) -> bool:
        """Whether everything has been sent to apply, including the addresses of all clients."""
        return not (self._apply.size or self.to_apply or self._batcher.held or self._apply.clients.has_unannounced)

    def count_relayed(self, calls: int) -> None:
        """Count calls that the gateway's C code has forwarded to apply by itself, bypassing this queue."""
        self._batcher.sent += calls

    @property
    def wait_ms(self) -> int:
        """How long the event loop can sleep before this queue must be flushed.

        Unsent frames need polling, because a socket does not signal when it has space again.
        """
        batch_ms = self._batcher.wait_ms(self._clock())
        return min(RETRY_MS, batch_ms) if self.unsent_bytes else batch_ms

    def add_calls(self, records: bytes, count: int) -> None:
        """Queue `count` encoded gRPC calls that the edge passes to apply unchanged. The batcher may hold them
        briefly."""
        self._batcher.add(records, count, self._clock())

    def set_pending(self, count: int) -> None:
        """Set the number of the edge's calls to apply that have no response yet, including those that the batcher
        holds."""
        self._pending = count

    def flush(self) -> None:
        # The held calls are sent when they are due, or ahead of any other record for apply.
        if self._batcher.ready(self._pending, self._clock()) or self.to_apply:
            self.to_apply[:0] = self._batcher.release()
        if self.to_apply or self._apply.size:
            self._apply.flush(self.to_apply, self._ticks)
        # Watch need not learn of connections that closed without having sent it anything.
        if not self.to_watch:
            self._watch.clients.drop_transient()
        if self.to_watch or self._watch.size:
            self._watch.flush(self.to_watch, self._ticks)

    def drop(self, process: str) -> None:
        """Drop everything queued for a process that has exited or hangs. Nothing can be kept, because a call must not
        arrive without the token record that preceded it. The caller fails the clients' calls."""
        if process == "watch":
            self._watch.drop()
            self.to_watch.clear()
        else:
            self._apply.drop()
            self.to_apply.clear()
            self._batcher.drop()

    def tick(self) -> list[str]:
        """Advance one tick. Returns the processes that have accepted nothing for more than UNSENT_TICKS."""
        self._ticks += 1
        queues = ("apply", self._apply), ("watch", self._watch)
        return [process for process, queue in queues if queue.size and self._ticks - queue.since > UNSENT_TICKS]


def _pop_frame(records: list[bytes]) -> bytes:
    """Remove as many records as fit into a batch, and join them."""
    size = 0
    count = 0
    for record in records:
        size += len(record)
        if count == FRAME_ITEMS_MAX or (count and size > wire.BATCH_BYTES_MAX):
            break
        count += 1
    frame = b"".join(records[:count])
    del records[:count]
    return frame
