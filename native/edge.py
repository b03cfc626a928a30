"""The edge of a gateway process: gRPC and HTTP/1.1 on one side, wire batches and events on the other
(native/src/edge/edge.h).

    edge = Edge([Method("/etcdserverpb.KV/Put", 3, PIPE), Method("/etcdserverpb.Watch/Watch", 7, STREAM), ...])
    edge.listen_on(listener.detach())
    while True:
        poller.poll()                       # edge.fileno() among ZeroMQ's sockets
        batch = edge.poll()
        if batch.calls:
            apply.send(batch.calls)         # a wire batch, unchanged
        for call, deadline, at, length, extra, kind, method, status in batch.events:
            payload = batch.data[at : at + length]
            ...
        edge.deliver(responses)             # a wire batch, unchanged

All work is per batch, except for the loop over events. A method's *shape* says how its calls arrive. Those of a PIPE
method come in `calls`, as does each message of a CALLS stream. Everything else is an event. So is a PIPE call that has
the metadata `token` or `hasleader`, or that arrived when `calls` was full. If a client's certificate names its user
(TLS_USER), all its calls are events until an IDENTIFY record has been delivered for the connection.

CANCELLED means that a call no longer needs a response: its client cancelled it, its deadline has passed or its
connection is closed. A response would be dropped. Handle a batch's `calls` before its events, which can cancel them.
fail() ends all calls when the process that should respond has exited. Not thread-safe.
"""

from __future__ import annotations

import errno
import os
import struct
from array import array
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

from native._edge import ffi, lib

UNARY = lib.EDGE_UNARY
PIPE = lib.EDGE_PIPE
STREAM = lib.EDGE_STREAM
GRANTED = lib.EDGE_GRANTED
CALLS = lib.EDGE_CALLS
SERVE = lib.EDGE_SERVE
HOLD = lib.EDGE_HOLD
REFUSE = lib.EDGE_REFUSE
SHUT = lib.EDGE_SHUT

OPENED = lib.EDGE_OPENED
CLOSED = lib.EDGE_CLOSED
CALL = lib.EDGE_CALL
BEGUN = lib.EDGE_BEGUN
MESSAGE = lib.EDGE_MESSAGE
HALF_CLOSED = lib.EDGE_HALF_CLOSED
CANCELLED = lib.EDGE_CANCELLED
UNKNOWN = lib.EDGE_UNKNOWN
BLOCKED = lib.EDGE_BLOCKED
WRITABLE = lib.EDGE_WRITABLE
BYTES = lib.EDGE_BYTES
REQUEST = lib.EDGE_REQUEST
TRACED = lib.EDGE_TRACED
UNREAD = lib.EDGE_UNREAD

HTTP1 = lib.EDGE_HTTP1
HTTP2 = lib.EDGE_HTTP2
HAS_LEADER = lib.EDGE_HAS_LEADER
TOKEN = lib.EDGE_TOKEN
AUTHORIZATION = lib.EDGE_AUTHORIZATION
BAD_VERSION = lib.EDGE_BAD_VERSION
PROXIED = lib.EDGE_PROXIED
PLAIN = lib.EDGE_PLAIN
TLS = lib.EDGE_TLS
TLS_USER = lib.EDGE_TLS_USER
BY_PEER = lib.EDGE_BY_PEER
BY_US = lib.EDGE_BY_US
BAD_PROTOCOL = lib.EDGE_BAD_PROTOCOL
TOO_MUCH = lib.EDGE_TOO_MUCH
TOO_LATE = lib.EDGE_TOO_LATE

REPLY = lib.EDGE_REPLY
SEND = lib.EDGE_SEND
END = lib.EDGE_END
HEADERS = lib.EDGE_HEADERS
DROP = lib.EDGE_DROP
PART = lib.EDGE_PART
GRANT = lib.EDGE_GRANT
WRITE = lib.EDGE_WRITE
CLOSE = lib.EDGE_CLOSE
PAUSE = lib.EDGE_PAUSE
RESUME = lib.EDGE_RESUME
IDLE = lib.EDGE_IDLE
RESPONSE = lib.EDGE_RESPONSE
RESPONSE_BEGUN = lib.EDGE_RESPONSE_BEGUN
IDENTIFY = lib.EDGE_IDENTIFY
WAITS = lib.EDGE_WAITS
PROVES = lib.EDGE_PROVES
MUTATES = lib.EDGE_MUTATES
RETRIED = lib.EDGE_RETRIED

