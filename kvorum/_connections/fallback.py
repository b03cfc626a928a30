"""Chooses between the native protocol and gRPC for an endpoint that may offer either (NativeFirst).

A node has a *native port* for kvorum's own protocol over ZeroMQ, and a *client port* for etcd's clients. A *lookup*
asks a client port over HTTP to name the native port (kvorum._connections.lookup).

kvorum.core.protocols has decided what may be tried. The native protocol is first, as for any endpoint. The same
connection turns to gRPC if

- the endpoint is a server that names no native port, such as etcd, a gRPC proxy or a port with TLS,
- it is a client port, and the native port that it names must not be used, or
- the native port that it names is closed, silent, refuses this client, or belongs to another node.

An endpoint is *undecided* until one of the protocols has worked. One that is down, or is itself a native port, does not
turn to gRPC. No request is sent before the choice.

`connection.found` is the address that is dialed in place of the endpoint, if any: the native port that a lookup has
named, or the endpoint's gRPC URL.

A client URL that is meant for one member is dialed again until its balancer leads there.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from google.protobuf.message import DecodeError

from kvorum._connections.lookup import CallTransport, NoHttp, NoNativePort, ProxyOutage, look_up_any
from kvorum._connections.resolver import Lookup, NotFound, Resolver
from kvorum._connections.transport import AnySocket
from kvorum.core.channel import Channel
from kvorum.core.client_urls import ClientUrl, NativeFirst, with_argument_names
from kvorum.core.connection import NOT_KVORUM, Connection, Phase
from kvorum.core.hello import read_hello
from kvorum.core.login import NEVER
from kvorum.errors import Code, KvorumError
from kvorum.keys import Curve, Keyring
from kvorum.wire import HEADER, Kind, Method, encode

SILENCE_SECONDS = 0.3
"""How long a port may take for ZeroMQ's handshake before the endpoint is suspected to be for gRPC only."""
LIBRARY_SILENCE_SECONDS = 1.0
"""How long an application's client waits for the handshake of a native port that a lookup has named, before it uses
gRPC. kvorum's commands wait only SILENCE_SECONDS. An application waits longer, because only the native port has
exactly-once writes."""
SILENCE_LOOKUPS = 3
"""How much longer a native port that a lookup has named may take for its handshake, as a multiple of the lookup's
duration. This allows for slow links."""
BALANCER_DIALS_MAX = 32
"""The most dials of a load balancer to reach one member. If the balancer chooses among five members at random, all of
these dials miss once in 1,000 times."""


@dataclass
class _Attempt:
    """The dial of an endpoint whose protocol is not chosen yet."""

    connection: Connection
    endpoint: NativeFirst
    began_at: float
    silent_at: float
    may_turn: bool
    """Whether the dial may switch to gRPC if it fails. It is set once the endpoint's gRPC URL is known to lead to a
    port other than the native one that is being dialed."""
    has_native_port: bool = False
    """Whether a lookup has named a native port."""
    silence_seconds: float = 0.0
    """The time that the named native port has for its handshake."""
    is_outage: bool = False
    """Whether a lookup has failed because the server behind a proxy is down."""
    probe: Lookup[object] | None = None


