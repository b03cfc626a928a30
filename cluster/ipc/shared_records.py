"""Shared records, in which the watch process sends the gateway one response for many watchers."""

from __future__ import annotations

import struct

ACCEPTS_SHARED = b"\1"
"""Payload of the STREAM_OPEN of a client that accepts shared records. Any other payload is a WatchStreamOptions, which
this is not."""
SHARED_HEAD = struct.Struct("<I")
"""Number of watchers; then for each of them u64 stream, i64 watch_id; then a WatchResponse without watch_id."""