USER_BYTES_MAX: int = lib.EDGE_USER_BYTES_MAX
BULK_BYTES: int = lib.EDGE_BULK_BYTES

# The sizes of the arrays that edge_version_stats fills.
_VERSION_TEXT_BYTES = 32
_METHODS_MAX = 256

_RECORD = struct.Struct("<IBBHQ")
_EVENT = struct.Struct("<QQIIIBBH")
SPAN = struct.Struct("<QQ56s")
"""The payload of a TRACED event: when the call began and ended, in nanoseconds since 1970, and its W3C traceparent."""
assert _EVENT.size == ffi.sizeof("struct edge_event")
assert SPAN.size == ffi.sizeof("struct edge_span")

Event = tuple[int, int, int, int, int, int, int, int]
"""An event as (call, deadline, at, length, extra, kind, method, status). edge.h defines the fields for each kind."""


class Method(NamedTuple):
    path: str
    number: int
    shape: int


@dataclass(frozen=True)
class Limits:
    """Resource limits, with etcd's values where etcd has one. The units are bytes, milliseconds and counts."""

    connections_max: int = 20_000
    streams_max: int = 10_000
    message_max: int = 1_572_864 + 524_288
    header_list_max: int = 64 << 10
    continuations_max: int = 16
    stream_window: int = 2 << 20
    stream_window_min: int = 512
    connection_window: int = 4 << 20
    passed_max: int = 16 << 20
    inbound_connection_max: int = 64 << 20
    inbound_max: int = 256 << 20
    outbound_high: int = 256 << 10
    outbound_connection_high: int = 4 << 20
    outbound_max: int = 32 << 20
    memory_max: int = 1 << 30
    reset_burst: int = 100_000
    reset_rate: int = 2_000
    noise_burst: int = 5_000
    noise_rate: int = 500
    ping_min_ms: int = 5_000
    ping_strikes_max: int = 2
    bdp_ping_ms: int = 100
    handshake_ms: int = 10_000
    keepalive_ms: int = 7_200_000
    keepalive_timeout_ms: int = 20_000
    assembly_ms: int = 60_000
    batch_bytes: int = 4 << 20
    batch_records: int = 8_192


class Batch(NamedTuple):
    """The result of one poll.

    calls: a wire batch of `call_count` records, never more than wire.BATCH_BYTES_MAX and wire.BATCH_RECORDS_MAX allow.
    events: in the order in which they arrived, over all connections.
    data: the bytes of the events: data[at : at + length] is the payload, and `extra` more bytes follow it (see edge.h).
    waiting: how many calls of this and earlier batches have no response yet; a stream counts as one.
    """

    calls: bytes
    call_count: int
    events: list[Event]
    data: bytes
    waiting: int = 0


class TlsError(Exception):
    """A certificate, key, CA or CRL is missing, unreadable or does not match the others. Nothing has changed."""

    def has_errno(self, code: int) -> bool:
        """Whether this error of the operating system is the cause. The C library reports it only in its text."""
        return os.strerror(code) in str(self)


def record(kind: int, call: int, payload: bytes = b"", *, status: int = 0, method: int = 0) -> bytes:
    """Encode one record for Edge.deliver: a response or a command for the call or connection with the id `call`.

    `kind` is REPLY, SEND, END or another value of `enum edge_answer` in edge.h.
    """
    return _RECORD.pack(len(payload), method, kind, status, call) + payload


def json_key_values(data: bytes, at: int, end: int, room: int) -> tuple[bytes, int]:
    """Convert the encoded KeyValues of one repeated protobuf field in data[at:end] to comma-separated JSON objects.

    Returns the text, and the offset of the first record that was not converted. The conversion stops at a record that
    the C code does not handle, or whose text might exceed `room` bytes in total. So the text can be empty.
    """
    if not 0 <= at <= end <= len(data):
        raise ValueError("edge: the records are not within the data")
    text = bytearray(room)
    place = ffi.new("size_t *", at)
    size = lib.edge_json_key_values(data, place, end, ffi.from_buffer(text), room)
    return bytes(memoryview(text)[:size]), place[0]


def _error(what: str) -> OSError:
    return OSError(ffi.errno, f"{what}: {os.strerror(ffi.errno)}")


def _tls_mode(tls: bool, also_plain: bool) -> int:
    return int(lib.EDGE_TLS_NEVER if not tls else lib.EDGE_TLS_OPTIONAL if also_plain else lib.EDGE_TLS_ALWAYS)


