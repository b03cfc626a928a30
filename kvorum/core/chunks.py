"""Joins large messages that a node has split (docs/internals/protocol.md, "Chunks" and "Parts").

A *batch* is one message with any number of replies. A large batch comes in consecutive *chunks*, so that heartbeats can
pass between them. A single large reply comes in *parts*, so that other replies can pass between them. Pure.
"""

from __future__ import annotations

from kvorum.wire import HEADER, Kind

_KIND_AT = 5
_CHUNK = int(Kind.CHUNK)
_PART = int(Kind.PART)
_LENGTH_BYTES = 4


class BrokenChunks(Exception):
    """Raised if a node sends malformed chunks or too large a batch. The text is the reason to end the connection."""


class Chunks:
    """Joins the chunks that arrive on one connection into batches of up to `bytes_max` bytes."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._pieces: list[memoryview] = []
        self._size = 0

    @property
    def is_incomplete(self) -> bool:
        return bool(self._pieces)

    def join(self, frame: bytes) -> bytes:
        """Return the whole batch for a received frame: the frame itself or, for a last chunk, the joined chunks.

        Returns b"" while more chunks follow. The client takes an empty batch as a sign that the node is alive.

        Raises:
          BrokenChunks: the frame is a malformed chunk, interrupts a batch, or makes it too large.
        """
        if len(frame) < HEADER.size or frame[_KIND_AT] != _CHUNK:
            if frame and self._pieces:
                raise BrokenChunks("sent a batch between the chunks of another")
            return frame
        length, method, _, more, id = HEADER.unpack_from(frame)  # the status is 1 if more chunks follow
        if length != len(frame) - HEADER.size or method or id or more > 1 or (more and not length):
            raise BrokenChunks("sent a malformed chunk")
        self._size += length
        if self._size > self._bytes_max:
            raise BrokenChunks(f"sent a response of more than {self._bytes_max} bytes")
        self._pieces.append(memoryview(frame)[HEADER.size :])
        if more:
            return b""
        pieces = self._pieces
        self._pieces = []
        self._size = 0
        return b"".join(pieces)


class Parts:
    """Joins the parts that arrive on one connection into replies of up to `bytes_max` bytes each."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._replies: dict[int, tuple[int, list[bytes | memoryview]]] = {}  # by ID: the missing bytes, and the pieces

    @property
    def is_incomplete(self) -> bool:
        return bool(self._replies)

    def join(self, batch: bytes) -> bytes:
        """Take a received batch, and return it unchanged unless it is a part.

        A part is stored. The result is then the whole reply if this was its last part, and otherwise b"".

        Raises:
          BrokenChunks: the part is malformed, or its reply is too large.
        """
        if len(batch) < HEADER.size or batch[_KIND_AT] != _PART:
            return batch
        # The status is 1 in a reply's first part, whose payload begins with the length of the whole reply.
        length, method, _, first, id = HEADER.unpack_from(batch)
        piece = memoryview(batch)[HEADER.size :]
        if length != len(piece) or first != (id not in self._replies) or (first and length < _LENGTH_BYTES):
            raise BrokenChunks("sent a malformed part")
        if first:
            size = int.from_bytes(piece[:_LENGTH_BYTES], "little")
            piece = piece[_LENGTH_BYTES:]
            if size > self._bytes_max:
                raise BrokenChunks(f"sent a response of more than {self._bytes_max} bytes")
            self._replies[id] = size, [HEADER.pack(size, method, Kind.REPLY, 0, id)]
        missing, pieces = self._replies.pop(id)
        if len(piece) > missing:
            raise BrokenChunks("sent a malformed part")
        pieces.append(piece)
        if len(piece) == missing:
            return b"".join(pieces)
        if length:  # an empty part ends the reply to a cancelled call, and its pieces are dropped
            self._replies[id] = missing - len(piece), pieces
        return b""
