"""A TCP relay that sets the pace at which a client reads. Requests pass at full speed."""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket

BUFFER_BYTES = 1 << 16
"""Of the relay's socket to the member. By default, Linux would let it take a whole list."""


class Link:
    """Passes `rate` bytes a second on each connection, and stops once it has passed `limit` bytes on all together. Both
    can change at any time."""

    def __init__(self, rate: float = math.inf, limit: float = math.inf) -> None:
        self.rate, self.limit, self.passed = rate, limit, 0
        self._servers: list[asyncio.Server] = []
        self._tasks: list[asyncio.Task] = []

    def release(self) -> None:
        self.rate = self.limit = math.inf

    async def to(self, port: int) -> int:
        """Returns a port that leads to this one."""

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._tasks.append(asyncio.create_task(self._relay(reader, writer, port)))

        self._servers.append(await asyncio.start_server(accept, "127.0.0.1", 0, backlog=1024))
        return self._servers[-1].sockets[0].getsockname()[1]

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        """When either side ends, both connections are closed, so the client's calls report it."""
        with contextlib.closing(writer), socket.socket() as member:
            member.setblocking(False)
            member.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            member.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().sock_connect(member, ("127.0.0.1", port))
            copies = [asyncio.create_task(each) for each in (self._up(reader, member), self._down(member, writer))]
            try:
                await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for copy in copies:
                    copy.cancel()
                await asyncio.gather(*copies, return_exceptions=True)

    async def _up(self, client: asyncio.StreamReader, member: socket.socket) -> None:
        while data := await client.read(BUFFER_BYTES):
            await asyncio.get_running_loop().sock_sendall(member, data)

    async def _down(self, member: socket.socket, client: asyncio.StreamWriter) -> None:
        while data := await asyncio.get_running_loop().sock_recv(member, BUFFER_BYTES):
            while self.passed >= self.limit:
                await asyncio.sleep(0.1)
            self.passed += len(data)
            client.write(data)
            await client.drain()
            await asyncio.sleep(len(data) / self.rate)
