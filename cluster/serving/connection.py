"""The connections to a process's port: those of native clients, and those of this node's other processes.

Messages (*records*) are joined into *frames* for sending. A large response can be sent in *parts*. A connection's
*holder* is its account in the memory budget (cluster/serving/budget.py). Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from cluster.scheduler import Share
from cluster.serving.budget import Budget, Holder

CHECK_TICKS = 20
"""The interval at which each connection is checked for its end, which the socket reports only on a send."""
_GONE: Final = "gone"


class Sockets(Protocol):
    """The operations on the client connections of a process's port."""

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        """Queue a frame. Returns True if it was accepted, False if the queue is full, None if the connection has ended.

        A queue that has refused a frame wakes the process when it is empty again.
        """
        ...

    def queued_bytes(self, identity: bytes) -> int:
        """The size of the frames that a queue has accepted, and that the kernel has not taken yet. If a client's
        queue has any, it wakes the process when it is empty."""
        ...

    def address(self, identity: bytes) -> str | None:
        """The IP address of a client; "" for a process of this node, None if the connection has ended."""
        ...

    def pause_input(self, identity: bytes, paused: bool) -> None:
        """Stop or resume receiving a connection's frames."""
        ...

    def disconnect(self, identity: bytes) -> None: ...


class OpenRecord:
    """A message for a client that can still be extended while it is queued.

    It is encoded only when the connection's queued messages (`records`) are joined into a frame for sending.
    """

    def encode(self) -> bytes:
        raise NotImplementedError


class Connection:
    """The state of one connection: its memory, and its unsent output.

    `address` is a native client's IP address, and "" for a process of this node. The Outbox (outbox.py) manages the
    attributes from `records` on.
    """

    def __init__(self, identity: bytes, address: str, holder: Holder) -> None:
        self.identity = identity
        self.address = address
        self.holder = holder
        self.gone = False
        self.accepts_parts = False  # whether the client's Hello has said that it accepts responses in parts
        self.in_parts: set[int] = set()  # the IDs of its replies of which only some parts are sent
        self.check_at = 0  # its index in Connections._checks
        self.records: list[bytes | OpenRecord] = []  # not yet in a frame
        self.frames: deque[bytes] = deque()  # frames that the socket's queue has refused
        self.new_bytes = 0  # the size of `records`
        self.unsent_bytes = 0  # the size of `frames`
        self.queued_bytes = 0  # the size of the socket's queue when it was last measured, plus the bytes sent since
        self.backlog = 0  # what `holder` is charged for its frames and its queue
        self.read_at = 0  # the tick at which the backlog began or last shrank
        self.full = False
        self.overdraft = 0  # the unsent bytes that were put although it was full
        self.waiting: dict[Share, dict[Share, None]] = {}  # jobs that wait until it is not full, by their parents
        self.paced: dict[Share, None] = {}  # jobs that wait to send a part
        self.since_part = 0  # the bytes of the frames after its last part


class Connections:
    """The table of a port's connections. It notices those that have ended.

    Args:
      new: makes a Connection, or an object of a subclass.
      on_gone: called once for each connection that has ended.
    """

    def __init__(
        self,
        sockets: Sockets,
        budget: Budget,
        new: Callable[[bytes, str, Holder], Connection],
        on_gone: Callable[[Connection], None],
    ) -> None:
        self.sockets = sockets
        self._budget = budget
        self._new = new
        self._on_gone = on_gone
        self.by_identity: dict[bytes, Connection] = {}
        self._checks: list[dict[Connection, None]] = [{} for _ in range(CHECK_TICKS)]
        self._ticks = 0
        self._opened = 0

    def get(self, identity: bytes) -> Connection:
        """The connection with this identity, which is added to the table if it is new.

        A connection that has ended unnoticed is returned too, because its requests are still served.
        """
        connection = self.by_identity.get(identity)
        return self._open(identity) if connection is None else connection

    def _open(self, identity: bytes) -> Connection:
        known_address = self.sockets.address(identity)
        address = _GONE if known_address is None else known_address

        def disconnect() -> None:
            self.sockets.disconnect(identity)
            self.remove(self.by_identity[identity])

        # The budget may disconnect a client, but never a process of this node, whose address is "".
        holder = self._budget.open(address, disconnect if address else None)
        connection = self.by_identity[identity] = self._new(identity, address, holder)
        self._opened += 1
        # Spread the periodic checks evenly over the ticks. A connection that has already ended is checked at the next.
        connection.check_at = (self._ticks + 1 if known_address is None else self._opened) % len(self._checks)
        self._checks[connection.check_at][connection] = None
        return connection

    def check(self, connection: Connection) -> None:
        """Remove the connection if it has ended."""
        if self.sockets.address(connection.identity) is None:
            self.remove(connection)

    def remove(self, connection: Connection) -> None:
        if self.by_identity.get(connection.identity) is connection:
            del self.by_identity[connection.identity]
            del self._checks[connection.check_at][connection]
            connection.gone = True
            connection.full = True
            connection.frames.clear()
            connection.holder.add_unread(-connection.backlog)
            connection.backlog = 0
            self._budget.close(connection.holder)
            self._on_gone(connection)

    def tick(self) -> None:
        self._ticks += 1
        for connection in list(self._checks[self._ticks % len(self._checks)]):
            self.check(connection)
