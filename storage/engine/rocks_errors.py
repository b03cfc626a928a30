"""Typed errors for the engine on disk, because rocksdict raises bare Exceptions with RocksDB's text."""

from __future__ import annotations

import errno
import re

_MISSING = re.compile(r"(?s)(?=.*No such file or directory).*(\d\.sst|\d\.blob|MANIFEST-\d)")


class StoreInUse(OSError):
    """Another process, or another engine in this one, has the store open."""


class StoreDamaged(OSError):
    """A file of the store is missing, truncated, or has wrong content. The text names the file, except for the
    content of a blob file (storage.engine.blob_files.located)."""

    @property
    def is_in_table(self) -> bool:
        """Whether the damaged file is a table. This is read from the error text, which is all that RocksDB or a stored
        damage report provides."""
        return ".sst" in str(self)


def translated(error: Exception) -> OSError:
    """The typed error for an exception of rocksdict. A full disk gets its errno, so that it is not taken
    for a broken one."""
    text = str(error)
    if "No space left on device" in text:
        return OSError(errno.ENOSPC, text)
    if "Disk quota exceeded" in text:
        return OSError(errno.EDQUOT, text)
    # RocksDB also reports "Corruption" when it cannot open a table although the table is intact.
    if _MISSING.match(text) or (text.startswith("Corruption") and "IO error" not in text):
        return StoreDamaged(text)
    if "lock" in text.lower() and "LOCK" in text:
        return StoreInUse(text)
    return OSError(text)
