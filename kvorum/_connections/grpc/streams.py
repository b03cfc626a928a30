"""Reads a large range over gRPC, and delivers it in parts, as a node does over the native protocol.

The receiver is the *channel*, the client's state machine for calls (kvorum.core.channel).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.calls import Metadata
from kvorum._connections.grpc.http2 import Http2
from kvorum._connections.grpc.statuses import Unprocessed
from kvorum.core.login import renews
from kvorum.core.range_stream import SUSPENDED
from kvorum.wire import METHODS, Method

PAGE_KEYS = 1000
"""The number of keys in each page of a streamed range at a server without RangeStream, as in etcdctl's make-mirror."""

Deliver = Callable[[bytes], None]


async def range_stream(
    connection: Http2, request: bytes, metadata: Metadata, grants: asyncio.Queue[bytes], deliver: Deliver
) -> None:
    """Read the range of an encoded RangeRequest, and call `deliver` with each encoded part. Raises KvorumError.

    `grants` is the flow control. Each item is a little-endian integer: how many more parts may be delivered.
    """
    credit = 0
    async with aclosing(_parts(connection, request, metadata)) as parts:
        async for part in parts:
            while not credit:
                credit = int.from_bytes(await grants.get(), "little")
            credit -= 1
            deliver(part)


async def _parts(connection: Http2, encoded: bytes, metadata: Metadata) -> AsyncGenerator[bytes]:
    """Yield the encoded parts of a range: from RangeStream or, if the server lacks that, from paged Range calls.

    If the auth token is refused between two pages, the last item is the marker byte SUSPENDED followed by a
    RangeResponse with the next key, so that the channel can go on from there with a new token.
    """
    latest_part = b""
    try:
        async with connection.call(METHODS[Method.RANGE_STREAM].path, metadata) as call:
            await call.send(encoded, last=True)
            while (part := await call.receive()) is not None:
                latest_part = part
                yield part
        return
    except errors.AuthOldRevision:
        # etcd has permitted the read at its start. After the last part, it reports that any user has changed since.
        if pb.RangeStreamResponse.FromString(latest_part).range_response.HasField("header"):
            return
        raise
    except errors.Refused as error:
        if not error.text.startswith(errors.Unimplemented.text):
            raise
    # etcd before 3.7: read pages, all at the revision of the first.
    request = pb.RangeRequest.FromString(encoded)
    # A request with its own limit or order is read in one call, because the pages continue by key.
    is_paged = not (request.limit or request.sort_order or request.sort_target)
    if is_paged:
        request.limit = PAGE_KEYS
    totals: pb.RangeResponse | None = None  # the first page's header and count, which belong into the last part
    while True:
        try:
            response = await connection.unary(METHODS[Method.RANGE].path, request.SerializeToString(), metadata)
        except Unprocessed as error:
            if totals is None:
                raise
            raise errors.Unavailable(error.text) from None  # the stream as a whole must not begin again
        except errors.Refused as error:
            # Suspend only after the first page, and only if a new auth token may overcome the refusal.
            if totals is None or not renews(error, b""):
                raise
            totals.kvs.add(key=request.key)
            yield SUSPENDED + totals.SerializeToString()
            return
        page = pb.RangeResponse.FromString(response)
        totals = totals or pb.RangeResponse(header=page.header, count=page.count)
        if not (is_paged and page.more and page.kvs):
            page.MergeFrom(totals)
            yield pb.RangeStreamResponse(range_response=page).SerializeToString()
            return
        yield pb.RangeStreamResponse(range_response=pb.RangeResponse(kvs=page.kvs)).SerializeToString()
        request.key = page.kvs[-1].key + b"\0"
        request.revision = request.revision or page.header.revision
