"""A task that waits in a recipe sleeps until something happens."""

from __future__ import annotations

import asyncio
import math
import threading
from time import monotonic
from typing import Any, Self

import pytest

from kvorum._client import aio_steps
from kvorum._client.steps import Steps, WatchOnce
from kvorum.core.ending import Ending
from tests.timing import HANG_SECONDS


class Client:
    """A client that is also its only watch."""

    def __init__(self) -> None:
        self.responses = asyncio.Queue[str]()
        self.is_read = asyncio.Event()
        self.reads = 0

    def watch_response(self, key: bytes) -> Self:
        return self

    def request_progress(self) -> None:
        self.responses.put_nowait("progress")

    async def start(self) -> None:
        pass

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, *_: object) -> None:
        pass

    async def __anext__(self) -> str:
        self.reads += 1
        self.is_read.set()
        return await self.responses.get()


async def wait(client: Any, step: WatchOnce) -> object:
    def steps() -> Steps[object]:
        return (yield step)

    async with asyncio.timeout(HANG_SECONDS):
        return await aio_steps.run(client, steps())


@pytest.fixture(autouse=True)
def short_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(aio_steps, "WAKE_SECONDS", 0.001)


def test_a_wait_does_not_poll() -> None:
    client = Client()
    assert asyncio.run(wait(client, WatchOnce(b"k", monotonic() + 0.25, {}, Ending()))) is None
    assert client.reads == 1


def test_a_wait_requests_progress_if_it_should() -> None:
    assert asyncio.run(wait(Client(), WatchOnce(b"k", math.inf, {}, requests_progress=True))) == "progress"


def test_an_ending_in_another_thread_ends_the_wait() -> None:
    async def main() -> None:
        client, ending = Client(), Ending()
        waiting = asyncio.create_task(wait(client, WatchOnce(b"k", math.inf, {}, ending)))
        await client.is_read.wait()
        threading.Thread(target=ending.lose).start()
        assert await waiting is None

    asyncio.run(main())


def test_an_ending_just_after_the_response_disturbs_nothing() -> None:
    async def main() -> None:
        faults: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
        client, ending = Client(), Ending()
        waiting = asyncio.create_task(wait(client, WatchOnce(b"k", math.inf, {}, ending)))
        await client.is_read.wait()
        client.responses.put_nowait("event")
        ending.lose()
        assert await waiting == "event"
        await asyncio.sleep(0)
        assert not faults

    asyncio.run(main())
