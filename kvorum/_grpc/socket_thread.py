"""A gRPC connection with the interface of kvorum.transport.Socket.

Like ZeroMQ's I/O thread, its thread responds to pings and notices the connection's end while the program does something
else. It connects once.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from google.protobuf.message import DecodeError

from kvorum import wire
from kvorum._grpc.bridge import Bridge
from kvorum._grpc.dialing import Misconfigured, dial
from kvorum.core.client_urls import ClientUrl
from kvorum.errors import Code
from kvorum.keys import Curve


class _Loop(asyncio.SelectorEventLoop):
    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Blocks this daemon thread. The program's exit would wait for an executor, and so for a silent name server."""
        return socket.getaddrinfo(*args, **kwargs)

    def close(self) -> None:
        """A cancelled dial leaves the tasks for its addresses behind, which still have to close their sockets."""
        while tasks := asyncio.all_tasks(self):
            for task in tasks:
                task.cancel()
            self.run_until_complete(asyncio.wait(tasks))
        super().close()


class GrpcSocket:
    """The owner's thread calls the public methods."""

    def __init__(self, url: ClientUrl) -> None:
        self.curve: Curve | None = None
        self.up = self.foreign = False
        self.unread = self.monitor_unread = True
        self.reason = ""
        self._readable, self._bell = socket.socketpair()
        self._readable.setblocking(False)
        self._bell.setblocking(False)
        self.fds: tuple[int, ...] = (self._readable.fileno(),)
        self._url = url
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._responses: deque[bytes] = deque()
        self._ending = ""  # becomes `reason` in the owner's thread
        self._loop = _Loop()
        self._task = self._loop.create_task(self._serve())
        threading.Thread(target=self._run, name="kvorum-grpc", daemon=True).start()

    def send(self, batch: bytes) -> bool:
        """False if the connection has ended, so that the batch was not sent."""
        return not self._ending and self._in_thread(lambda: self._requests.put_nowait(batch))

    def receive(self) -> bytes | None:
        if not self._responses:
            with suppress(BlockingIOError):
                self._readable.recv(1 << 16)
        return self._responses.popleft() if self._responses else None

    def read_monitor(self) -> None:
        """The socket counts as up at once: Hello waits for the handshakes, and reports their mistakes."""
        self.up, self.reason = True, self.reason or self._ending

    def abandon(self, reason: str) -> None:
        self.reason = reason

    def close(self) -> None:
        self._in_thread(self._task.cancel)
        self._readable.close()

    def _in_thread(self, function: Callable[[], object]) -> bool:
        try:
            self._loop.call_soon_threadsafe(function)
        except RuntimeError:  # the loop has ended
            return False
        return True

    def _run(self) -> None:
        with self._bell, closing(self._loop):  # closing the bell wakes the owner
            try:
                with suppress(asyncio.CancelledError):
                    self._loop.run_until_complete(self._task)
            except* (OSError, EOFError, DecodeError, UnicodeError) as failures:
                self._ending = _describe(failures.exceptions[0])
            finally:
                self._ending = self._ending or "connection closed"

    async def _serve(self) -> None:
        try:
            connection = await dial(self._url)
        except Misconfigured as mistake:
            (hello,) = wire.decode(await self._requests.get())
            text = f"{self._url}: {mistake}".encode(errors="replace")
            self._respond(wire.encode(hello.method, wire.Kind.REPLY, Code.FAILED_PRECONDITION, hello.id, text))
            return
        with closing(connection):
            async with asyncio.TaskGroup() as tasks:
                bridge = Bridge(self._url, connection, tasks, self._respond)
                tasks.create_task(connection.serve(bridge.server_is_stopping))
                tasks.create_task(connection.keep_alive())
                while True:
                    batch = await self._requests.get()
                    for record in wire.decode(batch, bytes_max=len(batch)):
                        bridge.handle(record)

    def _respond(self, batch: bytes) -> None:
        self._responses.append(batch)
        with suppress(BlockingIOError, ConnectionError):  # the owner has been woken, or has closed the socket
            self._bell.send(b"!")


def _describe(error: Exception) -> str:
    if isinstance(error, socket.gaierror | UnicodeError):
        return f"cannot resolve the host name: {error}"
    if isinstance(error, OSError) and error.errno and not isinstance(error, ssl.SSLError):
        return os.strerror(error.errno).lower()
    return "connection lost" if isinstance(error, EOFError) or not str(error) else str(error)
