"""Calls and watches that the gateway makes itself, for locks, snapshots, health checks and the like.

    call() ──▶ apply ──▶ response ──▶ `callback`            watch() ──▶ watch ──▶ each response ──▶ `callback`

They share frames with client calls and are marked by the INTERNAL bit in their ids. As in the edge's ids, the upper
half of an id is the connection of the client on whose behalf the call is made, or 0 if there is no client.

The *edge* is the gateway's C code that does all I/O with clients. A call names its auth token by a *slot*, a small
number that was assigned to the token earlier (tokens.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from google.protobuf.message import Message

from cluster.gateway.outgoing import Outgoing
from cluster.gateway.responses import INTERNAL
from cluster.gateway.tokens import Tokens
from cluster.ipc import owners
from cluster.ipc.origins import JSON_CALL
from cluster.ipc.token_limits import TOKEN_BYTES_MAX
from kvorum import errors, wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method

CONNECTION_LOST = errors.Ambiguous("etcdserver: request timed out, possibly due to connection lost", Code.UNAVAILABLE)
"""The error for all calls in flight in a process that has exited. etcd's clients understand this text to mean that a
write may have been applied."""

Callback = Callable[[int, bytes], None]
"""A function that is called with the status of a response, and its payload or error text."""


class _Parts:
    """The parts of a large response that have arrived so far.

    Apply splits such a response so that other responses can overtake it on the connection.
    """

    def __init__(self, size: int) -> None:
        self.parts: list[bytes] = []
        self.missing = size


class InternalCalls:
    """Makes the gateway's own calls and watches, and passes their responses to callbacks.

    Each runs with the permissions of the token that it is given.

    on_abandoned: called for each cancellation that is sent to apply.
    node: the token of this node's own processes, which has all permissions.
    """

    def __init__(self, outgoing: Outgoing, on_abandoned: Callable[[], object], node: bytes = b"") -> None:
        self._outgoing = outgoing
        self._on_abandoned = on_abandoned
        self.node = node
        self.tokens = {
            "apply": Tokens(lambda record: outgoing.to_apply.append(record)),
            "watch": Tokens(lambda record: outgoing.to_watch.append(record)),
        }
        self._last = 0
        self._calls: dict[int, Callback] = {}
        self._on_size: dict[int, Callable[[int], None]] = {}
        self._parts: dict[int, _Parts] = {}
        self._watches: dict[int, Callback] = {}

    def new_id(self, client: int = 0) -> int:
        """Allocate an id with the INTERNAL bit, for a call that this process makes.

        `client` is the id of the client's call on whose behalf it is made, or 0. The new id keeps its connection, and
        its mark as a JSON call.
        """
        self._last = (self._last + 1) % (1 << 30)
        return client >> 32 << 32 | (client & JSON_CALL if client & INTERNAL else INTERNAL) | self._last

    def call(self, method: int, request: Message | bytes, callback: Callback, token: bytes, client: int = 0) -> int:
        """Call apply, and pass the response to `callback`. For `client`, see `new_id`. Returns the id for `cancel`."""
        id = self.new_id(client)
        self._calls[id] = callback
        payload = request if isinstance(request, bytes) else request.SerializeToString()
        slot = self.tokens["apply"].slot(token)
        self._outgoing.to_apply.append(wire.encode(method, Kind.CALL, slot, id, payload))
        return id

    def find_owner(self, token: bytes, callback: Callable[[bytes], None], client: int) -> None:
        """Ask apply which user `token` belongs to, at the start of a long operation.

        If it is a user's, `callback` gets a token for the rest of the operation, which does not expire
        (cluster/ipc/owners.py).
        """

        def on_response(status: int, owner: bytes) -> None:
            lasting = self.node + owners.SEPARATOR + owner
            if owner and not status and len(lasting) <= TOKEN_BYTES_MAX:
                callback(lasting)

        self.call(owners.FIND_OWNER, b"", on_response, token, client)

    def report_size(self, id: int, callback: Callable[[int], None]) -> None:
        """If the response to call `id` comes in parts, call `callback` with its total size at the first part."""
        self._on_size[id] = callback

    def cancel(self, method: int, id: int) -> None:
        """Abandon a client's call or an internal one. Its `callback` is not called.

        If the call is a read, apply drops it without a response.
        """
        self._forget(id)
        if method in wire.DEFINITIONS and wire.DEFINITIONS[method].cancellable:
            self._on_abandoned()
            self._outgoing.to_apply.append(wire.encode(method, Kind.STREAM_CLOSE, 0, id, b""))

    def watch(self, request: Message, callback: Callback, token: bytes, client: int = 0) -> int:
        """Open a watch stream with one request. `callback` gets each response, and an error if the stream ends.

        Returns the id for `unwatch` and `pause_watch`.
        """
        id = self.new_id(client)
        self._watches[id] = callback
        slot = self.tokens["watch"].slot(token)
        self._outgoing.to_watch += [
            wire.encode(Method.WATCH, Kind.STREAM_OPEN, slot, id, b""),
            wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, request.SerializeToString()),
        ]
        return id

    def unwatch(self, id: int) -> None:
        """Close the stream. Its `callback` is not called again."""
        if self._watches.pop(id, None) is not None:
            self._outgoing.to_watch.append(wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 0, id, b""))

    def pause_watch(self, id: int, paused: bool) -> None:
        """Pause or resume the stream in the watch process."""
        kind = Kind.STREAM_PAUSE if paused else Kind.STREAM_RESUME
        self._outgoing.to_watch.append(wire.encode(Method.WATCH, kind, 0, id, b""))

    # ---- responses

    def on_responses(self, frame: bytes) -> None:
        """Run the callbacks for any responses to internal calls in this frame from apply."""
        if not self._calls:
            return
        for record in internal_records(frame):
            if record.kind != Kind.PART:
                self._complete(record.id, record.status, record.payload)
            elif record.id in self._calls:
                self._on_part(record)

    def _on_part(self, record: wire.Record) -> None:
        """Collect one part of a large response, and complete the call after the last part.

        The first part has a nonzero status, and begins with the total size in four bytes (EDGE_PART in
        native/src/edge/edge.h).
        """
        id = record.id
        part = record.payload
        if record.status:
            self._parts[id] = _Parts(int.from_bytes(part[:4], "little"))
            part = part[4:]
            if id in self._on_size:
                self._on_size.pop(id)(self._parts[id].missing)
        response = self._parts.get(id)
        if response is not None:
            response.parts.append(part)
            response.missing -= len(part)
            if not response.missing:
                self._complete(id, 0, b"".join(response.parts))

    def _complete(self, id: int, status: int, payload: bytes) -> None:
        callback = self._forget(id)
        if callback is not None:
            callback(status, payload)

    def _forget(self, id: int) -> Callback | None:
        self._on_size.pop(id, None)
        self._parts.pop(id, None)
        return self._calls.pop(id, None)

    def on_event(self, record: wire.Record) -> bool:
        """Handle a record from watch. Returns whether it belongs to an internal watch."""
        if record.id not in self._watches:
            return False
        ended = record.kind == Kind.STREAM_CLOSE
        callback = self._watches.pop(record.id) if ended else self._watches[record.id]
        # The end of a stream is always reported as an error, even if its record has no status.
        callback(record.status or (CONNECTION_LOST.code if ended else 0), record.payload)
        return True

    def on_lost(self, process: str) -> None:
        """Fail the gateway's own calls to apply, or its own watches, because that `process` has exited or hangs.

        The token slots for that process are cleared too.
        """
        self.tokens[process].forget()
        if process == "watch":
            failed = self._watches
            self._watches = {}
        else:
            failed = self._calls
            self._calls = {}
            self._on_size = {}
            self._parts = {}
        for callback in failed.values():
            callback(CONNECTION_LOST.code, CONNECTION_LOST.text.encode())


def internal_records(frame: bytes) -> Iterator[wire.Record]:
    """Yield the records of internal calls, without copying the others."""
    for method, kind, status, id, start, end in record_headers(frame):
        if id & INTERNAL:
            yield wire.Record(method, kind, status, id, frame[start:end])


def record_headers(frame: bytes) -> Iterator[tuple[int, int, int, int, int, int]]:
    """Yield each record's method, kind, status, id, and payload start and end. Frames from this node's processes have
    no size limit: a response that exceeds the batch size is sent in a frame of its own."""
    at = 0
    size = len(frame)
    while at < size:
        length, method, kind, status, id = wire.HEADER.unpack_from(frame, at)
        at += wire.HEADER.size + length
        yield method, kind, status, id, at - length, at
