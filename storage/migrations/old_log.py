"""The result of reading a WAL of an older format. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from storage.log.entry import Entry, HardState


class OldLog(NamedTuple):
    """The content of a WAL of an older format. `prev` is (index, term) of the entry before the first one. `entries` are
    in the current encoding, and are read from the disk as they are consumed."""

    hard_state: HardState
    prev: tuple[int, int]
    last_index: int
    entries: Iterator[Entry]


class OldLogDamaged(Exception):
    """The old WAL is not what was written. The message names the file and the offset."""
