"""The versions of the on-disk formats that this release reads and writes. storage/migrations/ converts older ones.

Pure, and without imports, because the supervisor loads it.

A log entry's *feature level* names the rules by which it is applied. A level is used once all members support it
(cluster/version.py).
"""

from __future__ import annotations

from typing import Final

STORE: Final = 4
"""The base format of the store's rows (storage/row_keys.py). In every format, the number is the first byte
of the state row."""

STORE_SHARED: Final = 5
"""The store's format from the first client session or large value on, once all members support it. A key's row can then
refer to a large value instead of repeating it (storage/engine/references.py), and RocksDB can keep such values in blob
files. Release 89e0005 refuses such a store, and a snapshot of it: that release cannot read references or blob files,
and would apply resent writes twice."""

STORE_DESCRIBED: Final = 6
"""The store's format once it has applied a log entry of feature level 4. A reference to a large value then also holds
its key's metadata."""

STORE_COMPRESSED: Final = 7
"""The store's format once it has applied a log entry of feature level 5. Blob files can then be compressed, which
releases up to 0.5.0 would report as damage."""

STORES: Final = (STORE, STORE_SHARED, STORE_DESCRIBED, STORE_COMPRESSED)
"""The formats that need no migration before the store is opened."""

DIRECTORY: Final = 1
"""The version of the data directory's layout (cluster/datadir/data_dir.py)."""

WAL: Final = 2
"""The format version of the WAL's segments. It equals WAL_VERSION in native/src/wal/wal.h."""


def mismatch(what: str, found: int, current: int) -> str:
    """The error message for `what`, whose format `found` cannot be read. It includes the remedy."""
    text = f"{what} has format {found}, and this version of kvorum reads format {current}"
    if found > current:
        return f"{text}: it was written by a newer version of kvorum, which is the one to start"
    return f"{text}: it was written by an older version of kvorum. `kvorum node` migrates a release's data at its start"
