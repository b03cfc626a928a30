"""Plays a node's part of the native protocol (docs/protocol.md), by making a gRPC call for each request."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum._grpc import streams
from kvorum._grpc.http2 import Http2, Metadata
from kvorum.core.client_urls import ClientUrl
from kvorum.errors import Code, KvorumError
from kvorum.wire import METHODS, Kind, Method, Record


class Bridge:
    """Each call or stream is a task of `tasks`. `respond` takes a batch for the channel."""

    def __init__(
        self, url: ClientUrl, connection: Http2, tasks: asyncio.TaskGroup, respond: Callable[[bytes], None]
    ) -> None:
        self._url, self._connection, self._tasks, self._respond = url, connection, tasks, respond
        self._running: dict[int, tuple[asyncio.Task[None], asyncio.Queue[bytes]]] = {}
        self._snapshots = streams.Snapshots(connection, tasks)
        self._token = b""
        self._is_kvorum = True  # until Hello turns out to be unknown
        self._is_for_watches = False

    def handle(self, record: Record) -> None:
        if record.kind == Kind.TOKEN:
            self._token = record.payload
        elif record.kind in (Kind.CALL, Kind.STREAM_OPEN):
            metadata = [(b"token", self._token)] if record.status else []
            inbox: asyncio.Queue[bytes] = asyncio.Queue()
            task = self._tasks.create_task(self._run(record, metadata, inbox))
            self._running[record.id] = task, inbox
        elif record.id not in self._running:
            pass  # it has just ended
        elif record.kind == Kind.STREAM_CLOSE:
            self._running.pop(record.id)[0].cancel()
        else:
            self._running[record.id][1].put_nowait(record.payload)

    def server_is_stopping(self) -> None:
        if self._is_for_watches:
            raise ConnectionError("is stopping")
        self._respond(wire.encode(0, Kind.REPLY, 0, 0, b""))

    async def _run(self, record: Record, metadata: Metadata, inbox: asyncio.Queue[bytes]) -> None:
        is_call, status, payload = record.kind == Kind.CALL, 0, b""
        try:
            if is_call:
                payload = await self._call(Method(record.method), record.payload, metadata)
            else:
                await self._stream(record, metadata, inbox)
        except KvorumError as error:
            status, payload = error.code, error.text.encode()
            if error.text.endswith("rpc not supported for learner"):  # etcd 3.4 reports this refusal as an outage
                status = Code.FAILED_PRECONDITION
        del self._running[record.id]
        self._respond(
            wire.encode(record.method, Kind.REPLY if is_call else Kind.STREAM_CLOSE, status, record.id, payload)
        )

    async def _call(self, method: Method, request: bytes, metadata: Metadata) -> bytes:
        if method is Method.HELLO:
            return (await self._hello(pb.HelloRequest.FromString(request), metadata)).SerializeToString()
        if method is Method.SNAPSHOT:
            return await self._snapshots.respond(pb.SnapshotRequest.FromString(request), metadata)
        if method is Method.LEASE_KEEP_ALIVE:
            return await streams.keep_alive(self._connection, request, metadata)
        return await self._connection.unary(METHODS[method].path, request, metadata)

    def _stream(self, record: Record, metadata: Metadata, inbox: asyncio.Queue[bytes]) -> Coroutine[Any, Any, None]:
        def deliver(message: bytes) -> None:
            self._respond(wire.encode(record.method, Kind.STREAM_MESSAGE, 0, record.id, message))

        if record.method == Method.WATCH:
            return streams.watch(self._connection, metadata, inbox, deliver, is_kvorum=self._is_kvorum)
        return streams.range_stream(self._connection, record.payload, metadata, inbox, deliver)

    async def _hello(self, request: pb.HelloRequest, metadata: Metadata) -> pb.HelloResponse:
        """The response names no native address, so that the members are reached by their client URLs."""
        self._is_for_watches = request.watches
        hello = await self._kvorums_hello(metadata) or pb.HelloResponse(header=await self._etcds_header(metadata))
        hello.protocol, hello.sessions, hello.cancellation, hello.watches = wire.PROTOCOL, False, True, request.watches
        del hello.members[:]
        hello.members.add(member_id=hello.header.member_id, name=hello.name)
        return hello

    async def _kvorums_hello(self, metadata: Metadata) -> pb.HelloResponse | None:
        if self._is_kvorum:
            request = pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString()
            try:
                response = await self._connection.unary(METHODS[Method.HELLO].path, request, metadata, limited=False)
            except errors.Refused as error:
                if error.code is not Code.UNIMPLEMENTED:
                    raise
                self._is_kvorum = False
            else:
                return pb.HelloResponse.FromString(response)
        if self._url.options.needs_kvorum:
            text = f"this command needs kvorum, but {self._url} is etcd, a gRPC proxy, or a kvorum before 0.5.0"
            raise errors.Refused(text, Code.FAILED_PRECONDITION)
        return None

    async def _etcds_header(self, metadata: Metadata) -> pb.ResponseHeader:
        """The IDs are 0 if etcd tells them only after a login. Its learners serve Status, but not MemberList."""
        for method in (Method.MEMBER_LIST, Method.STATUS):
            try:
                response = await self._connection.unary(METHODS[method].path, b"", metadata, limited=False)
            except KvorumError:  # if the cause matters, the command's own request reports it
                continue
            kind = pb.StatusResponse if method is Method.STATUS else pb.MemberListResponse
            return kind.FromString(response).header
        return pb.ResponseHeader()
