"""Opens the object store at an archive's location."""

from __future__ import annotations

import re
from collections.abc import Callable

from kvorum._shared.backup.directory import DirectoryStore
from kvorum._shared.backup.objects import Store, StoreError

OUTAGE_SECONDS = 300.0

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://|s3:", re.IGNORECASE)


def open_store(
    location: str, *, create: bool = False, wait: bool = True, admit: Callable[[int], None] | None = None
) -> Store:
    """Open a directory or `s3://bucket/prefix`. With `create`, a missing directory is created; a bucket never is.

    With `wait`, each request to a bucket is retried during an outage for up to OUTAGE_SECONDS. In a directory, `admit`
    is called with a number of bytes before they are written, and can refuse them by raising OSError.
    """
    if is_bucket(location):
        from kvorum._shared.backup.s3 import S3Store
        from kvorum._shared.backup.s3_client import Patience

        return S3Store(location, Patience(outage_seconds=OUTAGE_SECONDS if wait else 0))
    if not location or _SCHEME.match(location):
        raise StoreError("an archive is a directory or s3://BUCKET/PREFIX; the server's URL goes into AWS_ENDPOINT_URL")
    return DirectoryStore(location, create=create, admit=admit)


def is_bucket(location: str) -> bool:
    return location[:5].lower() == "s3://"
