"""The records that the watch process sends only to a gateway: one response for many watchers, and bookmarks.

A gateway's STREAM_CLOSE can have a status and an error text. The watch process then ends the stream with that error
(cluster/watch/dismissal.py).
"""

from __future__ import annotations

import struct
from typing import Final

ACCEPTS_SHARED = b"\1"
"""Payload of the STREAM_OPEN of a client that accepts shared records. Any other payload is a WatchStreamOptions, which
this is not."""
SHARED_HEAD = struct.Struct("<I")
"""Number of watchers; then for each of them u64 stream, i64 watch_id; then a WatchResponse without watch_id."""
BOOKMARK: Final = 64
"""The kind of a record that is not passed on to the stream's client. It is none of wire.Kind, or of the edge's."""
BOOKMARK_HEAD = struct.Struct("<q")
"""The watch_id; then the WatchResponse that is the watcher's bookmark, or nothing to withdraw it."""
