"""Joins the chunk records in which a node sends a large batch (docs/protocol.md, "Chunks"). Pure."""

from __future__ import annotations

from kvorum.wire import HEADER, Kind

_KIND_AT = 5
_CHUNK = int(Kind.CHUNK)


class BrokenChunks(Exception):
    """The node has violated the protocol, or its batch is too large. The text is the reason to end the connection."""


class Chunks:
    """The unfinished batch of one connection. A batch may have up to `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._pieces: list[memoryview] = []
        self._size = 0

    def join(self, frame: bytes) -> bytes:
        """The batch that this frame is or completes. While more chunks follow it is empty, which channels take as a
        sign of life.

        Raises:
          BrokenChunks: the frame is a malformed chunk, interrupts a batch, or makes it too large.
        """
        if len(frame) < HEADER.size or frame[_KIND_AT] != _CHUNK:
            if frame and self._pieces:
                raise BrokenChunks("sent a batch between the chunks of another")
            return frame
        length, method, _, more, id = HEADER.unpack_from(frame)
        if length != len(frame) - HEADER.size or method or id or more > 1 or (more and not length):
            raise BrokenChunks("sent a malformed chunk")
        self._size += length
        if self._size > self._bytes_max:
            raise BrokenChunks(f"sent a response of more than {self._bytes_max} bytes")
        self._pieces.append(memoryview(frame)[HEADER.size :])
        if more:
            return b""
        pieces, self._pieces, self._size = self._pieces, [], 0
        return b"".join(pieces)
