"""Finds a node's native address, given the address of its etcd client port, and follows its referrals.

    http://HOST:PORT ───────────────────────────┐
    tcp://HOST:PORT ──(does not speak ZeroMQ)───┴─▶ Hello over HTTP, in a thread ──▶ dial the address that it names

The endpoint is looked up again at each dial, because the native port can change when the node restarts.
kvorum.core.hello verifies that the node at that address is the process that responded over HTTP: behind a tunnel, the
address can lead to a different node. A restart between the two responses looks the same, so the first mismatch of a
dial only repeats the lookup.

Hello is the first call on a connection. A node on this machine can fail it with a *referral*, an error text that tells
how to connect: with the node's key file (kvorum.keys) or, if its metrics port was dialed, at the native port. The
transport then dials again, once, and the channel never sees that error.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Callable
from functools import partial
from socket import IPPROTO_TCP, TCP_NODELAY, create_connection

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._connections.resolver import Lookup, NotFound, Resolver, addresses_of, at_address, has_name, race
from kvorum._connections.transport import AnySocket, Transport
from kvorum.core.channel import Channel
from kvorum.core.client_urls import ClientUrl
from kvorum.core.connection import Connection, Identity, Phase
from kvorum.core.endpoints import of_same_host, usable
from kvorum.core.hello import is_other_node
from kvorum.core.sender import BATCH_RECORDS_MAX
from kvorum.keys import Curve, Keyring, Referral, is_loopback
from kvorum.wire import HEADER, PROTOCOL

SECONDS_MAX = 10.0
"""The timeout of each step of a lookup. Usually the dial that waits for it gives up sooner."""
ANSWER_BYTES_MAX = 1 << 20
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_EMPTY_SETTINGS = bytes.fromhex("000000 04 00 00000000")
_ZEROMQ_SIGNATURE = b"\xff"
_OUTAGE_STATUSES = (502, 503, 504)
_ADVICE = "use the address of the node's --listen-native-url, which its log names"


class NoHttp(NotFound):
    """The endpoint accepts connections, but does not respond to HTTP."""


class NoNativePort(NotFound):
    """The endpoint is a server of HTTP/1.1 or HTTP/2, but names no native port."""


class ProxyOutage(NoNativePort):
    """A reverse proxy reports that its server is down. That server may name a native port later."""


def look_up_any(resolver: Resolver, endpoint: str) -> tuple[str, Identity]:
    """Return the native address and the identity of a node at `endpoint`, whose host name may have several addresses.

    If one address fails or is slow, the next is asked too, and the first response counts. Successive calls start at
    different addresses. Blocking. Raises NotFound.
    """
    authority = endpoint.partition("://")[2]
    if not has_name(f"tcp://{authority}"):
        return look_up(endpoint)
    host, _, port = authority.rpartition(":")
    try:
        addresses = addresses_of(host, int(port))
    except (OSError, ValueError) as error:
        raise NotFound(str(error)) from None

    def ask(address: str) -> tuple[str, Identity] | NotFound:
        try:
            return look_up(endpoint, address)
        except (NoHttp, NoNativePort) as response:  # the server is up, so this result ends the race too
            return response

    address, result = race(resolver.rotation(authority), addresses, ask)
    if isinstance(result, NotFound):
        raise result
    native = result[0]
    # The native address may have a host name of several members too. Its dial must start at the one that has responded.
    resolver.rotation(native).preferred = at_address(native, address)
    return result


def look_up(endpoint: str, ip_address: str = "") -> tuple[str, Identity]:
    """Ask the client port at `endpoint` over HTTP for the node's native address and identity, and return both.

    `ip_address` is dialed in place of the endpoint's host, if it is given. Blocking. Raises NotFound.
    """
    try:
        return _ask_over_http(endpoint, ip_address)
    except NoHttp, NoNativePort:
        # gRPC may be next. In the caller's thread, this slow import would block an event loop, and Python's importer
        # would swallow the TimeoutError of a signal handler, because that is an OSError.
        importlib.import_module("kvorum._connections.grpc.socket_thread")
        raise


def _ask_over_http(endpoint: str, ip_address: str) -> tuple[str, Identity]:
    """Send Hello as JSON over HTTP/1.1, and return the native address and the identity of the node that responds.

    Raises NotFound. If the server does not speak HTTP/1.1, a second connection finds out what it speaks.
    """
    import http.client  # imported lazily: few programs need it

    authority = endpoint.partition("://")[2]
    host, _, port = authority.rpartition(":")
    host = host.strip("[]")
    try:
        connection = http.client.HTTPConnection(host, int(port), timeout=SECONDS_MAX)
        try:
            connection.sock = create_connection((ip_address or host, int(port)), SECONDS_MAX)
            connection.sock.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)
            connection.request("POST", "/v3/kvorum/hello", json.dumps({"protocol": PROTOCOL}).encode())
            answer = connection.getresponse()
            body = answer.read(ANSWER_BYTES_MAX)
        finally:
            connection.close()
    except http.client.HTTPException, ConnectionResetError, BrokenPipeError:
        raise _without_http1(endpoint, _greeting(ip_address or host, int(port))) from None
    except (OSError, ValueError) as error:
        raise NotFound(str(error)) from None
    try:
        hello = json.loads(body)
        header = hello["header"]
        # The responding member's own native address. usable() drops a wildcard, or another machine's loopback.
        named = next(member["native"] for member in hello["members"] if member["member_id"] == header["member_id"])
        (address,) = usable([of_same_host(named, endpoint)], endpoint)
        if address.startswith("tcp://"):
            return address, Identity(int(header["member_id"]), int(header["cluster_id"]), hello.get("instance_id", ""))
    except ValueError, LookupError, TypeError, AttributeError, StopIteration, RecursionError:
        pass  # reported below, like any other response without an address
    kind = ProxyOutage if answer.status in _OUTAGE_STATUSES else NoNativePort
    raise kind(f"an HTTP server that names no port for kvorum clients (status {answer.status}); {_ADVICE}")


def _greeting(host: str, port: int) -> bytes:
    """The first bytes of the server's response to HTTP/2's connection preface. Empty if there are none."""
    try:
        with create_connection((host, port), SECONDS_MAX) as connection, connection.makefile("rb") as received:
            connection.sendall(_HTTP2_PREFACE + _EMPTY_SETTINGS)
            return received.read(len(_EMPTY_SETTINGS))
    except OSError:
        return b""


def _without_http1(endpoint: str, greeting: bytes) -> NotFound:
    """The error for an endpoint that does not speak HTTP/1.1, by its response to HTTP/2's connection preface."""
    if greeting[3:] == _EMPTY_SETTINGS[3:]:  # SETTINGS of any length, as from a gRPC proxy without TLS
        return NoNativePort(f"an HTTP/2 server that names no port for kvorum clients; {_ADVICE}")
    if greeting.startswith(_ZEROMQ_SIGNATURE) and endpoint.startswith("tcp://"):
        return NotFound("it is a native port, which has ended the handshake")
    return NoHttp(f"no answer to HTTP; if this is a port for etcd's clients with TLS, {_ADVICE}")


