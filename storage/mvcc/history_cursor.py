"""Looks up the `h` rows of many keys with one cursor. Opening a cursor costs several times as much as a seek. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from storage import row_keys
from storage.engine.base import Engine, Probe


class HistoryCursor:
    """Use it within one step, during which nothing is written, and for one lookup at a time."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._probe: Probe | None = None

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        """Like Engine.first."""
        probe = self._at(start)
        row = probe.next_row()
        if row is None:
            return self._engine.first(start, end) if probe.has_stopped else None
        return row if row[0] < end else None

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Like Engine.scan. A probe that stops might be among the deleted rows of other keys, beyond `end`."""
        probe = self._at(start)
        while (row := probe.next_row()) is not None:
            if row[0] >= end:
                return
            yield row
            start = row[0] + b"\0"
        if probe.has_stopped:
            yield from self._engine.scan(start, end)

    def _at(self, key: bytes) -> Probe:
        if self._probe is None:
            self._probe = self._engine.probe(key, row_keys.HISTORY_END)
        else:
            self._probe.seek(key)
        return self._probe
