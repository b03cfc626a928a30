"""Wakes a thread that polls file descriptors: the self-pipe trick, with a socket pair.

Private (docs/python.md).
"""

from __future__ import annotations

import contextlib
import socket

__all__: list[str] = []


class Wakeup:
    """`fd` polls readable from notify() until clear(). Any thread may call notify()."""

    def __init__(self) -> None:
        self._out, self._in = socket.socketpair()
        self._out.setblocking(False)
        self._in.setblocking(False)
        self.fd = self._out.fileno()

    def notify(self) -> None:
        """Does nothing after close()."""
        try:
            self._in.send(b"!")
        except BlockingIOError:  # the buffer is full, so `fd` is readable already
            pass
        except OSError:
            if self._in.fileno() != -1:
                raise

    def clear(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._out.recv(4096)

    def close(self) -> None:
        self._in.close()
        self._out.close()
