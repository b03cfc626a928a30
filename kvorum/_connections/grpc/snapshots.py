"""Serves the stream of a snapshot to the channel, which fetches it chunk by chunk (kvorum.core.snapshot).

The first request only gets an ID, and the request for the first chunk opens the stream. Until that chunk has been
delivered, the snapshot can begin on any connection, so it survives a GOAWAY or a refused token.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.calls import Metadata
from kvorum._connections.grpc.http2 import Http2
from kvorum._connections.grpc.statuses import RefusedStream, Unprocessed
from kvorum.core.login import renews
from kvorum.errors import Code, KvorumError
from kvorum.wire import METHODS, Method

POLL_SECONDS = 0.2
"""How long a request for the next chunk waits before it gets the response that none is ready."""

# All connections of the process share the snapshot IDs, so that an unstarted snapshot can begin on any of them.
_ids = itertools.count(1)
_unstarted: set[int] = set()


class _Download:
    """Reads the gRPC stream of one snapshot into the queue `chunks`.

    When the stream ends, an error is queued, even if the snapshot was complete. In that case nobody sees the error,
    because the last chunk is the checksum, and the reader stops there.
    """

    def __init__(self, connection: Http2, metadata: Metadata, tasks: asyncio.TaskGroup) -> None:
        self.chunks = asyncio.Queue[bytes | KvorumError](1)
        self.is_checksum_next = False
        self.task = tasks.create_task(self._read(connection, metadata))

    async def _read(self, connection: Http2, metadata: Metadata) -> None:
        ending: KvorumError = errors.Ambiguous("kvorum: the snapshot has ended before its checksum", Code.ABORTED)
        try:
            async with connection.call(METHODS[Method.SNAPSHOT].path, metadata) as call:
                await call.send(b"", last=True)
                while (chunk := await call.receive()) is not None:
                    await self.chunks.put(chunk)
        except KvorumError as error:
            ending = error
        await self.chunks.put(ending)


class Snapshots:
    """Serves the snapshot downloads of one connection.

    `open` has the running downloads by ID. `on_end` is called whenever one of them has ended.
    """

    def __init__(self, connection: Http2, tasks: asyncio.TaskGroup, on_end: Callable[[], None]) -> None:
        self._connection = connection
        self._tasks = tasks
        self._on_end = on_end
        self.open: dict[int, _Download] = {}

    async def respond(self, request: pb.SnapshotRequest, metadata: Metadata) -> bytes:
        """The encoded response to a snapshot request. Raises KvorumError.

        A request without an ID gets a new one. `cancel` ends the download, and `hold`, which keeps a paused snapshot
        open at a node, needs no action here. Any other request gets the next chunk, or b"" if none is ready.
        """
        id = request.snapshot
        if not id:
            _unstarted.add(id := next(_ids))
            return pb.SnapshotResponse(snapshot=id).SerializeToString()
        if id not in self.open and id not in _unstarted:
            raise errors.Ambiguous("kvorum: the snapshot was interrupted", Code.ABORTED)
        if request.cancel:
            _unstarted.discard(id)
            self._end(id)
        if request.cancel or request.hold:
            return b""
        if id not in self.open:
            self.open[id] = _Download(self._connection, metadata, self._tasks)
        return await self._next_chunk(id, self.open[id])

    async def _next_chunk(self, id: int, download: _Download) -> bytes:
        """The next encoded chunk, or b"" if none arrives within POLL_SECONDS. Raises the error of the gRPC stream.

        The download ends after an error or the checksum. If the server has rejected the stream or its token before the
        first chunk, the snapshot's ID stays valid, so that the request can be repeated.
        """
        try:
            async with asyncio.timeout(POLL_SECONDS):
                chunk = await download.chunks.get()
        except TimeoutError:
            return b""
        if isinstance(chunk, Unprocessed | RefusedStream) and id in _unstarted:  # a snapshot changes nothing
            self._end(id)
            raise Unprocessed
        # The snapshot now counts as started, unless the server has only refused the token.
        if not (isinstance(chunk, KvorumError) and renews(chunk, b"")):
            _unstarted.discard(id)
        if isinstance(chunk, KvorumError):
            self._end(id)
            raise chunk
        response = pb.SnapshotResponse.FromString(chunk)
        if response.blob and download.is_checksum_next:
            self._end(id)
        elif response.blob:
            download.is_checksum_next = not response.remaining_bytes
        return chunk

    def _end(self, id: int) -> None:
        if (download := self.open.pop(id, None)) is not None:
            download.task.cancel()
            self._on_end()
