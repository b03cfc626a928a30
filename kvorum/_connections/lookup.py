"""Asks a node's port for etcd's clients to name its native port, by Hello over HTTP. It blocks, so a thread runs it.

kvorum.core.route decides when to look up, and what to do with the result.
"""

from __future__ import annotations

import importlib
import json
from socket import IPPROTO_TCP, TCP_NODELAY, create_connection

from kvorum._connections.resolver import NotFound, Resolver, addresses_of, at_address, has_name, race
from kvorum._shared import host_port
from kvorum.core.endpoints import of_same_host, usable
from kvorum.core.hello import Identity
from kvorum.core.route_steps import Named, NotNamed, Server
from kvorum.wire import PROTOCOL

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


_SERVERS = {
    NotFound: Server.NONE,
    NoHttp: Server.NO_HTTP,
    NoNativePort: Server.HTTP,
    ProxyOutage: Server.PROXY_OUTAGE,
}


def outcome(result: tuple[str, Identity] | NotFound) -> Named | NotNamed:
    """The result or the failure of look_up_any(), as a route takes it."""
    if isinstance(result, NotFound):
        return NotNamed(_SERVERS[type(result)], str(result))
    return Named(*result)


def look_up_any(resolver: Resolver, endpoint: str) -> tuple[str, Identity]:
    """Return the native address and the identity of a node at `endpoint`, whose host name may have several addresses.

    If one address fails or is slow, the next is asked too, and the first response counts. Successive calls start at
    different addresses. Blocking. Raises NotFound.
    """
    authority = endpoint.partition("://")[2]
    if not has_name(f"tcp://{authority}"):
        return look_up(endpoint)
    host, port = host_port.split(authority)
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

    host, port = host_port.split(endpoint)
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
