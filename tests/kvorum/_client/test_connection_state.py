"""What is special about the connection state in Python. tests/bindings/test_connection_state.py has the contract."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

import kvorum
import kvorum.aio
from kvorum._client.base import unmonitored
from kvorum._client.connection_state import ConnectionState
from kvorum.aio.connection_state import TaskSubscription
from kvorum.core.ending import ClientClosed
from tests.kvorum.fake import FakeNode
from tests.timing import HANG_SECONDS, eventually, eventually_async


def run(program: str, node: FakeNode) -> None:
    subprocess.run([sys.executable, "-c", program, node.address], check=True, timeout=HANG_SECONDS)


def test_reading_the_property_connects_and_a_closed_client_is_not_connected(node: FakeNode) -> None:
    with kvorum.client(node.address) as client:
        eventually(lambda: client.namespace("n/").is_connected)
        with pytest.raises(TypeError, match="a listener is a function"):
            client.on_connection_change(None)  # type: ignore[arg-type]
    assert not client.is_connected
    with pytest.raises(ClientClosed):
        client.on_connection_change(print)


def test_an_unmonitored_client_neither_logs_nor_reconnects(node: FakeNode) -> None:
    """kvorumctl's clients are such, and those for renewals."""
    with unmonitored(kvorum.client(node.address, discover=False)) as client:
        client.put("k", "v")
        assert client._channel.health.beat_at == float("inf")
        assert (client._connection_state.changes, client._engine._idle_pump) == (0, None)


def test_the_property_of_an_asyncio_client_can_be_read_outside_its_loop(node: FakeNode) -> None:
    client = kvorum.aio.client(node.address)
    assert not client.is_connected

    async def main() -> None:
        async with client:
            await eventually_async(lambda: client.is_connected)
            assert await asyncio.to_thread(lambda: client.is_connected)

    asyncio.run(main())


def test_an_async_listener_is_awaited_before_its_next_call() -> None:
    async def main() -> None:
        state, told, may_return = ConnectionState(), [], asyncio.Event()

        async def listener(is_connected: bool) -> None:
            told.append(is_connected)
            await may_return.wait()

        TaskSubscription(state, listener).start()
        for is_connected in True, False, True:
            state.report(is_connected, "")
            await asyncio.sleep(0)
        assert told == [True]
        may_return.set()
        await eventually_async(lambda: told == [True, False, True])

    asyncio.run(main())


FORKS = """
import os, sys, kvorum
with kvorum.client(sys.argv[1]) as client:
    client.put("k", "v")
    if not os.fork():
        os._exit(client.is_connected)
    assert os.wait()[1] == 0 and client.is_connected
"""


def test_a_used_client_is_not_connected_in_a_forked_child(node: FakeNode) -> None:
    run(FORKS, node)


GREEN = """
import eventlet
eventlet.monkey_patch()
import queue, sys, kvorum
with kvorum.client(sys.argv[1]) as client:
    states = queue.Queue()
    client.on_connection_change(states.put)
    assert states.get() and client.is_connected
    print(flush=True)
    assert not states.get() and not client.is_connected
"""


@pytest.mark.integration
def test_an_idle_client_notices_an_outage_under_eventlet(node: FakeNode) -> None:
    with subprocess.Popen([sys.executable, "-c", GREEN, node.address], stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout is not None
            assert program.stdout.readline()
            node.close()
            assert program.wait(HANG_SECONDS) == 0
        finally:
            program.kill()
