"""The list of all migrations. To change a format, raise its number in storage/formats.py and add a line here.

A step need not handle crashes, locks or syncs: it works on a private copy, which driver.py discards if anything
fails. Its memory must not grow with the data, and it calls `progress` often, because that is where it can be stopped.

Members are migrated at different applied indexes. So a step must produce the same result as applying the same entries
to a migrated store, in everything that storage/state/hashes.py compares between members. If an old entry would have
another effect under the new rules, the WAL's reader marks it, as wal_1.py does.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from storage.engine.base import Engine
from storage.migrations import store_2, wal_1
from storage.migrations.old_log import OldLog


class StoreStep(NamedTuple):
    source: int
    target: int
    run: Callable[[Engine, Callable[[float], None]], None]
    """The function that rewrites the rows in place, including the state row with its format. It reports the completed
    fraction, from 0 to 1, to its second argument."""


STORE_STEPS = (StoreStep(2, 4, store_2.migrate),)
"""The migrations of the store, in order. A store goes through all steps from its format on.
Formats 1 and 3 were in no release."""

WAL_READERS: dict[int, Callable[[Path, tuple[int, int]], OldLog]] = {1: wal_1.read}
"""The reader for each old WAL format. It gets the directory and (cluster id, member id).
Its result is written to a new WAL."""
