"""The records that the watch process sends only to a gateway: one response for many watchers, and bookmarks.

A *shared record* carries a single WatchResponse with a list of the watchers that get it. A *bookmark* is a progress
notification that the gateway keeps for a watcher. It sends the bookmark only if it must end the stream without the
watch process, so that the client does not resume at a compacted revision (cluster/watch/dismissal.py).

A gateway's STREAM_CLOSE can have a status and an error text. The watch process then ends the stream with that error.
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
SEPARATE: Final = 1
"""The status of a shared record whose response the gateway must not merge with another."""
BOOKMARK: Final = 64
"""The record kind of a bookmark, which the gateway stores instead of passing it on to the stream's client. The value
differs from all kinds in wire.Kind, and from those of the gateway's native front end (the edge)."""
BOOKMARK_HEAD = struct.Struct("<q")
"""The head of a bookmark record: the watch_id. The WatchResponse that is the watcher's bookmark follows, or nothing to
withdraw it."""