class FallbackTransport(CallTransport):
    """The transport for calls, which switches a dial to gRPC if the endpoint leads to no usable native port."""

    def __init__(
        self, channel: Channel, watch: Callable[[int], None], unwatch: Callable[[int], None], keys: Keyring
    ) -> None:
        super().__init__(channel, watch, unwatch, keys)
        self._attempt: _Attempt | None = None  # a channel dials one connection at a time
        self._misses = 0  # consecutive dials through a balancer that have led to another member
        self._refused: set[str] = set()  # undecided endpoints whose URL has refused this client
        self._left_native: Connection | None = None  # the last connection that has left a named native port for gRPC
        self._turned_in_outage: Connection | None = None  # the last one that has switched to gRPC after a ProxyOutage

    def pump(self, now: float) -> None:
        super().pump(now)
        if self._attempt is not None and self._is_silent(self._attempt, now):
            native = self._attempt.connection.found
            self._turn(self._attempt, now, f"{native} does not respond" if native else "")
            super().pump(now)

    def wait(self, now: float) -> float:
        wait = super().wait(now)
        return wait if self._attempt is None else min(wait, max(0.0, self._attempt.silent_at - now))

    def close(self) -> None:
        self._end_attempt()
        super().close()

    def _is_silent(self, attempt: _Attempt, now: float) -> bool:
        """Whether the dial should switch to gRPC because ZeroMQ's handshake gets no response.

        An etcd does not respond to ZeroMQ's greeting, but a native port may also just be slow. To tell them apart, this
        starts a lookup in a thread (`attempt.probe`) once `attempt.silent_at` has passed, and a later call evaluates
        its result. A native port that a lookup has already named needs no such test.
        """
        is_dialing = attempt.connection.phase is Phase.DIALING
        if now >= attempt.silent_at:
            attempt.silent_at = NEVER
            if attempt.connection.found:
                return is_dialing and attempt.may_turn
            if is_dialing and attempt.connection in self._sockets:
                attempt.probe = Lookup(partial(look_up_any, Resolver(spread=False)), attempt.endpoint)
                self._watch(attempt.probe.done.fileno())
        if attempt.probe is None or (result := attempt.probe.result) is None:
            return False
        self._end_probe(attempt)
        if isinstance(result, NotFound):
            attempt.is_outage = isinstance(result, ProxyOutage)
            return is_dialing and isinstance(result, NoNativePort)
        # The endpoint is a client port that names a native port. gRPC is needed only if that port must not be used.
        return is_dialing and not attempt.endpoint.may_look_up

    def _open(self, connection: Connection, address: str, now: float) -> None:
        """Dial `address`, which is the connection's endpoint or the native port that a lookup has named.

        - A NativeFirst endpoint at which gRPC has worked is dialed by gRPC. An undecided one begins an _Attempt.
        - A named native port is not dialed if the endpoint forbids that, because the user's TLS would go unused.
        - Otherwise a named native port gets a time limit for its handshake, after which the dial switches to gRPC.
        """
        if isinstance(address, NativeFirst):
            self._end_attempt()
            if address.is_native is False:
                address = connection.found = address.url
            elif address.is_native is None:
                # The gRPC URL can have another port, as for the default endpoint with TLS settings.
                has_other_port = address.partition("://")[2] != address.url.partition("://")[2]
                # Test a silent port after half of the dial's time at the latest, so that time is left for gRPC.
                silent_at = min(now + SILENCE_SECONDS, (now + connection.give_up_at) / 2)
                self._attempt = _Attempt(connection, address, now, silent_at, may_turn=has_other_port)
        elif isinstance(connection.endpoint, NativeFirst) and not connection.endpoint.may_look_up:
            self._lost_to_client_port(connection, now)
            return
        elif attempt := self._attempt_of(connection):  # a lookup has named the native port
            attempt.may_turn = True
            attempt.has_native_port = True
            silence = LIBRARY_SILENCE_SECONDS if attempt.endpoint.url.options.is_library else SILENCE_SECONDS
            lookup_seconds = now - attempt.began_at
            left_seconds = max(connection.limit_seconds - lookup_seconds, 0.75 * connection.limit_seconds)
            attempt.silence_seconds = min(silence + SILENCE_LOOKUPS * lookup_seconds, left_seconds / 2)
            attempt.silent_at = now + attempt.silence_seconds
        super()._open(connection, address, now)

    def _connect(self, connection: Connection, address: str, curve: Curve | None, now: float) -> None:
        """Open the socket. For a native port that a lookup has named, restart the time limit of the handshake, because
        resolving its host name may have used up that time."""
        attempt = self._attempt_of(connection)
        if attempt is not None and attempt.has_native_port:
            attempt.silent_at = now + attempt.silence_seconds
        super()._connect(connection, address, curve, now)

    def _lost_to_client_port(self, connection: Connection, now: float) -> None:
        if attempt := self._attempt_of(connection):
            attempt.may_turn = True
        self._lost(connection, now, "is a client port without TLS")

    def _not_found(self, connection: Connection, now: float, reason: str, failure: NotFound) -> None:
        if (attempt := self._attempt_of(connection)) and isinstance(failure, NoHttp | NoNativePort):
            attempt.may_turn = True
            attempt.is_outage = isinstance(failure, ProxyOutage)
            reason = reason.partition("; ")[0]  # without the advice to name a native port
        self._lost(connection, now, reason)

    def _lost(self, connection: Connection, now: float, reason: str) -> None:
        """Handle a failed connection: switch its dial to gRPC if that is allowed, and otherwise tell the channel."""
        if (attempt := self._attempt_of(connection)) and attempt.may_turn:
            self._turn(attempt, now, reason)
            return
        if attempt is not None:
            self._channel.endpoints.note(attempt.endpoint, "")  # clears the note of an earlier switch to gRPC
        address = connection.found or connection.endpoint
        if isinstance(address, ClientUrl) and address.options.is_library:
            reason = with_argument_names(reason)
        super()._lost(connection, now, reason)

    def _hello_received(self, connection: Connection, socket: AnySocket, batch: bytes, now: float) -> None:
        """Pass the response to Hello on to the channel, unless the dial has to go on.

        For an undecided endpoint, a success decides the protocol, and some failures only end this socket. A URL that is
        meant for one member is dialed again if another member has responded. After BALANCER_DIALS_MAX such dials, the
        channel gets NOT_FOUND.
        """
        endpoint = connection.endpoint
        address = connection.found or connection.endpoint
        if isinstance(address, ClientUrl):
            batch = _explained(batch, address)
        if isinstance(endpoint, NativeFirst) and endpoint.is_native is None:
            if _member_id(connection, batch) is not None:
                self._decide(connection, endpoint)
            elif reason := self._reason_to_keep_dialing(connection, endpoint, batch):
                socket.abandon(reason)
                return
        elif isinstance(endpoint, ClientUrl) and (wanted := endpoint.options.member_id):
            # A failed Hello (None) or an unknown member ID (0) is no miss, and goes to the channel.
            self._misses = self._misses + 1 if _member_id(connection, batch) not in (None, 0, wanted) else 0
            if self._misses % BALANCER_DIALS_MAX:
                self._redials[connection] = endpoint, None
                socket.abandon("is another member")
                return
            if self._misses:
                text = f"{endpoint} does not lead to member {wanted:x}".encode()
                batch = encode(Method.HELLO, Kind.REPLY, Code.NOT_FOUND, connection.hello_id, text)
        self._end_attempt()
        super()._hello_received(connection, socket, batch, now)

    def _decide(self, connection: Connection, endpoint: NativeFirst) -> None:
        """Record on the endpoint which protocol has worked, so that its later connections use the same one.

        An application's client does not record gRPC if the native port may only have been slow or down. Its next
        connection then tries the native protocol again.
        """
        self._refused.discard(endpoint)
        if not isinstance(connection.found, ClientUrl):
            endpoint.is_native = True
        elif not (endpoint.url.options.is_library and connection in (self._left_native, self._turned_in_outage)):
            endpoint.is_native = False

    def _reason_to_keep_dialing(self, connection: Connection, endpoint: NativeFirst, failure: bytes) -> str:
        """The reason to keep dialing after Hello has failed, or "" if the channel should get this failure.

        `failure` is the batch with the response. A native port's failure leads to gRPC, if the dial may switch. A
        failure over gRPC is held back in three cases:

        - It is the endpoint's first. Behind a forwarded port, a native port may have come up since it was dialed.
        - An etcd has responded at the default URL, which the user has not named. kvorum may be restarting beside it.
        - A proxy has just reported that its server is down. A proxy for HTTP/1.1 never speaks gRPC.
        """
        if not isinstance(connection.found, ClientUrl):
            attempt = self._attempt_of(connection)
            if attempt is None or not attempt.may_turn:
                return ""
            return _error_text(failure) or "another node is there"
        text = _error_text(failure)
        if connection is self._turned_in_outage:
            return text
        is_unnamed_etcd = endpoint.url.options.is_default and HEADER.unpack_from(failure)[3] == NOT_KVORUM
        if endpoint in self._refused and not is_unnamed_etcd:
            return ""
        self._refused.add(endpoint)
        return text

    def _turn(self, attempt: _Attempt, now: float, reason: str) -> None:
        """Give up the native protocol for this connection, and dial the endpoint's URL by gRPC."""
        connection = attempt.connection
        self._left_native = connection if attempt.has_native_port else None
        self._turned_in_outage = connection if attempt.is_outage else None
        self._channel.endpoints.note(attempt.endpoint, reason)
        self._end_attempt()
        if socket := self._sockets.pop(connection, None):
            self._close_socket(socket)
        self._forget(connection)
        connection.phase = Phase.DIALING
        connection.found = attempt.endpoint.url
        connection.expected = None
        connection.is_key_refused = False
        self._dial(connection, connection.found, None, now)

    def _attempt_of(self, connection: Connection) -> _Attempt | None:
        attempt = self._attempt
        return attempt if attempt and attempt.connection is connection is self._channel.current else None

    def _end_attempt(self) -> None:
        if self._attempt is not None:
            self._end_probe(self._attempt)
            self._attempt = None

    def _end_probe(self, attempt: _Attempt) -> None:
        if attempt.probe is not None:
            self._unwatch(attempt.probe.done.fileno())
            attempt.probe.done.close()
            attempt.probe = None


def _member_id(connection: Connection, hello: bytes) -> int | None:
    """The member ID in the batch with the response to Hello. None if the channel would not accept that response."""
    try:
        return read_hello(connection, HEADER.unpack_from(hello)[3], hello[HEADER.size :], 0).header.member_id
    except KvorumError, DecodeError:
        return None


def _error_text(hello: bytes) -> str:
    """The error text in the batch with the response to Hello. Empty if the response is no error."""
    return hello[HEADER.size :].decode(errors="replace") if HEADER.unpack_from(hello)[3] else ""


def _explained(hello: bytes, url: ClientUrl) -> bytes:
    """The batch with the response to Hello. For an application, an error names Python arguments instead of flags."""
    text = _error_text(hello)
    if not (text and url.options.is_library):
        return hello
    _, method, kind, status, id = HEADER.unpack_from(hello)
    return encode(method, kind, status, id, with_argument_names(text).encode())
