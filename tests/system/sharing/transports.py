"""One small client for each way to a member, with the same methods. None of them retries, reconnects a call or has a
deadline, so a scenario sees every refusal and every lost connection. Cancelling a task cancels its call."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator
from typing import NamedTuple, Protocol

import grpc
from google.protobuf.json_format import ParseDict
from google.protobuf.message import Message

from cluster.gateway.http import json_codec
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.core.chunks import Chunks, Parts
from kvorum.wire import Kind, Method
from tests.support import zmtp

READ_BYTES = 4 << 20


class Ports(NamedTuple):
    native: int
    watch: int
    gateway: int


class Failed(Exception):
    """The member has returned an error, or closed the connection."""


class Transport(Protocol):
    def __init__(self, ports: Ports) -> None: ...

    async def call(self, method: Method, request: Message) -> Message: ...

    def watch(self, create: pb.WatchCreateRequest) -> AsyncIterator[pb.WatchResponse]:
        """The responses of a new stream with this watch."""

    def snapshot(self) -> AsyncIterator[bytes]: ...

    async def close(self) -> None: ...


async def _open(port: int, source: str = "127.0.0.1") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """By default, asyncio reads 256 KiB in a turn of its loop. A watcher would then fall behind the writers in the same
    loop, however fast the member is."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=READ_BYTES, local_addr=(source, 0))
    writer.transport.max_size = READ_BYTES
    return reader, writer


class _Dealer:
    """A native connection. Like kvorum's clients, it sends heartbeats and accepts chunks and parts."""

    def __init__(self, port: int) -> None:
        self._ids = itertools.count(1)
        self._inboxes: dict[int, asyncio.Queue[wire.Record | None]] = {}
        self._outbox: asyncio.Queue[bytes] = asyncio.Queue()
        self._error: BaseException | None = None
        self._task = asyncio.create_task(self._run(port))
        self._task.add_done_callback(self._end)

    async def exchange(self, method: Method, *records: tuple[Kind, Message]) -> AsyncIterator[Message]:
        """Send the records with a new ID, and yield its responses."""
        id, pending = next(self._ids), True
        inbox = self._inboxes[id] = asyncio.Queue()
        self._send(b"".join(wire.encode(method, kind, 0, id, body.SerializeToString()) for kind, body in records))
        try:
            while pending:
                if self._task.done() or (record := await inbox.get()) is None:
                    raise Failed(f"{method.name}: the connection has ended") from self._error
                pending = record.kind == Kind.STREAM_MESSAGE
                if record.status:
                    raise Failed(f"{method.name}: {record.payload.decode()}")
                yield wire.METHODS[method].response.FromString(record.payload)
        finally:
            del self._inboxes[id]
            if pending:
                self._send(wire.encode(method, Kind.STREAM_CLOSE, 0, id, b""))

    async def call(self, method: Method, request: Message) -> Message:
        (response,) = [each async for each in self.exchange(method, (Kind.CALL, request))]
        return response

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    def _end(self, task: asyncio.Task) -> None:
        self._error = None if task.cancelled() else task.exception()
        for inbox in self._inboxes.values():
            inbox.put_nowait(None)

    def _send(self, batch: bytes) -> None:
        self._outbox.put_nowait(zmtp.frame(batch))

    async def _run(self, port: int) -> None:
        reader, writer = await _open(port)
        try:
            writer.write(zmtp.GREETING)
            await reader.readexactly(len(zmtp.GREETING))
            writer.write(zmtp.ready())
            await self._frame(reader)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._receive(reader))
                tasks.create_task(self._ping())
                while True:
                    writer.write(await self._outbox.get())
        finally:
            writer.transport.abort()

    async def _ping(self) -> None:
        while True:
            await asyncio.sleep(0.5)
            self._outbox.put_nowait(zmtp.frame(b"\x04PING\0\0", zmtp.COMMAND))

    async def _frame(self, reader: asyncio.StreamReader) -> tuple[int, bytes]:
        (flags,) = await reader.readexactly(1)
        size = int.from_bytes(await reader.readexactly(8 if flags & zmtp.LONG else 1), "big")
        return flags, await reader.readexactly(size)

    async def _receive(self, reader: asyncio.StreamReader) -> None:
        chunks, parts = Chunks(1 << 31), Parts(1 << 31)
        while True:
            flags, body = await self._frame(reader)
            if flags & zmtp.COMMAND:
                if body.startswith(b"\x04PING"):
                    self._outbox.put_nowait(zmtp.frame(b"\x04PONG" + body[7:], zmtp.COMMAND))
                continue
            body = parts.join(chunks.join(body))
            for record in wire.decode(body, bytes_max=len(body)):
                if inbox := self._inboxes.get(record.id):  # a cancelled call has none
                    inbox.put_nowait(record)


class Native:
    """One connection to the request port, and one to the watch port from the first watch on."""

    def __init__(self, ports: Ports) -> None:
        self._ports, self._calls, self._watches = ports, _Dealer(ports.native), None
        self._greeted = False

    async def call(self, method, request):
        if not self._greeted:
            await self._calls.call(Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL, chunks=True, parts=True))
            self._greeted = True
        return await self._calls.call(method, request)

    def watch(self, create):
        self._watches = self._watches or _Dealer(self._ports.watch)
        opening = Kind.STREAM_OPEN, pb.WatchStreamOptions(chunks=True)
        return self._watches.exchange(
            Method.WATCH, opening, (Kind.STREAM_MESSAGE, pb.WatchRequest(create_request=create))
        )

    async def snapshot(self):
        request = pb.SnapshotRequest(snapshot=(await self.call(Method.SNAPSHOT, pb.SnapshotRequest())).snapshot)
        while not (piece := await self.call(Method.SNAPSHOT, request)).blob or piece.remaining_bytes:
            yield piece.blob
        yield piece.blob
        yield (await self.call(Method.SNAPSHOT, request)).blob

    async def close(self):
        await self._calls.close()
        if self._watches:
            await self._watches.close()


