"""A gRPC connection with the interface of kvorum._connections.sockets.Socket.

Like ZeroMQ's I/O thread, its thread responds to pings and notices the connection's end while the program does something
else. It connects once. The thread ends with the connection, or when the socket is closed or collected. A forked child
has no such thread, and leaves its parent's connection alone.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import signal
import socket
import ssl
import threading
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any

from google.protobuf.message import DecodeError

from kvorum import wire
from kvorum._connections.grpc.bridge import Bridge
from kvorum._connections.grpc.dialing import Misconfigured, dial
from kvorum._connections.grpc.http2 import Http2
from kvorum._connections.grpc.statuses import Unprocessed
from kvorum._connections.resolver import Rotation
from kvorum._connections.waiting import Wakeup
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import UNPROCESSED
from kvorum.core.hello import HANDSHAKE_REFUSED
from kvorum.keys import Curve


class _Loop(asyncio.SelectorEventLoop):
    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Resolve a name in the loop's own daemon thread, which blocks meanwhile.

        The program's exit would wait for an executor, and so for a silent name server.
        """
        return socket.getaddrinfo(*args, **kwargs)

    def close(self) -> None:
        """Cancel the remaining tasks, wait for them, and close the loop.

        A cancelled dial leaves the tasks for its addresses behind, which still have to close their sockets.
        """
        while tasks := asyncio.all_tasks(self):
            for task in tasks:
                task.cancel()
            self.run_until_complete(asyncio.wait(tasks))
        self.run_until_complete(asyncio.sleep(0))  # a transport closes its socket only in the turn after its abort()
        super().close()


class GrpcSocket:
    """A gRPC connection that runs in its own thread, and sends and receives batches like a ZeroMQ Socket.

    The methods are for the thread of the transport that owns it.
    """

    def __init__(self, url: ClientUrl, rotation: Rotation | None = None) -> None:
        self.curve: Curve | None = None
        self.up = False
        self.foreign = False
        self.is_key_refused = False
        self.unread = True
        self.monitor_unread = True
        self.reason = ""
        self._worker = _Worker(url, rotation)
        self.fds: tuple[int, ...] = (self._worker.readable.fileno(),)
        self._finalizer = weakref.finalize(self, self._worker.close)
        self._finalizer.atexit = False  # exit handlers and daemon threads may still use the socket
        threading.Thread(target=self._worker.run, name="kvorum-grpc", daemon=True).start()

    @property
    def timed_out(self) -> bool:
        return self._worker.timed_out

    @property
    def is_receiving(self) -> bool:
        """Whether a large response has arrived in part."""
        connection = self._worker.connection
        return connection is not None and connection.is_receiving

    def send(self, batch: bytes) -> bool:
        """Queue a batch for the thread. Returns False if the connection has ended, so that it was not sent."""
        return self._worker.submit(batch)

    def receive(self) -> bytes | None:
        responses = self._worker.responses
        if not responses:
            with suppress(BlockingIOError):
                self._worker.readable.recv(1 << 16)  # discards the wake-up bytes; a response may come meanwhile
        return responses.popleft() if responses else None

    def read_monitor(self) -> None:
        """Mark the socket as `up`, and set `reason` if the connection has ended.

        The socket counts as up before it has connected. So the client sends its first request, Hello, at once, and a
        failed TLS or HTTP/2 handshake can be reported as the error of that request.
        """
        self.up = True
        self.reason = self.reason or self._worker.ending

    def abandon(self, reason: str) -> None:
        self.reason = reason

    def close(self) -> None:
        self._worker.close()
        self._finalizer.detach()  # only now: it finishes a close that an exception has interrupted


