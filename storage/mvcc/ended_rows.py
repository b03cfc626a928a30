"""Lets the scans of one write transaction (WriteTxn) skip the rows of ended leases.

A `k` row holds a key's latest value. When a lease with very many keys ends, their `k` rows count as deleted (*ended*),
but stay until storage.state.cleaning deletes them. Members clean at different times, so these rows cannot count towards
the cost of a request (storage.mvcc.limits), and one entry could visit a million of them a thousand times. A transaction
therefore remembers each long run of them as a *gap*, which later scans seek past. A gap stays valid because the engine
does not change during a transaction and an ended row stays ended. Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator

from storage.engine.base import Engine
from storage.mvcc.limits import KEY_BYTES
from storage.mvcc.range_tombstones import is_ended

GAP_BYTES = 8 << 10
"""The size from which a run of ended rows is remembered as a gap, because a seek is then cheaper than a scan. Each row
counts with its KeyValue plus KEY_BYTES."""


class EndedRows:
    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []

    def live_rows(
        self, ending: dict[int, int], start: bytes, end: bytes, brief: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the `k` rows in [start, end), except those of the leases in `ending`, and remember long runs of these
        as gaps. `ending` maps each ended lease to the revision that ended it. The iterator is valid only until the
        commit."""
        while start < end:
            at = bisect_right(self._starts, start)
            if at and start < self._ends[at - 1]:
                start = self._ends[at - 1]
                continue
            stop = min(end, self._starts[at]) if at < len(self._starts) else end
            size = 0
            for row, kv in self._engine.rows(start, stop, brief=brief):
                if is_ended(ending, kv):
                    size += KEY_BYTES + len(kv)
                    continue
                self._record_gap(start, row, size)
                start = row + b"\0"
                size = 0
                yield row, kv
            self._record_gap(start, stop, size)
            start = stop

    def _record_gap(self, start: bytes, end: bytes, size: int) -> None:
        if size >= GAP_BYTES:
            at = bisect_right(self._starts, start)
            self._starts.insert(at, start)
            self._ends.insert(at, end)
