"""Passes connections from the request port to the watch process (docs/internals/protocol.md, "Watches on the request
port").

    apply: Passer ── the descriptor, the Hello and the connection's state ──▶ Adopter: watch
                  ◀────────────── a byte for each one that it has taken ─────

A client asks for the transfer in its first call, *Hello*. The link is a SOCK_SEQPACKET socket in the run directory, and
nothing on it blocks. Once a connection is detached, apply neither reads nor writes it. It only keeps the descriptor
until the watch process has taken the connection, so that it can end one that waits for a hung process. If either
process dies, the kernel closes the descriptors in between, and their clients connect again.
"""

from __future__ import annotations

import array
import contextlib
import errno
import os
import socket
import struct
import time
from collections import deque
from collections.abc import Callable

from google.protobuf.message import DecodeError

from cluster.ipc import sockets
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native.poller import STATE_BYTES, Poller

HELLO_BYTES_MAX = 4096
WAITING_MAX = 256
"""The limit on passed connections that the watch process has not taken yet. This many fit into the link's buffer, if
their Hello requests have the usual size."""
WAIT_SECONDS = 1.0
"""How long a connection may wait for the watch process to take it. It is ended after that."""
TURN_CONNECTIONS = 64
_HELLO_SIZE = struct.Struct("<H")


def asks_for_watches(batch: bytes) -> bool:
    """Whether a client's batch consists of a valid Hello that sets `watches`, which asks for its connection to be
    passed to the watch process. Apply responds to all other Hellos itself."""
    if len(batch) > HELLO_BYTES_MAX:
        return False
    try:
        record = wire.decode(batch, 1)[0]
        hello = pb.HelloRequest.FromString(record.payload)
    except wire.MalformedBatch, IndexError, DecodeError:
        return False
    return (record.method, record.kind, hello.protocol, hello.watches) == (Method.HELLO, Kind.CALL, wire.PROTOCOL, True)


def acceptance(hello: bytes, header: pb.ResponseHeader, timeline: pb.Timeline) -> bytes:
    """The watch process's response to a batch that `asks_for_watches`."""
    response = pb.HelloResponse(header=header, protocol=wire.PROTOCOL, watches=True, timeline=timeline)
    return wire.encode(Method.HELLO, Kind.REPLY, 0, wire.decode(hello)[0].id, response.SerializeToString())


def refusal(hello: bytes) -> bytes:
    """Apply's response to a batch that `asks_for_watches`, while the Passer is not ready."""
    text = b"kvorum: the watch process is not accepting connections"
    return wire.encode(Method.HELLO, Kind.REPLY, errors.Code.UNAVAILABLE, wire.decode(hello)[0].id, text)


def _end(fd: int) -> None:
    """End a connection, although the link or the watch process might have a descriptor of it too."""
    with socket.socket(fileno=fd) as connection, contextlib.suppress(OSError):  # the client has ended it already
        connection.shutdown(socket.SHUT_RDWR)


class Passer:
    """Sends connections of the Router `port` to the Adopter at `path`."""

    def __init__(self, poller: Poller, port: int, path: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._poller = poller
        self._port = port
        self._path = path
        self._clock = clock
        self._link: socket.socket | None = None
        self._waiting: deque[tuple[float, int]] = deque()  # the deadline and descriptor of each, the oldest first
        self._waiting_max = min(WAITING_MAX, sockets.client_connection_limit() // 4)
        self._overdue = 0  # connections that were ended, and are still in the link before those that wait

    def is_ready(self) -> bool:
        """Whether another connection can be passed: the link to the watch process is open, no passed connection is
        overdue, and not too many wait. This first reads the receipts, and opens the link if necessary."""
        self._read_receipts()
        if self._link is None:
            try:
                self._link = sockets.passing_link(self._path)
            except OSError:
                return False
        return not self._overdue and len(self._waiting) < self._waiting_max

    def pass_on(self, client: bytes, hello: bytes) -> bool:
        """Send a client's connection to the watch process; call this only if `is_ready`. Returns False if the
        connection stays here, because it cannot be detached. One that is detached but cannot be sent is ended."""
        assert self._link is not None
        detached = self._poller.detach(self._port, client)
        if detached is None:
            return False
        fd, state = detached
        rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [fd]))
        try:
            self._link.sendmsg([_HELLO_SIZE.pack(len(hello)), hello, state], [rights], socket.MSG_NOSIGNAL)
        except OSError:  # the link is full or has just broken, or too many descriptors are in flight
            os.close(fd)
        else:
            self._waiting.append((self._clock() + WAIT_SECONDS, fd))
        return True

    def tick(self) -> None:
        """End the passed connections that the watch process has not taken within WAIT_SECONDS."""
        if not self._waiting:
            return
        now = self._clock()  # before the receipts, so that a pause of this process ends no connection
        self._read_receipts()
        while self._waiting and self._waiting[0][0] <= now:
            _end(self._waiting.popleft()[1])
            self._overdue += 1

    def _read_receipts(self) -> None:
        """Read the watch process's receipts, one byte for each connection that it has taken, and close this process's
        descriptors of those connections. Close the link if it has ended."""
        while self._link is not None:
            try:
                taken = len(self._link.recv(WAITING_MAX))
            except BlockingIOError:
                return
            except OSError:  # the process has ended with unread messages
                taken = 0
            if not taken:
                self.close()
            # Receipts come in order, so the first ones are for the overdue connections, which are closed already.
            overdue = min(taken, self._overdue)
            self._overdue -= overdue
            for _ in range(taken - overdue):
                os.close(self._waiting.popleft()[1])

    def close(self) -> None:
        """Close the link. `is_ready` opens another."""
        if self._link is not None:
            self._link.close()
        self._link = None
        self._overdue = 0
        while self._waiting:
            os.close(self._waiting.popleft()[1])


