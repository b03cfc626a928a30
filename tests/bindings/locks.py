"""Observes a lock and its queue through a driver, and loses their requests."""

from __future__ import annotations

import re
import threading
from functools import partial

from tests.bindings.driver import Client, Handle
from tests.support.relay import Connection, Relay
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
        self._muted: set[tuple[Connection, str]] = set()
        self._recent: dict[tuple[Connection, str], bytes] = {}
        super().__init__(target)

    def lose(self, what: str, pattern: bytes) -> None:
        self._lost = what
        self._pattern = re.compile(pattern, re.DOTALL)

    def _passes(self, connection: Connection, direction: str, data: bytes) -> bool:
        recent = self._recent.get((connection, direction), b"")[-PATTERN_BYTES_MAX:] + data
        self._recent[connection, direction] = recent
        if not self.has_struck.is_set() and self._pattern and self._pattern.search(recent):
            opposite = "responses" if direction == "requests" else "requests"
            self._muted.add((connection, opposite if self._lost == "response" else direction))
            self.has_struck.set()
        return (connection, direction) not in self._muted


def await_queue(client: Client, name: bytes, length: int) -> None:
    queue = partial(client, "get", key=name + b"/", prefix=True)
    try:
        eventually(lambda: queue()["count"] == length, what=f"a queue of {length}")
    except AssertionError as error:
        raise AssertionError(f"{error}; the queue is {queue()}") from error


def is_held(holder: Handle) -> bool:
    return bool(holder.client("txn", **{"if": [{"held": holder.name}]})["succeeded"])
