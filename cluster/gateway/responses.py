"""Routes responses to clients: gRPC responses go to the edge, and JSON responses to a handler.

reply, send, end ──▶ a gRPC call ──▶ a record, delivered to the edge at the end of the turn
                 └─▶ a JSON call ──▶ its handler (cluster/gateway/http/json_gateway.py)

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from google.protobuf.message import Message

from cluster.gateway.has_leader import HasLeader
from cluster.gateway.json_calls import JsonCalls
from kvorum.errors import Code
from native import edge

INTERNAL: Final = 1 << 31
"""The bit in the lower half of a call id that marks calls made in this process. No HTTP/2 stream id has it set."""

Handler = Callable[[int, int, bytes], None]
"""A function that gets each response to a JSON call.

Its arguments are the kind (edge.REPLY, SEND or END), the status, and the message or error text. A large response is
first announced with the kind edge.PART, and its size in place of the status.
"""


class Responses:
    def __init__(self, leader: HasLeader, json_calls: JsonCalls) -> None:
        self._leader = leader
        self._json_calls = json_calls
        self._handlers: dict[int, Handler] = {}
        self._records: list[bytes] = []

    def reply(self, id: int, response: Message | bytes) -> None:
        """Send the response to a unary call."""
        self._leader.forget(id)
        self.route(edge.REPLY, id, response)

    def send(self, id: int, payload: bytes) -> None:
        """Send one message of a response stream."""
        self.route(edge.SEND, id, payload)

    def end(self, id: int, status: int = 0, text: str = "") -> None:
        """End a stream, or end a call without a response message."""
        self._leader.forget(id)
        self.route(edge.END, id, text.encode(), status)

    def mark_waiting(self, id: int) -> None:
        """Stop timing the call in the metrics, because it now waits for other clients. No response is sent."""
        if id & INTERNAL:
            self._json_calls.mark_waiting(id)
        else:
            self.to_edge(edge.WAITS, id)

    def route(self, kind: int, id: int, body: Message | bytes, status: int = 0) -> None:
        payload = body if isinstance(body, bytes) else body.SerializeToString()
        if not id & INTERNAL:
            self.to_edge(kind, id, payload, status)
            return
        self._json_calls.respond(id, kind, payload, status)
        handler = self._handlers.get(id) if kind == edge.SEND else self._handlers.pop(id, None)
        if handler is not None:
            handler(kind, status, payload)

    def to_edge(self, kind: int, id: int, payload: bytes = b"", status: int = 0) -> None:
        self._records.append(edge.record(kind, id, payload, status=status))

    def drain(self) -> bytes:
        """Remove and return the records that are queued for the edge."""
        records = self._records
        self._records = []
        return b"".join(records)

    # ---- JSON calls

    def add_handler(self, id: int, handler: Handler) -> None:
        """Pass the responses of call `id` to `handler`, until the call ends or the handler is removed."""
        self._handlers[id] = handler

    def announce(self, id: int, size: int) -> None:
        self._handlers[id](edge.PART, size, b"")

    def remove_handler(self, id: int) -> bool:
        """Remove the handler of a JSON call, and count the call as cancelled. Returns whether it was still pending."""
        self._json_calls.end(id, Code.CANCELLED)
        return self._handlers.pop(id, None) is not None
