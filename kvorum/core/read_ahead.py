"""Requests the chunks of a snapshot before they are needed, so that a round trip moves more than one.

    requests() ──▶ in flight, oldest first ──▶ received() ──▶ sorted by position ──▶ kvorum.core.snapshot

A node announces how many requests it accepts at a time. If it does not, as over gRPC, nothing is requested ahead.

The *window* is the number of requests that may be in flight. If the link slows down, a whole window of chunks delays
every response behind it. So a client reads ahead only on a second connection to its node. If it gets none, as can
happen behind a balancer, it shares the first, one chunk at a time.

The node assigns chunks to requests as they arrive, and a request whose token has expired is sent again after later
ones. So `remaining_bytes` gives a chunk its position. The checksum has none, and is not requested ahead.

The timeout of a request begins when the client waits for it. Until then it is behind other chunks, on a link or at a
file that may be slow. Pure.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.window import HOLD_SECONDS, Window
from kvorum.core.api import Request
from kvorum.core.snapshot import SnapshotReader
from kvorum.errors import Code, Unavailable

WINDOW_MAX = 128
"""The most chunks that are requested ahead, whatever the node announces. It limits the client's memory to 32 MiB."""


class _Sent(NamedTuple):
    at: float
    window: int
    """The size of the window when the request was sent. 0 for a request that only keeps the snapshot open."""


class ReadAhead:
    """Keeps a window of requests for snapshot chunks in flight, and passes the responses to `reader` in order.

    While no request is in flight, the client calls `reader.next_request()` instead.
    """

    def __init__(self, reader: SnapshotReader, *, is_shared: bool = False) -> None:
        self._reader = reader
        self._is_shared = is_shared  # the connection also carries other calls
        self._window: Window | None = None
        self._in_flight: deque[_Sent] = deque()
        self._early: dict[int, pb.SnapshotResponse] = {}  # by the bytes that remain before them
        self._chunk_bytes = 0
        self._requested_at = 0.0

    @property
    def _left(self) -> int:
        return self._reader.total_bytes - self._reader.bytes

    def requests(self, now: float) -> Iterator[Request[pb.SnapshotResponse]]:
        """Yield the requests to send now, and record them as in flight.

        They fill the window. If nothing was requested for HOLD_SECONDS while chunks are in flight, one more request
        only tells the node to keep the snapshot open.
        """
        if self._window is None or not self._chunk_bytes:
            return
        # The numbers of chunks that have yet to arrive, and of requests for them that are in flight.
        missing = math.ceil(self._left / self._chunk_bytes) - len(self._early)
        requested = sum(1 for sent in self._in_flight if sent.window)
        for _ in range(min(self._window.size, missing) - requested):
            self._record(now, self._window.size)
            yield self._reader.next_request()
        if requested and now - self._requested_at >= HOLD_SECONDS and (hold := self._reader.hold_request()):
            self._record(now, 0)
            yield hold

    def _record(self, now: float, window: int) -> None:
        self._in_flight.append(_Sent(now, window))
        self._requested_at = now

    def received(self, response: pb.SnapshotResponse, since: float, now: float) -> Iterator[bytes]:
        """Process the response to the oldest request, and yield the chunks that are next in order. They can be empty.

        `since` is when the client began to wait for the response. The window's size adapts to the response time. Raises
        Unavailable if the chunks do not fit together, and what SnapshotReader.read() raises.
        """
        sent = self._in_flight.popleft() if self._in_flight else None
        if self._window is None and response.window > 1 and not self._is_shared:
            self._window = Window(min(response.window, WINDOW_MAX), now - since)
        self._chunk_bytes = self._chunk_bytes or len(response.blob)
        # A response that was not requested ahead, or that has no chunk, needs no sorting.
        if sent is None or self._window is None or not response.blob:
            yield self._reader.read(response, now - since)
            return
        self._window.adapt(sent.window, now - sent.at)
        position = response.remaining_bytes + len(response.blob)
        if position > self._left or position in self._early or len(self._early) >= WINDOW_MAX:
            raise Unavailable("kvorum: the snapshot arrived damaged: its pieces do not fit together", Code.DATA_LOSS)
        self._early[position] = response
        while self._left in self._early:
            yield self._reader.read(self._early.pop(self._left))