class Grpc:
    """One HTTP/2 connection. A stream that is not iterated is not read."""

    def __init__(self, ports: Ports) -> None:
        options = {
            "grpc.enable_http_proxy": 0,
            "grpc.enable_retries": 0,
            "grpc.max_receive_message_length": -1,
            "grpc.use_local_subchannel_pool": 1,
        }
        self._channel = grpc.aio.insecure_channel(f"127.0.0.1:{ports.gateway}", list(options.items()))

    async def call(self, method, request):
        shape = wire.METHODS[method]
        try:
            return shape.response.FromString(await self._channel.unary_unary(shape.path)(request.SerializeToString()))
        except grpc.RpcError as error:
            raise Failed(f"{method.name}: {error.details()}") from None

    def watch(self, create):
        return self._stream(Method.WATCH, pb.WatchRequest(create_request=create))

    async def snapshot(self):
        async for piece in self._stream(Method.SNAPSHOT, pb.SnapshotRequest()):
            yield piece.blob

    async def close(self):
        await self._channel.close()

    def start(self, method, request):
        """A call whose response gets no further window until its `read` is called."""
        return self._channel.unary_stream(wire.METHODS[method].path)(request.SerializeToString())

    async def _stream(self, method, request):
        shape, stream = wire.METHODS[method], self.start(method, request)
        try:
            while (response := await stream.read()) is not grpc.aio.EOF:
                yield shape.response.FromString(response)
        except grpc.RpcError as error:
            raise Failed(f"{method.name}: {error.details()}") from None
        finally:
            stream.cancel()


_PATHS = {
    Method.RANGE: "kv/range",
    Method.PUT: "kv/put",
    Method.COMPACT: "kv/compaction",
    Method.TXN: "kv/txn",
    Method.LEASE_GRANT: "lease/grant",
    Method.LEASE_REVOKE: "lease/revoke",
    Method.LEASE_KEEP_ALIVE: "lease/keepalive",
    Method.WATCH: "watch",
    Method.SNAPSHOT: "maintenance/snapshot",
}


class Json:
    """HTTP/1.1, with a connection for each call in flight. Idle connections are used again.

    A member can tell that connections belong to one client only by their address, so each client has its own."""

    _sources = itertools.cycle(f"127.0.0.{number}" for number in range(2, 255))

    def __init__(self, ports: Ports) -> None:
        self._port, self._source = ports.gateway, next(self._sources)
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._writers: list[asyncio.StreamWriter] = []

    async def call(self, method, request):
        return self._parse(method, await self.text_of(method, request))

    async def text_of(self, method, request):
        return b"".join([piece async for piece in self._post(method, request)])

    def watch(self, create):
        return self._stream(Method.WATCH, pb.WatchRequest(create_request=create))

    async def snapshot(self):
        async for piece in self._stream(Method.SNAPSHOT, pb.SnapshotRequest()):
            yield piece.blob

    async def close(self):
        for writer in self._writers:
            writer.transport.abort()

    def _parse(self, method, text):
        value = json.loads(text)
        if "error" in value or "code" in value:
            raise Failed(f"{method.name}: {value}")
        return ParseDict(value.get("result", value), wire.METHODS[method].response())

    async def _stream(self, method, request):
        begun = []
        async with contextlib.aclosing(self._post(method, request)) as pieces:
            async for piece in pieces:
                *ends, rest = piece.split(b"\n")
                for end in ends:
                    yield self._parse(method, b"".join([*begun, end]))
                    begun = []
                begun.append(rest)

    async def _post(self, method, request):
        """Yields the pieces of the response's body."""
        body, reusable = json_codec.text_of(request).encode(), False
        await asyncio.sleep(0)  # a burst is encoded before it connects, because a member closes silent connections
        if self._idle:
            reader, writer = self._idle.pop()
        else:
            reader, writer = await _open(self._port, self._source)
            self._writers.append(writer)
        head = f"POST /v3/{_PATHS[method]} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(head.encode() + body)
        try:
            status, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            if status.split()[1] != "200":
                raise Failed(f"{method.name}: {status}: {await reader.read(200)}")
            if "content-length" in headers:
                yield await reader.readexactly(int(headers["content-length"]))
            else:
                while size := int(await reader.readuntil(b"\r\n"), 16):
                    yield (await reader.readexactly(size + 2))[:-2]
                while await reader.readuntil(b"\r\n") != b"\r\n":  # trailers
                    pass
            reusable = headers.get("connection") != "close"
        except (asyncio.IncompleteReadError, ConnectionError) as error:
            raise Failed(f"{method.name}: the connection has ended: {type(error).__name__}") from None
        finally:
            if reusable:
                self._idle.append((reader, writer))
            else:
                writer.transport.abort()


async def revision_of(client: Transport, method: Method, request: Message) -> int:
    """Makes a call, and decodes only its revision. To decode a burst of JSON responses would stall the test's loop for
    longer than the member takes to serve them."""
    if isinstance(client, Json):
        return int(json.loads(await client.text_of(method, request))["header"]["revision"])
    return (await client.call(method, request)).header.revision


TRANSPORTS: dict[str, type[Transport]] = {"native": Native, "grpc": Grpc, "json": Json}
