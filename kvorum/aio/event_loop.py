"""Drives a channel from an asyncio event loop.

A *channel* is the client's state machine for calls or for watches (kvorum.core), and its *transport* has the sockets.
A *pump* is one round of I/O between the two, which never waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable

from kvorum._connections.transport import FORKED, AnyChannel, AnyConnection, Transport
from kvorum.keys import Keyring


class ChannelDriver[C: AnyConnection]:
    """Pumps a channel's transport when a socket is readable, when the channel's tick() is due, or after schedule().

    Args:
      deliver: called after each pump, to hand over what the channel has received.
      restart: called if an exception such as KeyboardInterrupt has interrupted a pump. It must reset the channel to
        a consistent state without connections.
      keys: the client's keys for CURVE, ZeroMQ's encryption.
      transport: the class of the transport.
    """

    def __init__(
        self,
        channel: AnyChannel[C],
        deliver: Callable[[], None],
        restart: Callable[[], None],
        keys: Keyring,
        transport: type[Transport[C]] = Transport,
    ) -> None:
        self._deliver = deliver
        self._restart = restart
        self._channel = channel
        self._keys = keys
        self._transport: Transport[C] = transport(channel, self._watch, self._unwatch, keys)
        self._fds: set[int] = set()
        self._pid = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._scheduled = False
        self._closed = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def forked(self) -> bool:
        """Whether the driver was used in another process, of which this one is a forked child."""
        return self._loop is not None and self._pid != os.getpid()

    def loop(self) -> asyncio.AbstractEventLoop:
        """The running loop. Raises RuntimeError if the client was first used in another one."""
        running = asyncio.get_running_loop()
        if self._loop is None:
            if self._pid != os.getpid():  # created before a fork, and first used in the child
                self._pid = os.getpid()
                self._channel.reseed(os.urandom(16))
            self._loop = running
        elif self._loop is not running:
            if self.forked:
                raise RuntimeError(FORKED)
            raise RuntimeError("this client was first used in another event loop: make one for each")
        return running

    def schedule(self) -> None:
        """Pump once before the loop waits again, however often schedule() is called until then."""
        if not self._scheduled:
            if self.forked:
                raise RuntimeError(FORKED)
            (self._loop or self.loop()).call_soon(self._turn)
            self._scheduled = True

    def start(self) -> None:
        """Pump for the first time, unless that has been arranged, or this thread runs no event loop."""
        if self._loop is None:
            with contextlib.suppress(RuntimeError):  # no loop is running
                self.schedule()

    def close(self) -> None:
        self._closed = True
        self._transport.close()
        if self._timer is not None:
            self._timer.cancel()

    def _watch(self, fd: int) -> None:
        self._fds.add(fd)
        self.loop().add_reader(fd, self._turn, fd)

    def _unwatch(self, fd: int) -> None:
        assert self._loop is not None
        if not self._loop.is_closed():
            self._loop.remove_reader(fd)
        self._fds.discard(fd)

    def _turn(self, readable: int | None = None, timer_due: bool = False) -> None:
        """Pump once, hand over what has arrived, and set the timer for the next pump.

        `readable` is the file descriptor that has caused this call, if any. `timer_due` is true if the timer has.
        """
        try:
            self._scheduled = False
            if timer_due:
                self._timer = None
            if self._closed:
                return
            if readable is not None:
                self._transport.readable(readable)
            loop = self.loop()
            now = loop.time()
            self._transport.pump(now)
            self._deliver()
            at = now + self._transport.wait(now)
            # An earlier timer is kept: it only causes a spare pump, which sets the next timer.
            if at != float("inf") and (self._timer is None or at < self._timer.when()):
                if self._timer is not None:
                    self._timer.cancel()
                self._timer = loop.call_at(at, self._turn, None, True)
        except BaseException:
            self._start_afresh()
            raise

    def _start_afresh(self) -> None:
        """Replace the sockets and restart the channel, whose states are unknown after an exception."""
        old = self._transport
        self._transport = type(old)(self._channel, self._watch, self._unwatch, self._keys)
        old.close()
        for fd in tuple(self._fds):
            self._unwatch(fd)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._scheduled = False
        if not self._closed:
            self._restart()
            self.schedule()
