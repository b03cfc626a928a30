"""The records that the watch process sends only to a gateway: one response for many watchers, and bookmarks.

A gateway's STREAM_CLOSE can have a status and an error text. The watch process then ends the stream with that error
(cluster/watch/dismissal.py).
"""

from __future__ import annotations

import struct
from typing import Final

ACCEPTS_SHARED = b"\1"
"""The payload of the STREAM_OPEN of a client that accepts shared records. Any other payload is a WatchStreamOptions;
this byte is not a valid one."""
SHARED_HEAD = struct.Struct("<I")
"""The head of a shared record: the number of watchers. A u64 stream and an i64 watch_id follow for each of them, and
then a WatchResponse without watch_id."""
BOOKMARK: Final = 64
"""The kind of a bookmark record, which the gateway does not pass on to the stream's client. The value differs from all
kinds in wire.Kind and those of the edge."""
BOOKMARK_HEAD = struct.Struct("<q")
"""The head of a bookmark record: the watch_id. The WatchResponse that is the watcher's bookmark follows, or nothing to
withdraw it."""