class Adopter:
    """Listens at `path`, and attaches the connections that arrive to the Router `port`. There is one apply process at a
    time, so the next link is accepted when the previous one has ended.

    Args:
      wake_on: starts or stops waking the process when a descriptor is readable.

    Raises:
      OSError: it cannot listen.
    """

    def __init__(self, poller: Poller, port: int, path: str, wake_on: Callable[[int, bool], None]) -> None:
        self._poller = poller
        self._port = port
        self._wake_on = wake_on
        self._listener = sockets.passing_listener(path)
        self._link: socket.socket | None = None
        self._owed = 0  # receipts that are not sent yet
        self.fd = self._listener.fileno()
        """The descriptor of the link, or of the listener while there is no link. Call `take` when it is readable."""
        wake_on(self.fd, True)

    def take(self) -> list[tuple[bytes, bytes]]:
        """Attach up to TURN_CONNECTIONS of the connections that have arrived.
        Returns the identity and the Hello of each."""
        link = self._link or self._accept()
        attached: list[tuple[bytes, bytes]] = []
        if link is None:
            return attached
        for _ in range(TURN_CONNECTIONS):
            try:
                message, rights, _, _ = link.recvmsg(
                    _HELLO_SIZE.size + HELLO_BYTES_MAX + STATE_BYTES, socket.CMSG_LEN(4), socket.MSG_CMSG_CLOEXEC
                )
            except BlockingIOError:
                break
            except ConnectionResetError:  # apply has ended with unread receipts; its messages follow
                continue
            if not message:
                self._use(None)
                break
            self._owed += 1
            end = _HELLO_SIZE.size + _HELLO_SIZE.unpack_from(message)[0]
            if not rights:  # this process has no descriptor left
                continue
            for fd in array.array("i", rights[0][2]):
                if identity := self._poller.attach(self._port, fd, message[end:]):
                    attached.append((identity, message[_HELLO_SIZE.size : end]))
        self._send_receipts()
        return attached

    def tick(self) -> None:
        """Resume waking on the listener, if a lack of file descriptors made an accept fail. Also send the receipts that
        did not fit into the link before."""
        self._wake_on(self.fd, True)
        self._send_receipts()

    def _send_receipts(self) -> None:
        if self._link is not None and self._owed:
            with contextlib.suppress(OSError):  # the link is full, or apply has ended, which `take` finds
                self._owed -= self._link.send(bytes(self._owed), socket.MSG_NOSIGNAL)

    def _accept(self) -> socket.socket | None:
        try:
            link = self._listener.accept()[0]
        except OSError as error:
            self._wake_on(self.fd, error.errno == errno.EAGAIN)  # otherwise the process would spin
            return None
        link.setblocking(False)
        self._use(link)
        return link

    def _use(self, link: socket.socket | None) -> None:
        """Replace the link, and wake on the new one. With None, wake on the listener."""
        self._wake_on(self.fd, False)
        if self._link is not None:
            self._link.close()
        self._link = link
        self.fd = (link or self._listener).fileno()
        self._owed = 0
        self._wake_on(self.fd, True)

    def close(self) -> None:
        self._use(None)
        self._wake_on(self.fd, False)
        self._listener.close()
