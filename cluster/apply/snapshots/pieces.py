"""Requests the pieces of a snapshot, with as many requests in flight as the link needs to stay busy
(kvorum/_shared/window.py).

The *source* is the member that sends the snapshot. The *window* is the number of requests that may be in flight. A
request with `hold` asks for no piece, and only keeps the snapshot open at the source.

The source assigns pieces to requests in the order of their arrival, which a connection preserves. Nothing is resent: a
lost message ends the transfer, and the next one keeps the complete files. Pure.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from cluster.apply.snapshots.sender import BUSY, PIECE_BYTES, WINDOW_MAX
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum._shared.window import HOLD_SECONDS, Window
from storage.sizes.memory import SIZES

FIRST_CALL_BYTES_MAX = 4096
"""The size limit for the first call on a connection.

A source of release 89e0005 drops a larger call unless an earlier one has authenticated the connection.
"""
_NO_SNAPSHOT = (1 << 64) - 1
"""An id that no snapshot has."""


class SourceFailed(Exception):
    """Raised when the source cannot send the snapshot, or no longer responds."""


class Link(Protocol):
    """A connection to the source. Both methods raise SourceFailed if they are not done by the deadline."""

    def send(self, call: int, request: pb.SnapshotRequest, deadline: float) -> None: ...
    def receive(self, deadline: float) -> list[wire.Record]: ...


class _Request(NamedTuple):
    call: int
    sent_at: float
    window: int


class Pieces:
    """Requests the pieces of one snapshot. The constructor sends `request`, which makes the source begin it.

    The constructor and `next` raise SourceFailed if the source fails, or if a response takes `silence_seconds`.
    """

    def __init__(
        self, link: Link, clock: Callable[[], float], silence_seconds: float, request: pb.SnapshotRequest
    ) -> None:
        self._link = link
        self._clock = clock
        self._silence_seconds = silence_seconds
        self._call = 0
        self._sent_at = 0.0
        self._left = 1  # pieces that are known to follow
        self._in_flight: deque[_Request] = deque()
        self._responses: dict[int, wire.Record] = {}  # to the requests in flight
        if wire.HEADER.size + request.ByteSize() > FIRST_CALL_BYTES_MAX:
            # Authenticate the connection with a small call first.
            self._exchange(pb.SnapshotRequest(snapshot=_NO_SNAPSHOT, hold=True))  # any response, also an error, will do
        self._id = _parsed(self._exchange(request)).snapshot
        # Time a request that needs no work at the source, as the window's first measure of the round trip.
        began = clock()
        _parsed(self._exchange(pb.SnapshotRequest(snapshot=self._id, hold=True)))
        self._window = Window(min(WINDOW_MAX, SIZES.transfer_window // PIECE_BYTES), clock() - began)

    def next(self) -> bytes:
        """Send as many requests as may be in flight, and wait for the next piece.

        Returns b"" if the source has no piece yet. Raises SourceFailed.
        """
        while len(self._in_flight) < min(self._window.size, self._left):
            self._send(pb.SnapshotRequest(snapshot=self._id), self._window.size)
        if self._clock() - self._sent_at >= HOLD_SECONDS:  # tell the source that this receiver is still there
            # Its response is ignored: the source forgets the snapshot when it sends the last piece.
            self._transmit(pb.SnapshotRequest(snapshot=self._id, hold=True))
        request, record = self._receive()
        if record.status == BUSY.code:  # the source lets only so many requests wait for their pieces
            return b""
        response = _parsed(record)
        if blob := response.blob:
            self._left = math.ceil(response.remaining_bytes / len(blob)) + 1  # the checksum is a piece of its own
            self._window.adapt(request.window, self._clock() - request.sent_at)
        return blob

    def _exchange(self, request: pb.SnapshotRequest) -> wire.Record:
        self._send(request, 1)
        return self._receive()[1]

    def _send(self, request: pb.SnapshotRequest, window: int) -> None:
        self._transmit(request)
        self._in_flight.append(_Request(self._call, self._sent_at, window))

    def _transmit(self, request: pb.SnapshotRequest) -> None:
        self._call += 1
        self._link.send(self._call, request, self._clock() + self._silence_seconds)
        self._sent_at = self._clock()

    def _receive(self) -> tuple[_Request, wire.Record]:
        """Wait for the response to the oldest request, and return both.

        Later responses, such as BUSY, can overtake it.
        """
        request = self._in_flight.popleft()
        deadline = self._clock() + self._silence_seconds
        while request.call not in self._responses:
            for record in self._link.receive(deadline):
                if record.id == request.call or any(record.id == later.call for later in self._in_flight):
                    self._responses[record.id] = record
        return request, self._responses.pop(request.call)


def _parsed(record: wire.Record) -> pb.SnapshotResponse:
    if record.status:
        raise SourceFailed(record.payload.decode(errors="replace"))
    return pb.SnapshotResponse.FromString(record.payload)