def _contradicts_lookup(connection: Connection, hello: bytes) -> bool:
    """Whether the node that has responded to Hello is a different process from the one that responded to the lookup.

    `hello` is the batch with that response. False if there was no lookup, or if Hello has failed.
    """
    # `expected` is the identity that the lookup has found. Field 3 of a record's header is its status, 0 for success.
    if connection.expected is None or connection.expected.instance_id is None or HEADER.unpack_from(hello)[3]:
        return False
    try:
        return is_other_node(connection.expected, pb.HelloResponse.FromString(hello[HEADER.size :]))
    except DecodeError:  # the channel reports it
        return False


class _Lookup(Lookup[tuple[str, Identity]]):
    """Runs look_up_any(). `before` is the reason why the preceding dial failed, or ""."""

    def __init__(self, resolver: Resolver, endpoint: str, before: str) -> None:
        super().__init__(partial(look_up_any, resolver), endpoint)
        self.before = before


class CallTransport(Transport[Connection]):
    """The transport of a Channel, extended to accept etcd client ports as endpoints, and to follow referrals."""

    _channel: Channel

    def __init__(
        self,
        channel: Channel,
        watch: Callable[[int], None],
        unwatch: Callable[[int], None],
        keys: Keyring | None = None,
    ) -> None:
        super().__init__(channel, watch, unwatch, keys)
        self._redials: dict[Connection, tuple[str, Curve | None]] = {}  # the address and keys to dial next
        self._referred: set[Connection] = set()
        self._lookups: dict[Connection, _Lookup] = {}
        self._looked_up_again: Connection | None = None  # a channel dials one connection at a time
        self._contradicted: Connection | None = None  # it is about to be looked up again

    def pump(self, now: float) -> None:
        if self._lookups:
            self._collect(now)
        super().pump(now)

    def send_cancellations(self, now: float) -> bool:
        """Send the records that cancel calls or streams, on all connections. Returns whether any were sent.

        Records that ZeroMQ does not accept wait for a later pump().
        """
        sent = False
        for connection in self._channel.cancelling(now):
            open_socket = self._sockets[connection]
            records = connection.cancellations
            open_socket.unread = True  # sending may consume the event of an arrived message
            while records and open_socket.send(b"".join(records[:BATCH_RECORDS_MAX])):
                del records[:BATCH_RECORDS_MAX]
                sent = True
        return sent

    def close(self) -> None:
        """Send SessionClose without waiting for its response, and close the sockets and the lookups.

        ZeroMQ's I/O thread writes the request before it learns of the close. If it is lost, the session expires.
        """
        for connection, open_socket in self._sockets.items():
            if connection.farewell:
                farewell = connection.farewell
                connection.farewell = b""
                open_socket.send(farewell)
        super().close()
        for connection in tuple(self._lookups):
            self._forget(connection)

    def _open(self, connection: Connection, address: str, now: float) -> None:
        if address.startswith("http://") and not isinstance(address, ClientUrl):
            self._look_up(connection, "", now)
        else:
            self._dial(connection, address, self._keys.reread(), now)

    def _received(self, connection: Connection, socket: AnySocket, batch: bytes, now: float) -> None:
        """Pass a batch to the channel. A response to Hello is checked first.

        The socket is abandoned instead if the response has a referral to follow, comes without the node key that this
        address requires, or contradicts the lookup. _ended() then decides how the dial goes on.
        """
        if connection.phase is not Phase.HELLO_SENT or len(batch) < HEADER.size:
            self._channel.received(connection, batch, now)
            return
        address = connection.found or connection.endpoint
        # Without keys from the user, a native port may need the key of a node on this machine.
        if self._keys.given is None and not isinstance(address, ClientUrl):
            failed = HEADER.unpack_from(batch)[3]
            if failed and self._accept_referral(connection, address, batch[HEADER.size :]):
                socket.abandon("has sent a referral")
                return
            if socket.curve is None and self._keys.requires_key(address):
                socket.abandon("does not have the node's key: another program may be listening on its port")
                return
            if not failed:
                self._keys.found = socket.curve  # for the client's other connections
        if connection is not self._looked_up_again and _contradicts_lookup(connection, batch):
            self._contradicted = connection
            socket.abandon("is another node than the lookup has named")
            return
        self._hello_received(connection, socket, batch, now)

    def _hello_received(self, connection: Connection, socket: AnySocket, batch: bytes, now: float) -> None:
        self._channel.received(connection, batch, now)

    def _accept_referral(self, connection: Connection, address: str, error: bytes) -> bool:
        """If the error of Hello has a referral, record its address and key for the next dial, and return True.

        A connection follows at most one referral, and only from a loopback address to a loopback address.
        """
        referral = Referral.find(error)
        if referral is None or connection in self._referred:
            return False
        if not (is_loopback(address) and is_loopback(referral.endpoint or address)):
            return False
        curve = self._keys.node_key(referral.key_file) if referral.key_file else None
        if referral.key_file and curve is None:
            return False
        if referral.endpoint:
            connection.found = referral.endpoint
            connection.expected = connection.expected or Identity(referral.member_id)  # keep one that a lookup named
        self._redials[connection] = referral.endpoint or address, curve
        self._referred.add(connection)
        return True

    def _ended(self, connection: Connection, now: float, reason: str, *, foreign: bool) -> None:
        """Handle the end of a socket: go on with the dial if there is another step, or else tell the channel.

        If `_redials` has an address, as after a referral, that is dialed next. If Hello has contradicted the lookup,
        the lookup is repeated. If a tcp:// endpoint does not speak ZeroMQ (`foreign`), a first lookup begins.
        """
        if connection in self._redials:
            self._close_socket(self._sockets.pop(connection))
            connection.phase = Phase.DIALING
            self._dial(connection, *self._redials.pop(connection), now)
            return
        if connection is self._contradicted:
            self._contradicted = None
            self._close_socket(self._sockets.pop(connection))
            connection.phase = Phase.DIALING
            connection.found = ""
            connection.expected = None
            self._looked_up_again = connection
            self._look_up(connection, "", now)
            return
        if connection in self._referred:
            reason = f"{connection.found}: {reason}" if connection.found else reason
        elif connection.found and not isinstance(connection.found, ClientUrl):
            reason = f"is a port for etcd's clients; the node's port for kvorum clients, {connection.found}: {reason}"
        elif foreign and connection is self._channel.current and connection.endpoint.startswith("tcp://"):
            self._close_socket(self._sockets.pop(connection))
            self._channel.endpoints.observe(connection.endpoint, reason)
            self._look_up(connection, f"{reason}: ", now)
            return
        super()._ended(connection, now, reason, foreign=foreign)

    def _look_up(self, connection: Connection, before: str, now: float) -> None:
        self._channel.dialing(connection, connection.endpoint, now)
        lookup = self._lookups[connection] = _Lookup(self._resolver, connection.endpoint, before)
        self._watch(lookup.done.fileno())

    def _collect(self, now: float) -> None:
        """Handle the finished lookups: dial the native address that each has found, or report its failure."""
        for connection, lookup in tuple(self._lookups.items()):
            result = lookup.result
            if result is None:
                continue
            self._forget(connection)
            if isinstance(result, NotFound):
                self._not_found(connection, now, f"{lookup.before}{result}", result)
            elif connection is self._channel.current:
                connection.found, connection.expected = result
                self._open(connection, connection.found, now)

    def _not_found(self, connection: Connection, now: float, reason: str, failure: NotFound) -> None:
        self._lost(connection, now, reason)

    def _forget(self, connection: Connection) -> None:
        self._referred.discard(connection)
        if lookup := self._lookups.pop(connection, None):
            self._unwatch(lookup.done.fileno())
            lookup.done.close()