class Edge:
    """The gateway's server for gRPC and HTTP/1.1, in C. It owns the listeners and the connections.

    Raises OSError for an error of the kernel, ValueError if the methods or limits are invalid.
    """

    def __init__(self, methods: Iterable[Method], limits: Limits = Limits()) -> None:
        table = [(ffi.new("char[]", method.path.encode()), method.number, method.shape) for method in methods]
        self._edge = lib.edge_new(ffi.new("struct edge_config *", asdict(limits)), table, len(table))
        if not self._edge:
            if ffi.errno == errno.EINVAL:
                raise ValueError("edge: the methods or limits are invalid")
            raise _error("edge")
        self._batch = ffi.new("struct edge_batch *")

    @property
    def pointer(self) -> Any:
        """The `struct edge *`, for other C code."""
        return self._edge

    def listen_on(self, socket: int, *, tls: bool = False, also_plain: bool = False, http_only: bool = False) -> None:
        """Accept connections from a non-blocking socket that listens. The edge then owns it. Raises OSError.

        also_plain: with `tls`, clients without TLS are served too, as on a listener without it.
        http_only: gRPC calls are refused.
        """
        if lib.edge_listen_on(self._edge, socket, _tls_mode(tls, also_plain), http_only):
            raise _error("listening")

    def adopt(self, socket: int, *, tls: bool = False) -> None:
        """Take over a connected stream socket, on which the client must use TLS if `tls` is set. The edge then owns the
        socket. Raises OSError."""
        if lib.edge_adopt(self._edge, socket, tls):
            raise _error("edge")

    def tls(
        self,
        certificate: str,
        key: str,
        *,
        ca: str | None = None,
        crl: str | None = None,
        hosts: str | None = None,
        name: str | None = None,
        ciphers: str | None = None,
        version_min: int = 0,
        version_max: int = 0,
        names_users: bool = False,
    ) -> None:
        """Read PEM files for new connections; with `ca`, clients must present a certificate. Raises TlsError.

        From then on the edge reads them again when they change. If they are unusable, it keeps the old ones, counts the
        failure (`stats()`) and reports it in `tls_error`. With `names_users`, which needs `ca`, the common name of a
        client's certificate is its user. native/src/tls/tls_files.h describes the other arguments.
        """
        files = {"certificate": certificate, "key": key, "ca": ca, "crl": crl}
        texts = files | {"hosts": hosts, "name": name, "ciphers": ciphers}
        kept = {
            field: ffi.NULL if text is None else ffi.new("char[]", os.fsencode(text)) for field, text in texts.items()
        }
        numbers = {"version_min": version_min, "version_max": version_max, "names_users": names_users}
        if lib.edge_tls(self._edge, ffi.new("struct tls_config *", kept | numbers)):
            raise TlsError(self.tls_error)

    @property
    def tls_error(self) -> str:
        """Why the TLS files last failed to load; "" if there was no failure."""
        return ffi.string(lib.edge_tls_error(self._edge)).decode(errors="replace")  # type: ignore[no-any-return]

    @property
    def tls_refusal(self) -> str:
        """The address of the last client whose TLS handshake failed, and the reason."""
        return ffi.string(lib.edge_tls_refusal(self._edge)).decode(errors="replace")  # type: ignore[no-any-return]

    def fileno(self) -> int:
        """A file descriptor that is readable when poll() has something to do."""
        return int(lib.edge_fileno(self._edge))

    def poll(self, timeout: float = 0) -> Batch:
        """Wait up to `timeout` seconds for network activity, handle it, and return the new calls and events.

        A signal ends the wait. Raises OSError if the edge has become unusable.
        """
        batch = self._batch
        if lib.edge_poll(self._edge, int(timeout * 1000), batch):
            if ffi.errno == errno.EINTR:
                return Batch(b"", 0, [], b"")
            raise _error("edge")
        calls = ffi.buffer(batch.calls, batch.calls_size)[:] if batch.call_count else b""
        events: list[Any] = []
        data = b""
        if batch.event_count:
            events = list(_EVENT.iter_unpack(ffi.buffer(batch.events, batch.event_count * _EVENT.size)))
            if batch.bytes_size:
                data = ffi.buffer(batch.bytes, batch.bytes_size)[:]
        result = Batch(calls, batch.call_count, events, data, batch.waiting)
        lib.edge_clear(self._edge)
        return result

    def deliver(self, batch: bytes) -> int:
        """Execute the records of a wire batch, and write to the connections. Returns how many records matched a call.

        Raises ValueError if the batch is incomplete or has a record of an unknown kind. The records before it have been
        executed.
        """
        matched: int = lib.edge_deliver(self._edge, batch, len(batch))
        if matched < 0:
            raise ValueError("edge: not a batch of responses")
        return matched

    def fan_out(self, payload: bytes, calls: array[int], suffixes: bytes, ends: array[int], more: bool = False) -> int:
        """Send one message to each stream of `calls` (array "Q"): the payload, and then that stream's suffix.

        The suffix of stream i is suffixes[ends[i-1]:ends[i]], and has at most EDGE_SUFFIX_MAX bytes. `ends` is an array
        "I". With `more`, the message shares its write with that of the next call, which must follow at once.
        Returns how many streams were found.
        Raises ValueError if the ends decrease, are too far apart, or exceed the suffixes.
        """
        if len(calls) != len(ends):
            raise ValueError("edge: there must be as many ends as calls")
        ids = ffi.from_buffer("uint64_t[]", calls)
        places = ffi.from_buffer("uint32_t[]", ends)
        sizes = len(calls), suffixes, len(suffixes)
        found: int = lib.edge_fan_out(self._edge, payload, len(payload), ids, places, *sizes, more)
        if found < 0:
            raise ValueError("edge: the ends do not fit the suffixes") if ffi.errno == errno.EINVAL else _error("edge")
        return found

    def fail(self, status: int, text: str, methods: bytes) -> int:
        """End the pending calls of the methods whose numbers are in `methods` with this gRPC status and text.

        Returns the number of failed calls. The caller must end streams itself, except those of the shape CALLS, each of
        whose messages is a call.
        """
        return int(lib.edge_fail(self._edge, methods, len(methods), status, text.encode()))

    def drain(self, grace: float) -> int:
        """Stop listening, and close each connection with its last call or after `grace` seconds.

        Returns how many connections are left; keep polling until there are none. Calling it again only returns that
        number.
        """
        return int(lib.edge_drain(self._edge, int(grace * 1000)))

    def set_mode(self, mode: int) -> None:
        """Set how new connections are treated. Raises OSError if a closed port cannot be opened again.

        SERVE serves them. HOLD delays the HTTP/2 handshake, for which gRPC clients wait. REFUSE closes them, unless
        they promptly send a request that is not gRPC. SHUT also closes the TCP ports. edge_port_mode in edge.h has the
        details.
        """
        if lib.edge_set_mode(self._edge, mode):
            number = ffi.errno
            raise OSError(number, f"cannot listen on the client port again: {os.strerror(number)}")

    def trace(self, per_million: int) -> None:
        """Report a TRACED event for each call that its client samples, and for `per_million` of the others.

        -1 turns tracing off.
        """
        lib.edge_trace(self._edge, per_million)

    def stats(self) -> dict[str, int]:
        """The fields of struct edge_stats, by name."""
        stats = ffi.new("struct edge_stats *")
        lib.edge_stats(self._edge, stats)
        return {name: int(getattr(stats, name)) for name, _ in ffi.typeof("struct edge_stats").fields}

    def method_stats(self, method: int) -> list[int]:
        """The counters of one method, in the order of struct edge_method_stats. Raises KeyError."""
        stats = ffi.new("struct edge_method_stats *")
        if lib.edge_method_stats(self._edge, method, stats):
            raise KeyError(method)
        return list(memoryview(ffi.buffer(stats)).cast("Q"))

    def version_stats(self) -> list[tuple[str, list[int]]]:
        """For each value of the gRPC metadata client-api-version, the counts of started calls by method number.

        The first version is "unknown", for calls without that metadata. The second is "other", for versions that didn't
        fit into the table.
        """
        text = ffi.new("char[]", _VERSION_TEXT_BYTES)
        length = ffi.new("uint32_t *")
        started = ffi.new("uint64_t[]", _METHODS_MAX)
        versions: list[tuple[str, list[int]]] = []
        while not lib.edge_version_stats(self._edge, len(versions), text, length, started):
            versions.append((bytes(ffi.buffer(text, length[0])).decode(), ffi.unpack(started, _METHODS_MAX)))
        return versions

    def close(self) -> None:
        """Close everything at once. Call nothing else afterwards."""
        if self._edge:
            lib.edge_free(self._edge)
            self._edge = ffi.NULL
