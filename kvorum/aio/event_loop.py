"""Drives a channel from an asyncio event loop.

Private (docs/python.md).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Generic, TypeVar

from kvorum.keys import Keyring
from kvorum.transport import AnyChannel, AnyConnection, Transport

__all__: list[str] = []

C = TypeVar("C", bound=AnyConnection)


class ChannelDriver(Generic[C]):
    """Pumps a channel's transport when a socket is readable, when the channel's tick() is due, or after schedule().

    Args:
      deliver: called after each pump, to hand over what the channel has received.
      keys: the client's keys.
      transport: the class of the transport.
    """

    def __init__(
        self,
        channel: AnyChannel[C],
        deliver: Callable[[], None],
        keys: Keyring,
        transport: type[Transport[C]] = Transport,
    ) -> None:
        self._deliver = deliver
        self._transport: Transport[C] = transport(channel, self._watch, self._unwatch, keys)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._scheduled = False
        self._closed = False
        self._timer: asyncio.TimerHandle | None = None

    def loop(self) -> asyncio.AbstractEventLoop:
        """The running loop. Raises RuntimeError if the client was first used in another one."""
        running = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = running
        elif self._loop is not running:
            raise RuntimeError("this client was first used in another event loop: make one for each")
        return running

    def schedule(self) -> None:
        """Pump once before the loop waits again, however often schedule() is called until then."""
        if not self._scheduled:
            self._scheduled = True
            self.loop().call_soon(self._turn)

    def close(self) -> None:
        self._closed = True
        self._transport.close()
        if self._timer is not None:
            self._timer.cancel()

    def _watch(self, fd: int) -> None:
        self.loop().add_reader(fd, self._readable, fd)

    def _unwatch(self, fd: int) -> None:
        assert self._loop is not None
        if not self._loop.is_closed():
            self._loop.remove_reader(fd)

    def _readable(self, fd: int) -> None:
        self._transport.readable(fd)
        self._turn()

    def _turn(self) -> None:
        self._scheduled = False
        if self._closed:
            return
        loop = self.loop()
        now = loop.time()
        self._transport.pump(now)
        self._deliver()
        wait = self._transport.wait(now)
        if wait == float("inf"):
            return
        at = now + wait
        if self._timer is None or at < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = loop.call_at(at, self._timer_due)

    def _timer_due(self) -> None:
        self._timer = None
        self._turn()
