"""Looks up the changes of many keys with one cursor for `h` and one for `r`.

Table `r` has the events by revision, and `h` indexes them by key (storage.row_keys). The cursors are *probes*: they
stop at a long run of deleted rows instead of crossing it (storage.engine.base.Probe).

Opening a cursor costs several seeks, and a seek or a get costs about ten steps. Keys that are written in order have
neighbouring rows in both tables, so a lookup tries to step there first. While that keeps failing, as for keys in random
order, it is tried ever more rarely. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from storage import row_keys
from storage.engine.base import Engine, Probe

STEPS_MAX: Final = 4


class HistoryCursor:
    """Looks up `h` and `r` rows, and reuses its cursors between lookups. Use it for one lookup at a time, and discard
    it before the next write to the engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._probe: Probe | None = None
        self._reached = b""  # the key at `_probe`, if `first` has left it at a row
        self._failures = 0  # the attempts in a row in which steps have not reached the row
        self._pause = 0  # the number of next attempts that are left out
        self._events: Probe | None = None
        self._main = -1  # the revision of the last event
        self._sub = -1  # its sub-revision
        self._is_at_event = False  # `_events` has returned that event last

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        """The first `h` row in [start, end), or None."""
        row = self._step_to(start)
        if row is None:
            probe = self._at(start)
            row = probe.next_row()
            if row is None:
                return self._engine.first(start, end) if probe.has_stopped else None
        self._reached = row[0]
        return row if row[0] < end else None

    def _step_to(self, start: bytes) -> tuple[bytes, bytes] | None:
        """The first `h` row from `start` on, if the cursor reaches it within STEPS_MAX rows. Otherwise None, and the
        caller must seek."""
        if self._probe is None or not b"" < self._reached < start:
            return None
        if self._pause:
            self._pause -= 1
            return None
        for _ in range(STEPS_MAX):
            row = self._probe.next_row()
            if row is None or row[0] >= start:
                self._failures = 0
                return row
        self._pause = self._failures * self._failures
        self._failures += 1
        return None

    def event(self, key: bytes) -> bytes | None:
        """The event with the `r` key `key`, or None. If the change directly follows the one that was asked for last,
        the cursor steps to it. Any other change is fetched with a get, because each step of the cursor would load a
        value."""
        main, sub = row_keys.revision_position(key)
        is_next = sub == self._sub + 1 if main == self._main else main == self._main + 1 and sub == 0
        was_at_event = self._is_at_event
        self._is_at_event = False
        self._main = main
        self._sub = sub
        if is_next:
            if self._events is None:
                self._events = self._engine.probe(key, row_keys.REVISIONS_END)
            elif not was_at_event:
                self._events.seek(key)
            row = self._events.next_row()
            if row is not None and row[0] == key:
                self._is_at_event = True
                return row[1]
        return self._engine.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The `h` rows in [start, end). If the probe stops at deleted rows, an ordinary scan up to `end` reads the
        rest. The probe itself has no such bound, so the deleted rows might belong to other keys, beyond `end`."""
        probe = self._at(start)
        while (row := probe.next_row()) is not None:
            if row[0] >= end:
                return
            yield row
            start = row[0] + b"\0"
        if probe.has_stopped:
            yield from self._engine.scan(start, end)

    def _at(self, key: bytes) -> Probe:
        self._reached = b""
        if self._probe is None:
            self._probe = self._engine.probe(key, row_keys.HISTORY_END)
        else:
            self._probe.seek(key)
        return self._probe
