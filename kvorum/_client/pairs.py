"""Turns the parts of a streamed range into its keys."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import aclosing

from kvorum import etcd_pb2 as pb
from kvorum import results
from kvorum._client.iterators import guarded, guarded_async
from kvorum.results import KVMetadata


@guarded
def pairs(parts: Iterator[pb.RangeResponse]) -> Generator[tuple[bytes, KVMetadata]]:
    """Yield the value and the metadata of each key in the parts of a streamed range."""
    for part in parts:
        yield from results.pairs(part)


@guarded_async
async def async_pairs(parts: AsyncGenerator[pb.RangeResponse]) -> AsyncGenerator[tuple[bytes, KVMetadata]]:
    """As pairs(), for the asyncio client."""
    import asyncio  # lazily, to keep the import of the synchronous client fast

    from kvorum._client.pacing import Pacer

    pacer = Pacer()
    async with aclosing(parts):
        async for part in parts:
            for pair in results.pairs(part):
                if pacer.is_due():
                    await asyncio.sleep(0)
                yield pair
