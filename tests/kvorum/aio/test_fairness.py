"""The asyncio client shares the event loop with other tasks, and with their cancel scopes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

import kvorum.aio
from kvorum import etcd_pb2 as pb
from kvorum._client.cancellation import Cancellation
from kvorum._client.pacing import SLICE_SECONDS
from kvorum._client.pairs import async_pairs
from tests.kvorum.fake import FakeNode

BACKLOG = 20


async def assert_shares_the_loop(items: AsyncIterator[object]) -> None:
    """Spend a slice on each item, and check that another callback runs within the next few."""
    await anext(items)
    turned = asyncio.Event()
    asyncio.get_running_loop().call_soon(turned.set)
    for _ in range(3):
        time.sleep(SLICE_SECONDS)
        await anext(items)
    assert turned.is_set()


@pytest.mark.parametrize("method", ["watch", "watch_response"])
def test_a_loop_over_a_watchs_backlog_lets_other_tasks_run(node: FakeNode, method: str) -> None:
    async def main() -> None:
        async with (
            kvorum.aio.client(node.address) as client,
            getattr(client, method)("k") as backlog,
            client.watch("k") as witness,
        ):
            for _ in range(BACKLOG):
                await client.put("k", "v")
                await anext(witness)
            await assert_shares_the_loop(backlog)

    asyncio.run(main())


def test_a_loop_over_the_pairs_of_one_part_lets_other_tasks_run() -> None:
    async def parts():
        yield pb.RangeResponse(kvs=[pb.KeyValue(key=b"k")] * BACKLOG)

    async def main() -> None:
        async with aclosing(async_pairs(parts())) as pairs:
            await assert_shares_the_loop(pairs)

    asyncio.run(main())


def test_the_cancellation_of_a_scope_does_not_replace_that_of_the_task() -> None:
    async def main() -> None:
        cancellation = Cancellation()
        plain = asyncio.CancelledError()
        for error in asyncio.CancelledError("scope"), plain, asyncio.CancelledError("scope"):
            cancellation.record(error)
        assert cancellation.error is plain

    asyncio.run(main())
