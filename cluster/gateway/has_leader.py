"""Tracks whether this member has a leader, and which streams must be closed when there is no leader.

    metadata hasleader: true ──▶ a new call or stream: rejected while there is no leader
                             ──▶ an open stream: ended when the member is cut off (cluster/serving/availability.py)

Pure.
"""

from __future__ import annotations


class HasLeader:
    def __init__(self) -> None:
        self.known = True
        self._streams: dict[int, None] = {}

    def __len__(self) -> int:
        """The number of streams that need a leader."""
        return len(self._streams)

    def add(self, stream: int) -> None:
        """Register a stream that requires a leader."""
        self._streams[stream] = None

    def forget(self, stream: int) -> None:
        """Unregister a stream. Unknown streams are ignored."""
        self._streams.pop(stream, None)

    def pop_all(self) -> list[int]:
        """Unregister and return all streams."""
        ended = list(self._streams)
        self._streams = {}
        return ended
