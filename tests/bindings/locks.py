"""Observes a lock and its queue through a driver, and loses their requests."""

from __future__ import annotations

import contextlib
import re
import socket
import threading
from functools import partial

from tests.bindings.driver import Client, Handle
from tests.support.relay import PIECE_BYTES, Relay
from tests.system.harness.cluster import eventually

PATTERN_BYTES_MAX = 32
PUT, DELETE = rb"\x12.\x12.\x0a.", rb"\x12.\x1a.\x0a."
"""The bytes before the key in a transaction that puts or deletes it."""


class LosingRelay(Relay):
    """Loses the first message with a pattern, or the response to it, and all that follows it on its connection."""

    def __init__(self, target: str) -> None:
        self.has_struck = threading.Event()
        self._pattern: re.Pattern[bytes] | None = None
        self._lost = ""
        self._muted: set[socket.socket] = set()
        super().__init__(target)

    def lose(self, what: str, pattern: bytes) -> None:
        self._lost = what
        self._pattern = re.compile(pattern, re.DOTALL)

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        recent = b""
        with contextlib.suppress(OSError):
            while data := source.recv(PIECE_BYTES):
                recent = recent[-PATTERN_BYTES_MAX:] + data
                if not self.has_struck.is_set() and self._pattern and self._pattern.search(recent):
                    self._muted.add(sink if self._lost == "response" else source)
                    self.has_struck.set()
                if source not in self._muted:
                    sink.sendall(data)
        for each in (source, sink):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


def await_queue(client: Client, name: bytes, length: int) -> None:
    queue = partial(client, "get", key=name + b"/", prefix=True)
    try:
        eventually(lambda: queue()["count"] == length, what=f"a queue of {length}")
    except AssertionError as error:
        raise AssertionError(f"{error}; the queue is {queue()}") from error


def is_held(holder: Handle) -> bool:
    return bool(holder.client("txn", **{"if": [{"held": holder.name}]})["succeeded"])
