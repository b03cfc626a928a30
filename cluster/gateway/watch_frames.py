"""Routes the frames of the watch process. A frame holds the records of any number of streams, in order.

    messages and closes of gRPC streams ──▶ the edge, in runs      a shared record ──▶ the edge, for each of its streams
    records of JSON and internal watches ──▶ the dispatcher

Frames that have only messages of gRPC streams usually do not come here: the relay forwards them in C.
"""

from __future__ import annotations

import struct
from array import array
from typing import Protocol

from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.internal_calls import record_headers
from cluster.gateway.responses import INTERNAL
from cluster.watch.streams import SHARED_HEAD
from kvorum import wire
from kvorum.wire import Kind
from storage import tags
from storage.protobuf import int_field


class Front(Protocol):
    """The part of native.edge.Edge that is used here."""

    def deliver(self, batch: bytes) -> int: ...
    def fan_out(self, payload: bytes, calls: array[int], suffixes: bytes, ends: array[int]) -> int: ...


def route_watch_frame(frame: bytes, front: Front, dispatcher: Dispatcher) -> None:
    """An empty frame is a liveness probe."""
    run = 0  # where the records begin that the edge has not been given
    closed: list[int] = []
    for method, kind, status, id, start, end in record_headers(frame):
        if kind == Kind.STREAM_SHARE or id & INTERNAL:
            if run < start - wire.HEADER.size:
                front.deliver(frame[run : start - wire.HEADER.size])
            run = end
            if kind == Kind.STREAM_SHARE:
                _fan_out(frame, start, end, front)
            else:
                dispatcher.on_internal_event(wire.Record(method, kind, status, id, frame[start:end]))
        elif kind == Kind.STREAM_CLOSE:
            closed.append(id)
    if run < len(frame):
        front.deliver(frame[run:])
    for id in closed:
        dispatcher.on_watch_closed(id)


def _fan_out(frame: bytes, start: int, end: int, front: Front) -> None:
    """Send one response to many streams, appending each one's watch_id. Protobuf allows fields in any order."""
    (count,) = SHARED_HEAD.unpack_from(frame, start)
    at = start + SHARED_HEAD.size
    response = at + 16 * count
    suffixes, ends, calls = bytearray(), array("I"), array("Q")
    for id, watch_id in struct.iter_unpack("<Qq", frame[at:response]):
        calls.append(id)
        suffixes += int_field(tags.WATCH_RESPONSE_WATCH_ID, watch_id)
        ends.append(len(suffixes))
    front.fan_out(frame[response:end], calls, bytes(suffixes), ends)