class _Worker:
    """The event loop of a GrpcSocket's thread, and the queues to and from it.

    It does not refer to the GrpcSocket, which could otherwise never be collected.
    """

    def __init__(self, url: ClientUrl, rotation: Rotation | None) -> None:
        self.readable, self._bell = socket.socketpair()
        self.readable.setblocking(False)
        self._bell.setblocking(False)
        self.responses: deque[bytes] = deque()
        self.ending = ""
        """Why the connection has ended. It is set after the last response."""
        self.timed_out = False
        self.connection: Http2 | None = None
        self._url = url
        self._rotation = rotation
        self._pid = os.getpid()
        self._requests: deque[bytes] = deque()
        self._has_requests = asyncio.Event()
        self._takes_requests = True
        self._loop = _Loop(selectors.PollSelector())  # a forked child would share the state of epoll
        self._is_closing = False
        self._is_ring_due = False
        # call_soon_threadsafe() ignores every OSError, also the TimeoutError that a signal handler raises in it.
        self._wakeup = Wakeup()
        self._loop.add_reader(self._wakeup.fd, self._on_wakeup)
        self._task = self._loop.create_task(self._serve())

    def submit(self, batch: bytes) -> bool:
        """Queue a batch for the worker, from the thread that owns the socket. Returns False if the worker has ended.

        If the worker ends at the same moment, exactly one of the two threads takes the batch back from the queue. The
        owner then returns False, whereas the worker replies UNPROCESSED to the batch's calls.
        """
        self._requests.append(batch)
        if self._takes_requests:
            self._wakeup.notify()
            return True
        try:
            self._requests.pop()
        except IndexError:
            return True
        return False

    def close(self) -> None:
        """Make the worker's thread end the connection. Any thread may call this."""
        if os.getpid() == self._pid:
            self._is_closing = True
            self._wakeup.notify()
        self.readable.close()

    def run(self) -> None:
        """Run the event loop until the connection ends. Then fail the unsent calls, and set `ending`."""
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})  # the program may have made it fatal
        with self._bell, closing(self._wakeup), closing(self._loop):
            reason = "connection closed"
            try:
                with suppress(asyncio.CancelledError):
                    self._loop.run_until_complete(self._task)
            except* (OSError, EOFError, DecodeError, UnicodeError) as failures:
                reason = _describe(failures)
                self.timed_out = failures.subgroup(TimeoutError) is not None
            finally:
                self._return_requests()
                self.ending = reason
                with suppress(OSError):  # unlike close(), this wakes the owner even if a forked child has a copy
                    self._bell.shutdown(socket.SHUT_WR)

    def _on_wakeup(self) -> None:
        self._wakeup.clear()
        if self._requests:
            self._has_requests.set()
        if self._is_closing:
            self._task.cancel()

    async def _serve(self) -> None:
        """Dial, and pass the queued requests to a Bridge, which translates them into gRPC calls. A mistake in the
        settings becomes the error of the client's first request, Hello."""
        try:
            connection = self.connection = await dial(self._url, self._rotation)
        except Misconfigured as mistake:
            await self._has_requests.wait()
            hello = next(self._records())
            text = f"{self._url}: {mistake}".encode(errors="replace")
            self._respond(wire.encode(hello.method, wire.Kind.REPLY, HANDSHAKE_REFUSED, hello.id, text))
            return
        with closing(connection):
            async with asyncio.TaskGroup() as tasks:
                bridge = Bridge(self._url, connection, tasks, self._respond)
                tasks.create_task(bridge.serve())
                while True:
                    await self._has_requests.wait()
                    self._has_requests.clear()
                    if bridge.is_finished:
                        continue  # a new task would be cancelled without a reply
                    for record in self._records():
                        bridge.handle(record)

    def _records(self) -> Iterator[wire.Record]:
        while True:
            try:
                batch = self._requests.popleft()
            except IndexError:
                return
            yield from wire.decode(batch, bytes_max=len(batch))

    def _return_requests(self) -> None:
        """Stop taking requests, and reply UNPROCESSED to the queued calls, which have not left this process."""
        self._takes_requests = False
        for record in self._records():
            if record.kind == wire.Kind.CALL and record.method != wire.Method.HELLO:
                text = Unprocessed.text.encode()
                self._respond(wire.encode(record.method, wire.Kind.REPLY, UNPROCESSED, record.id, text))

    def _respond(self, batch: bytes) -> None:
        """Queue a batch for the owner. All batches of one turn of the loop share a wake-up."""
        self.responses.append(batch)
        if not self._is_ring_due:
            self._is_ring_due = True
            self._loop.call_soon(self._ring)

    def _ring(self) -> None:
        self._is_ring_due = False
        with suppress(BlockingIOError, ConnectionError):  # the owner has been woken, or has closed the socket
            self._bell.send(b"!")


def _describe(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, socket.gaierror | UnicodeError):
        return f"cannot resolve the host name: {error}"
    if isinstance(error, OSError) and error.errno and not isinstance(error, ssl.SSLError):
        return os.strerror(error.errno).lower()
    return "connection lost" if isinstance(error, EOFError) or not str(error) else str(error)
