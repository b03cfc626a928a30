"""The methods that are gRPC streams, in the form that the native protocol gives them. All raise KvorumError."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._grpc.http2 import Call, Http2, Metadata
from kvorum.errors import Code, KvorumError
from kvorum.wire import METHODS, Method

PAGE_KEYS = 1000
"""The page of a streamed range at a server without RangeStream, as in etcdctl's make-mirror."""
SNAPSHOT_POLL_SECONDS = 0.2
"""After this time, a request for a snapshot's next chunk gets the response that none is ready."""

Deliver = Callable[[bytes], None]


async def keep_alive(connection: Http2, request: bytes, metadata: Metadata) -> bytes:
    async with connection.call(METHODS[Method.LEASE_KEEP_ALIVE].path, metadata) as call:
        await call.send(request, last=False)  # etcd's proxy drops the responses of a half-closed stream
        if (response := await call.receive()) is None:
            raise errors.Stopped
        return response


async def watch(
    connection: Http2, metadata: Metadata, requests: asyncio.Queue[bytes], deliver: Deliver, *, is_kvorum: bool
) -> None:
    """etcd ignores a progress request on a stream without a watch, so the channel's probes get their response here,
    and HTTP/2's pings detect a silent server. For etcd, the response claims to cover all streams up to revision 0. That
    stops the channel's own progress requests, whose responses can overtake events in older versions of etcd."""
    probed = pb.WatchResponse(watch_id=-1)
    if not is_kvorum:
        probed.all_streams.SetInParent()
    while pb.WatchRequest.FromString(request := await requests.get()).HasField("progress_request"):
        deliver(probed.SerializeToString())
    async with connection.call(METHODS[Method.WATCH].path, [*metadata, (b"hasleader", b"true")]) as call:
        await call.send(request, last=False)
        sending = asyncio.create_task(_send_all(call, requests))
        try:
            while (response := await call.receive()) is not None:
                deliver(response)
        except KvorumError as error:
            if error.code is Code.INTERNAL and "larger than max" in error.text:  # resuming would meet it again
                raise errors.Refused(error.text, Code.OUT_OF_RANGE) from None
            raise
        finally:
            sending.cancel()
    raise errors.Stopped


async def _send_all(call: Call, requests: asyncio.Queue[bytes]) -> None:
    while True:
        await call.send(await requests.get(), last=False)


async def range_stream(
    connection: Http2, request: bytes, metadata: Metadata, grants: asyncio.Queue[bytes], deliver: Deliver
) -> None:
    """Each of `grants` allows a number of further parts."""
    credit = 0
    async with aclosing(_parts(connection, request, metadata)) as parts:
        async for part in parts:
            while not credit:
                credit = int.from_bytes(await grants.get(), "little")
            credit -= 1
            deliver(part)


async def _parts(connection: Http2, encoded: bytes, metadata: Metadata) -> AsyncGenerator[bytes, None]:
    try:
        async with connection.call(METHODS[Method.RANGE_STREAM].path, metadata) as call:
            await call.send(encoded, last=True)
            while (part := await call.receive()) is not None:
                yield part
        return
    except errors.Refused as error:
        if not error.text.startswith(errors.Unimplemented.text):
            raise
    # etcd before 3.7: read pages, all at the revision of the first.
    request = pb.RangeRequest.FromString(encoded)
    is_paged = not (request.limit or request.sort_order or request.sort_target)
    if is_paged:
        request.limit = PAGE_KEYS
    last: pb.RangeResponse | None = None
    while True:
        response = await connection.unary(METHODS[Method.RANGE].path, request.SerializeToString(), metadata)
        page = pb.RangeResponse.FromString(response)
        last = last or pb.RangeResponse(header=page.header, count=page.count)
        if not (is_paged and page.more and page.kvs):
            page.MergeFrom(last)
            yield pb.RangeStreamResponse(range_response=page).SerializeToString()
            return
        yield pb.RangeStreamResponse(range_response=pb.RangeResponse(kvs=page.kvs)).SerializeToString()
        request.key, request.revision = page.kvs[-1].key + b"\0", request.revision or page.header.revision


class Snapshots:
    """The snapshots of one connection, which the channel fetches chunk by chunk (kvorum.core.snapshot)."""

    def __init__(self, connection: Http2, tasks: asyncio.TaskGroup) -> None:
        self._connection, self._tasks = connection, tasks
        self._ids = itertools.count(1)
        self._open: dict[int, tuple[asyncio.Task[None], asyncio.Queue[bytes | KvorumError]]] = {}

    async def respond(self, request: pb.SnapshotRequest, metadata: Metadata) -> bytes:
        if not request.snapshot:
            id, chunks = next(self._ids), asyncio.Queue[bytes | KvorumError](1)
            self._open[id] = self._tasks.create_task(self._read(chunks, metadata)), chunks
            return pb.SnapshotResponse(snapshot=id).SerializeToString()
        if request.snapshot not in self._open:
            raise errors.Ambiguous("kvorum: the snapshot was interrupted", Code.ABORTED)
        if request.cancel:
            self._open.pop(request.snapshot)[0].cancel()
        if request.cancel or request.hold:
            return b""
        try:
            async with asyncio.timeout(SNAPSHOT_POLL_SECONDS):
                chunk = await self._open[request.snapshot][1].get()
        except TimeoutError:
            return b""
        if isinstance(chunk, KvorumError):
            self._open.pop(request.snapshot, None)
            raise chunk
        return chunk

    async def _read(self, chunks: asyncio.Queue[bytes | KvorumError], metadata: Metadata) -> None:
        """The reader of a complete snapshot stops at its checksum, before the final error."""
        ending: KvorumError = errors.Ambiguous("kvorum: the snapshot has ended before its checksum", Code.ABORTED)
        try:
            async with self._connection.call(METHODS[Method.SNAPSHOT].path, metadata) as call:
                await call.send(b"", last=True)
                while (chunk := await call.receive()) is not None:
                    await chunks.put(chunk)
        except KvorumError as error:
            ending = error
        await chunks.put(ending)
