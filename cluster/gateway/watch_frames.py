"""Routes the frames of the watch process. A frame holds the records of any number of streams, in order.

    messages and closes of gRPC streams ──▶ the edge, in runs      a shared record ──▶ each of its streams
    bookmarks, and records of JSON and internal watches ──▶ the dispatcher

Frames that have only messages of gRPC streams usually do not come here: C code forwards them directly.

Consecutive shared records for the same watchers share one write to each client, up to JOINED_BYTES. Unless they are
marked SEPARATE, they also become one response under the last one's header, which saves the client a message.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).

A *shared record* is one response for several watchers. A *bookmark* is a progress notification that the gateway keeps,
to send if it must end the stream itself. The INTERNAL bit in an id marks a stream that was opened in this process, such
as a JSON client's, and that the edge therefore does not know.
"""

from __future__ import annotations

import struct
from array import array
from typing import Protocol

from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.internal_calls import record_headers
from cluster.gateway.responses import INTERNAL, Responses
from cluster.ipc.shared_records import BOOKMARK, SEPARATE, SHARED_HEAD
from kvorum import wire
from kvorum.wire import Kind
from storage import tags
from storage.protobuf import int_field

JOINED_BYTES = 64 << 10


class Front(Protocol):
    """The part of native.edge.Edge that is used here."""

    def deliver(self, batch: bytes) -> int: ...
    def fan_out(self, payload: bytes, calls: array[int], suffixes: bytes, ends: array[int], more: bool) -> int: ...


class _Shared:
    """Collects consecutive shared records with the same watchers, and sends their responses to each of them.

    A *shared record* holds one WatchResponse without watch_id, and the list of the watchers that get it.
    """

    def __init__(self, front: Front, responses: Responses) -> None:
        self._front = front
        self._responses = responses
        self._watchers = b""
        self._messages: list[list[bytes]] = []  # each has a header, and then events
        self._is_separate = False
        self._size = 0

    def add(self, frame: bytes, start: int, end: int, is_separate: bool) -> None:
        """Add the shared record frame[start:end], after sending earlier ones that it cannot be sent with."""
        (count,) = SHARED_HEAD.unpack_from(frame, start)
        at = start + SHARED_HEAD.size
        # The record lists its watchers (stream id and watch id, 8 bytes each), then has the header field (tag, length,
        # body), then the events.
        header = at + 16 * count
        events = header + 2 + frame[header + 1]  # a header has fewer than 128 bytes
        watchers = frame[at:header]
        if watchers != self._watchers or self._size + end - events > JOINED_BYTES:
            self.send()
        if is_separate or self._is_separate or not self._messages:
            self._messages.append([b""])
        message = self._messages[-1]
        message[0] = frame[header:events]
        message.append(frame[events:end])
        self._watchers = watchers
        self._is_separate = is_separate
        self._size += end - events

    def send(self) -> None:
        """Send the responses, appending each stream's watch_id. Protobuf allows fields in any order."""
        if not self._messages:
            return
        suffixes = bytearray()
        ends = array("I")
        calls = array("Q")
        payloads = [b"".join(message) for message in self._messages]
        for id, watch_id in struct.iter_unpack("<Qq", self._watchers):
            suffix = int_field(tags.WATCH_RESPONSE_WATCH_ID, watch_id)
            if id & INTERNAL:
                for payload in payloads:
                    self._responses.send(id, payload + suffix)
            else:
                calls.append(id)
                suffixes += suffix
                ends.append(len(suffixes))
        if calls:
            all_suffixes = bytes(suffixes)
            for number, payload in enumerate(payloads, 1):
                self._front.fan_out(payload, calls, all_suffixes, ends, number < len(payloads))
        self._messages = []
        self._size = 0


def route_watch_frame(frame: bytes, front: Front, dispatcher: Dispatcher) -> None:
    """Deliver each record in a frame of the watch process to the edge or to the dispatcher.

    An empty frame is a liveness probe.
    """
    run = 0  # the offset of the first record that is not yet delivered to the edge
    closed: list[int] = []
    shared = _Shared(front, dispatcher.responses)
    for method, kind, status, id, start, end in record_headers(frame):
        if kind != Kind.STREAM_SHARE:
            shared.send()
        # The edge cannot handle this record. Give it the records before this one first, to keep the order.
        if kind == Kind.STREAM_SHARE or kind == BOOKMARK or id & INTERNAL:
            if run < start - wire.HEADER.size:
                front.deliver(frame[run : start - wire.HEADER.size])
            run = end
            if kind == Kind.STREAM_SHARE:
                shared.add(frame, start, end, status == SEPARATE)
            elif kind == BOOKMARK:
                dispatcher.watches.on_bookmark(id, frame[start:end])
            else:
                dispatcher.on_internal_event(wire.Record(method, kind, status, id, frame[start:end]))
        elif kind == Kind.STREAM_CLOSE:
            closed.append(id)
    shared.send()
    if run < len(frame):
        front.deliver(frame[run:])
    for id in closed:
        dispatcher.on_watch_closed(id)
