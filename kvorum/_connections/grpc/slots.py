"""A limit on concurrent tasks. Unlike in asyncio.Semaphore, cancelling one of thousands of waiters takes O(1)."""

from __future__ import annotations

import asyncio
from collections import deque


class Slots:
    """A semaphore: `async with` holds one of `count` slots. Tasks get them in the order of their arrival."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        granted = asyncio.get_running_loop().create_future()
        self._waiting.append(granted)
        try:
            await granted
        except asyncio.CancelledError:
            if not granted.cancelled():  # it was given a slot just before the cancellation
                self._release()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._release()

    def _release(self) -> None:
        while self._waiting:
            granted = self._waiting.popleft()
            if not granted.cancelled():
                granted.set_result(None)
                return
        self._free += 1
