"""Counts and times the calls of native clients, with one call into C per batch (native/src/fast_path/call_meter.h).

The meter sees what passes through a socket, so it counts every response, whichever component has produced it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, MutableSequence, Sequence
from itertools import islice
from typing import Any, Final

from kvorum import wire
from native._fast_path import ffi, lib
from native.call_tracker import CallTracker

CHECKS_PER_TICK: Final = 100
"""The number of clients that one tick checks for a disconnect."""
_received: Final = lib.meter_received
_sent: Final = lib.meter_sent


class CallMeter:
    """Counts the calls that pass through one socket, and measures their latency.

    Args:
      rows: a memoryview of the counters, with one row of doubles for each method (cluster/runtime/native_calls.py).
      bounds: the upper bounds of the latency buckets, in seconds.
      address: returns a client's address; "" for a process of this node, None if the client has disconnected. The
        node's own processes are not counted, because a gateway counts its calls itself.
      tracker: records who made each call, and which calls were slow, also for the node's own processes.
    """

    def __init__(
        self,
        rows: MutableSequence[float],
        bounds: Sequence[float],
        address: Callable[[bytes], str | None],
        tracker: CallTracker | None = None,
    ) -> None:
        if len(rows) != lib.METER_METHODS * lib.METER_ROW or len(bounds) != lib.METER_BOUNDS:
            raise ValueError("the counters do not have the layout of call_meter.h")
        # The memoryview keeps the memory in place. It must not stay exported to cffi: Python 3.11 crashes when it
        # collects an exported memoryview that belongs to a reference cycle.
        self._rows = rows
        with ffi.from_buffer("double[]", rows, require_writable=True) as exported:
            cells = ffi.cast("double *", exported)
        known = sum(1 << method for method in wire.METHODS)
        seed = int.from_bytes(os.urandom(8))
        self._meter = ffi.new("struct call_meter *", (cells, list(bounds), known, seed, wire.BATCH_RECORDS_MAX))
        if tracker is not None:
            self._meter.tracker = tracker.pointer
        self._address = address
        self._tracker = tracker
        self._clients: dict[bytes, Any] = {}  # None for a process of this node, unless there is a tracker
        self._numbers: dict[bytes, int] = {}  # of the clients in the tracker

    def received(self, identity: bytes, batch: bytes, now: float) -> None:
        client = self._clients.get(identity)
        if client is None and identity not in self._clients:
            client = self._clients[identity] = self._new_client(identity)
        if client is not None:
            _received(client, batch, len(batch), now)

    def _new_client(self, identity: bytes) -> Any:
        """Create the C state that tracks a client's pending calls, and register the client with the tracker, if any.

        Returns None for a process of this node if there is no tracker, because nothing is then recorded for it.
        """
        address = self._address(identity)
        number = 0
        if self._tracker is not None:
            number = self._numbers[identity] = self._tracker.open(identity, address)
        elif address == "":
            return None
        client = lib.meter_client_new(self._meter, number, address == "")
        if client == ffi.NULL:
            raise MemoryError
        return ffi.gc(client, lib.meter_client_free)

    def sent(self, identity: bytes, batch: bytes, now: float) -> None:
        """Count the responses in a batch that the client's queue has accepted."""
        client = self._clients.get(identity)
        if client is not None:
            _sent(client, batch, len(batch), now)

    def undeliverable(self, identity: bytes, now: float) -> None:
        """Count a client's pending calls as canceled, because sending a response has shown that it is gone.

        If that were left to `tick`, which notices it later, the calls would appear slow.
        """
        client = self._clients.get(identity)
        if client is not None:
            lib.meter_disconnected(client, now)

    def tick(self, now: float) -> None:
        """Check some clients, round-robin. The calls of those that have disconnected end as canceled."""
        for identity in list(islice(self._clients, CHECKS_PER_TICK)):
            client = self._clients.pop(identity)
            if self._address(identity) is not None:
                self._clients[identity] = client
            elif client is not None:
                lib.meter_disconnected(client, now)
                if self._tracker is not None:
                    self._tracker.close(self._numbers.pop(identity))
