"""What the Python clients' update() does beyond the cases that it shares with the other bindings."""

from __future__ import annotations

import asyncio
import dataclasses

import pytest

import kvorum
import kvorum.aio
from kvorum.errors import Code

pytestmark = pytest.mark.routes("native")


def test_the_blocking_client_refuses_an_async_function(cluster, prefix):
    """It would never run, and the update would seem to have succeeded."""

    async def write(update):
        update.put(prefix, "")

    with kvorum.client(cluster.endpoints) as client, pytest.raises(TypeError, match=r"kvorum\.aio\.Client"):
        client.update(write)


def test_the_caller_gets_an_exception_that_is_frozen(cluster):
    """It does not pass through a contextlib.contextmanager, which assigns to its traceback."""

    @dataclasses.dataclass(frozen=True)
    class Overdrawn(Exception):
        amount: int

    def overdraw(_):
        raise Overdrawn(30)

    async def main():
        async with kvorum.aio.client(cluster.endpoints) as client:
            with pytest.raises(Overdrawn):
                await client.update(overdraw)

    with kvorum.client(cluster.endpoints) as client, pytest.raises(Overdrawn):
        client.update(overdraw)
    asyncio.run(main())


def test_asyncio_cancels_the_function_at_the_deadline_and_passes_on_its_own_timeouts(cluster):
    async def hang(_):
        await asyncio.Event().wait()

    async def main():
        async with kvorum.aio.client(cluster.endpoints) as client:
            with pytest.raises(kvorum.Unavailable) as raised:
                await client.update(hang, timeout=0.01)
            assert raised.value.code is Code.DEADLINE_EXCEEDED
            with pytest.raises(TimeoutError):
                await client.update(lambda update: asyncio.wait_for(hang(update), 0.01))

    asyncio.run(main())


def test_a_compaction_inside_a_task_group_repeats_the_run_but_one_of_another_read_does_not(cluster, prefix):
    async def main():
        async with kvorum.aio.client(cluster.endpoints, timeout=60) as root:
            client = root.namespace(prefix)

            async def read(update):
                if (await update.get("compacted"))[0] is None:
                    await client.compact((await client.put("compacted", "yes")).header.revision)
                async with asyncio.TaskGroup() as group:
                    group.create_task(update.get("a"))
                    group.create_task(update.get("b"))
                return (await update.get("compacted"))[0]

            assert await client.update(read) == b"yes"
            with pytest.raises(kvorum.errors.Compacted):
                await client.update(lambda _: client.get("a", revision=1))

    asyncio.run(main())
