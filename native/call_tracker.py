"""Counts calls by caller, and records the slow ones (native/src/fast_path/call_tracker.h).

The call meter fills the tracker in C, from the batches that pass through a socket. No Python runs for a call unless it
is slow. The tracker knows connections and token slots; cluster/apply/activity.py maps them to addresses and users.

Calls are counted by *source*: the connection to this process, the client's connection at a gateway if the call came
through one, and the *token slot*, a small number that stands for the call's auth token.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterable
from typing import NamedTuple

from native._fast_path import ffi, lib

SOURCES_MAX: int = lib.TRACKER_SOURCES_MAX
SLOW_MAX: int = lib.TRACKER_SLOW_MAX
HEAD_BYTES: int = lib.TRACKER_HEAD_BYTES
_COUNT = struct.Struct("=IIII")
assert _COUNT.size == ffi.sizeof("struct source_count")


class Client(NamedTuple):
    """A connection to this process. `address` is "" for a local socket, and None if the client had disconnected before
    its first batch was read. `key_user` is the user of its CURVE key, or ""."""

    identity: bytes
    address: str | None
    key_user: str


class SlowCall(NamedTuple):
    """A call that took longer than the tracker's `slow_seconds`. `slot` is its token slot, and `code` its gRPC status.

    `request` and `error` are the first HEAD_BYTES of the request and of the error text. `request` can contain a value
    or a password.
    """

    client: Client
    slot: int
    id: int
    method: int
    seconds: float
    code: int
    request_bytes: int
    response_bytes: int
    request: bytes
    error: bytes


class CallTracker:
    """Holds the counts and the slow calls that a CallMeter records.

    Args:
      slow_seconds: a call of one of `slow_methods` that takes longer is slow. Streams never are.
      key_user: returns the user to whom a client's CURVE key is mapped, or "".
    """

    def __init__(self, slow_seconds: float, slow_methods: Iterable[int], key_user: Callable[[bytes], str]) -> None:
        methods = sum(1 << method for method in set(slow_methods))
        seed = int.from_bytes(os.urandom(8))
        self.pointer = ffi.new("struct call_tracker *", (seed, slow_seconds, methods))
        self._key_user = key_user
        self._clients: dict[int, Client] = {}
        self._closed: list[int] = []
        self._last = 0

    def open(self, identity: bytes, address: str | None) -> int:
        """Register a connection. Returns its number."""
        self._last = (self._last + 1) % (1 << 32)
        while self._last in self._clients:
            self._last = (self._last + 1) % (1 << 32)
        self._clients[self._last] = Client(identity, address, self._key_user(identity))
        return self._last

    def close(self, number: int) -> None:
        """Mark a connection as closed. It is forgotten once its counts and slow calls have been taken."""
        self._closed.append(number)

    @property
    def sources(self) -> int:
        """The number of sources that have made calls since the last `take_counts`."""
        return int(self.pointer.source_count)

    def take_counts(self) -> tuple[list[tuple[Client, int, int, int]], int]:
        """Return the numbers of calls since the last time, and reset them. Closed connections are then forgotten.

        The first result has (client, connection at the gateway, token slot, calls) for each source. The second is the
        number of calls that were not attributed, because there were more than SOURCES_MAX sources.
        """
        tracker = self.pointer
        clients = self._clients
        rows = _COUNT.iter_unpack(ffi.buffer(tracker.counts, tracker.source_count * _COUNT.size))
        counts = [(clients[number], connection, slot, calls) for number, connection, slot, calls in rows]
        uncounted = tracker.uncounted
        lib.tracker_clear_counts(tracker)
        # Slow calls that have not been taken yet may still refer to a closed connection.
        while self._closed and not tracker.slow_count:
            del clients[self._closed.pop()]
        return counts, uncounted

    def take_slow(self) -> tuple[list[SlowCall], int]:
        """Return the slow calls since the last time, and forget them.

        At most SLOW_MAX are recorded. The second result is the number of slow calls beyond those.
        """
        count = self.pointer.slow_count
        self.pointer.slow_count = 0
        calls = [
            SlowCall(
                self._clients[call.source.client],
                call.source.slot,
                call.id,
                call.method,
                call.seconds,
                call.code,
                call.request_bytes,
                call.response_bytes,
                ffi.buffer(call.request)[: call.request_bytes],
                ffi.buffer(call.error)[: call.response_bytes] if call.code else b"",
            )
            for call in self.pointer.slow[0 : min(count, SLOW_MAX)]
        ]
        return calls, count - len(calls)
