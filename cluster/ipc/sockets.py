"""All ZeroMQ sockets of a node are created here, so one page shows their limits.

    for                socket             limits, and why
    peers, listening   ROUTER tcp :2380   ignores the identities that peers choose: otherwise a connection with a
                                          member's identity would cut that member off
    peers, calling     DEALER tcp         a short queue, and none without a connection. Raft resends its messages, and a
                                          peer that returns must not get a flood of old ones. A connection on which
                                          nothing comes back is replaced (cluster/config/peer_network.py)
    clients            ROUTER tcp         reports a full queue or a missing client instead of dropping messages. The
                                          queue is short, and very short for responses, which can be large: a client
                                          that never reads costs little memory (cluster/serving/outbox.py)
    subscribers        XPUB tcp           XPUB_MANUAL: a subscription counts only when it is granted
                                          (cluster/ipc/subscribers.py). A slow subscriber loses messages and notices it
                                          (cluster/watch/broadcast.py)
    the gateway        DEALER ipc         a client of apply and watch; reports when their connection breaks
    ZAP                REP inproc         libzmq asks it whether a subscriber's key is allowed
    own processes      ROUTER/DEALER ipc  no limit here: the protocols have windows (cluster/ipc/message_types.py)
    passed connections SEQPACKET ipc      not ZeroMQ: it carries descriptors, a bounded number (cluster/ipc/passing.py)

The peers' sockets use TLS where the address begins with tls:// (native/src/zmtp/zmtp_tls.h). Those for clients and
subscribers use CURVE if the node has a key for it (cluster/ipc/client_keys.py).

The ROUTER and DEALER sockets are kvorum's own, with no I/O threads (native/src/zmtp/zmtp.h gives the reasons). Every
ZeroMQ client can connect to them. libzmq provides the XPUB socket, because it copies a publication to many subscribers
in C, and the DEALER socket of the health check, which is rarely used.

A port has a limit of connections (native/src/zmtp/zmtp.h, cluster/ipc/subscriber_limit.py). Beyond the limit, the
connections of unauthenticated clients are closed, not those of active clients.

The size of a message from TCP is checked before the message is read. A connection is closed if it does not finish its
handshake in time, or if its other end has disappeared. Local sockets are in a directory that only the node's user can
access.

libzmq's sockets detect dead peers by TCP keep-alive. They must not use ZeroMQ heartbeats: libzmq 4.3.5 stops reading a
connection whose queue is full, defers reporting its disconnection, and aborts the whole process at the next heartbeat
("Assertion failed: !_io_error").
"""

from __future__ import annotations

import contextlib
import os
import resource
import socket as system
from collections.abc import Sequence

import zmq

from cluster.config import listeners
from cluster.config.curve import KeyFile
from cluster.config.peer_network import PeerNetwork
from cluster.config.peer_tls import PeerTls
from cluster.runtime import log
from cluster.runtime.cells import Counter
from kvorum import wire
from native.poller import Dealer, Router, TlsConfig

PEER_BYTES_MAX = 64 << 20
"""The size limit for a peer's message, which is the size of a WAL segment. Another member might allow larger requests
than this one."""
RESPONSES_MAX = 2
"""The limit on messages with responses that are queued for each client, in addition to the buffer of its connection."""
BROADCAST_MAX = 256
"""The limit on publications that are queued for each subscriber. Further ones are dropped."""
SUBSCRIPTION_BYTES_MAX = 256
"""The size limit for a subscriber's messages without CURVE."""
CURVE_BYTES_MAX = 1024
"""The size limit for a subscriber's messages with CURVE. It fits the handshake: 257 bytes and ZeroMQ's metadata."""
WATCH_MAX = 2
"""The limit on messages with watch events that are queued for each client. It is low, because a gateway is one client
for many watchers, and the watch process can share its output fairly among them only until it is queued."""
SUBSCRIBERS_MAX = 10_000
"""The connection limit of the port for broadcasts. A connection uses 25 KB before it has subscribed to anything."""
PEERS_MAX = 1_000
"""The connection limit of the peer port."""
FILES_RESERVED = 2048
"""The descriptors that are set aside for the store, for local sockets and for connections in their handshake."""
BACKLOG = 1024
"""The limit on connections that wait to be accepted."""
_DEFAULT_NETWORK = PeerNetwork()


def connection_limit(limit: int) -> int:
    """A port's connection limit: `limit`, capped so that a process with two ports keeps descriptors for itself."""
    return min(limit, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 3)


def client_connection_limit() -> int:
    """The connection limit of a client port: what RLIMIT_NOFILE leaves after subscribers and files."""
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return max(connection_limit(files), files - connection_limit(SUBSCRIBERS_MAX) - FILES_RESERVED)


def _address(url: str) -> tuple[str, str]:
    """Host and port of "tcp://HOST:PORT" or "tls://HOST:PORT"; the path and "" of "ipc://PATH". Raises ValueError for
    anything else."""
    scheme, _, rest = url.partition("://")
    if scheme == "ipc":
        return rest, ""
    if scheme not in ("tcp", "tls") or ":" not in rest:
        raise ValueError(f"{url} is neither tcp://HOST:PORT, tls://HOST:PORT nor ipc://PATH")
    host, port = listeners.host_and_port(url)
    return host, str(port)


def _listening(url: str, *, reuse_port: bool = False) -> int:
    """A file descriptor that listens at `url`. Raises OSError if the address is taken."""
    path, port = _address(url)
    try:
        if not port:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)  # left by the previous process, which has ended
        return listeners.listening(url if port else f"unix://{path}", BACKLOG, reuse_port=reuse_port).detach()
    except OSError as error:
        raise OSError(error.errno, f"cannot listen on {url}: {error.strerror or error}") from error


def _tls(url: str, tls: PeerTls, certificate: str, key: str) -> TlsConfig | None:
    """The TLS settings for a peer address; None for an address without TLS."""
    if not url.startswith("tls://"):
        return None
    checks = tls.ca, tls.crl, tls.hosts, tls.name, tls.ciphers, tls.version_min, tls.version_max, tls.unchecked
    return TlsConfig(certificate, key, *checks)


def peer_listener(
    urls: str | Sequence[str], tls: PeerTls, network: PeerNetwork = _DEFAULT_NETWORK, *, reuse_port: bool = False
) -> Router:
    """The socket of the peer port, which listens at one or several addresses, with or without TLS. `reuse_port` sets
    SO_REUSEPORT. Raises OSError if an address is in use."""
    # The Router expects the addresses without TLS first. So the last address has TLS if any has.
    urls = sorted([urls] if isinstance(urls, str) else urls, key=listeners.encrypted)
    tls_config = _tls(urls[-1], tls, tls.certificate, tls.key)
    return Router(
        [_listening(url, reuse_port=reuse_port) for url in urls],
        message_max=PEER_BYTES_MAX,
        connections_max=connection_limit(PEERS_MAX),
        tls=tls_config._replace(check_origin=tls.check_origin) if tls_config else None,
        plain_listeners=sum(not listeners.encrypted(url) for url in urls),
        round_trip_ms=network.round_trip_ms,
    )


def peer_dealer(url: str, tls: PeerTls, network: PeerNetwork = _DEFAULT_NETWORK, *, notify: bool = False) -> Dealer:
    """A socket for this member's regular messages to one peer.

    With `notify`, it reports new and lost connections, and refused attempts, which come 5, 15, 35, 75 ms and so on
    after a loss (cluster/replica/health/crash_detector.py).
    """
    return peer_request_socket(url, tls, network)._replace(
        queue_max=256,
        discard_input=True,
        retry_ms=(5, 500),
        notify_disconnect=notify,
        notify_closed_port=notify,
        notify_open=notify,
        ttl_ms=network.silence_ms,
    )


def peer_request_socket(url: str, tls: PeerTls, network: PeerNetwork = _DEFAULT_NETWORK) -> Dealer:
    """A socket for occasional requests to a peer: joining a cluster, and fetching a snapshot. Sends fail while it is
    not connected. Unlike `peer_dealer`, it does not ask the peer to close the connection after a silence, because the
    process that uses it may be blocked by its disk."""
    host, port = _address(url)
    tls_config = _tls(url, tls, tls.client_certificate, tls.client_key)
    return Dealer(
        host,
        port,
        message_max=PEER_BYTES_MAX,
        queue_max=4,
        retry_ms=(50, 500),
        tls=tls_config,
        silence_ms_max=network.silence_ms,
        round_trip_ms=network.round_trip_ms,
        source_address=network.source,
    )


class Refusals:
    """Logs why a connection was refused: each reason once, and again if it recurs after an hour.
    `counter` counts all refusals."""

    def __init__(self, counter: Counter | None = None) -> None:
        self._counter = counter
        self._counted = 0
        self._log = log.Hourly()

    def count(self, total: int) -> None:
        """Bring the counter up to `total`, the number of refusals since the start of the process."""
        if self._counter is not None and total != self._counted:
            self._counter.add(total - self._counted)
            self._counted = total

    def log_reason(self, reason: str) -> None:
        self._log.warn(reason)


def client_listener(
    urls: Sequence[str], send: int, bytes_max: int = wire.BATCH_BYTES_MAX, curve: KeyFile | None = None
) -> Router:
    """A socket that queues at most `send` messages for each client, and accepts messages of up to `bytes_max`. With
    `curve`, the cluster's keys, remote clients need a key too. Raises OSError if an address is taken."""
    secret = curve.secret if curve else b""
    limit = client_connection_limit()
    fds = [_listening(url) for url in urls]
    return Router(
        fds, message_max=bytes_max, queue_max=send, connections_max=limit, curve=secret, pongs_while_busy=True
    )


def gateway_dealer(path: str) -> Dealer:
    """The gateway's socket to apply or watch, where the gateway is a client. Sends fail while it is not connected."""
    return Dealer(path, queue_max=16, notify_disconnect=True)


def local_listener(path: str) -> Router:
    return Router([_listening(f"ipc://{path}")])


def local_dealer(path: str) -> Dealer:
    return Dealer(path, queue_offline=True)


def _passing_socket() -> system.socket:
    return system.socket(system.AF_UNIX, system.SOCK_SEQPACKET | system.SOCK_NONBLOCK)


def passing_listener(path: str) -> system.socket:
    """The socket at which the watch process accepts apply's link for passed connections (cluster/ipc/passing.py).
    Raises OSError if it cannot listen."""
    listener = _passing_socket()
    try:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)  # left by the previous process, which has ended
        listener.bind(path)
        listener.listen()
    except OSError as error:
        listener.close()
        raise OSError(error.errno, f"cannot listen on ipc://{path}: {error.strerror or error}") from error
    return listener


def passing_link(path: str) -> system.socket:
    """Apply's link for passing connections to the watch process. Raises OSError if it cannot connect at once."""
    link = _passing_socket()
    try:
        link.setsockopt(system.SOL_SOCKET, system.SO_SNDBUF, 1 << 20)  # Linux usually caps it at 416 KiB
        link.connect(path)
    except OSError:
        link.close()
        raise
    return link


def _tcp(socket: zmq.Socket[bytes], *, bytes_max: int, queue: int) -> None:
    socket.setsockopt(zmq.MAXMSGSIZE, bytes_max)
    socket.setsockopt(zmq.SNDHWM, queue)
    socket.setsockopt(zmq.RCVHWM, queue)
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.HANDSHAKE_IVL, 5_000)
    socket.setsockopt(zmq.TCP_KEEPALIVE, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, 5)
    socket.setsockopt(zmq.TCP_KEEPALIVE_INTVL, 5)
    socket.setsockopt(zmq.TCP_KEEPALIVE_CNT, 3)
    socket.setsockopt(zmq.TCP_MAXRT, 20_000)
    socket.setsockopt(zmq.IPV6, 1)


def zap_handler(context: zmq.Context[zmq.Socket[bytes]]) -> zmq.Socket[bytes]:
    socket = context.socket(zmq.REP)
    socket.setsockopt(zmq.LINGER, 0)
    socket.bind("inproc://zeromq.zap.01")
    return socket


def broadcaster(context: zmq.Context[zmq.Socket[bytes]], url: str, curve: KeyFile | None = None) -> zmq.Socket[bytes]:
    """A socket that queues at most BROADCAST_MAX messages for each subscriber. With `curve`, the cluster's keys,
    subscribers need a key that the context's ZAP handler allows. Raises OSError if the address is taken."""
    socket = context.socket(zmq.XPUB)
    _tcp(socket, bytes_max=CURVE_BYTES_MAX if curve else SUBSCRIPTION_BYTES_MAX, queue=BROADCAST_MAX)
    socket.setsockopt(zmq.XPUB_MANUAL, 1)
    if curve:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
        socket.setsockopt(zmq.ZAP_DOMAIN, b"kvorum")
        socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)  # refuse everyone if there is no ZAP handler
    try:
        _bind(socket, _listening(url))
    except OSError:
        socket.close()
        raise
    return socket


def rekey_broadcaster(socket: zmq.Socket[bytes], curve: KeyFile) -> None:
    """Change the key of a `broadcaster`, which ends its connections. libzmq copies the key when it binds, so it binds
    again, to a duplicate of the descriptor: the port is never free. Raises OSError if no descriptor is left."""
    fd = os.dup(int(socket.getsockopt(zmq.USE_FD)))
    socket.unbind(socket.getsockopt_string(zmq.LAST_ENDPOINT))
    socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
    _bind(socket, fd)


def _bind(socket: zmq.Socket[bytes], fd: int) -> None:
    """Give a listening descriptor to libzmq, which then ignores the address that it is told to bind."""
    os.set_blocking(fd, False)
    socket.setsockopt(zmq.USE_FD, fd)
    socket.bind("tcp://*:*")


def shut_down(fd: int, port: int) -> None:
    """End the connection that libzmq has on descriptor `fd`, if that is still a TCP connection at the local `port`.
    libzmq might have closed it, and the number might have been reused. So a duplicate of the descriptor is checked, and
    then shut down."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        copy = os.dup(fd)
        stack.callback(os.close, copy)
        connection = system.socket(fileno=copy)  # raises OSError if it is not a socket
        stack.callback(connection.detach)
        if connection.family != system.AF_UNIX and connection.getsockname()[1] == port:
            connection.shutdown(system.SHUT_RDWR)


def client_dealer(context: zmq.Context[zmq.Socket[bytes]], url: str, curve: KeyFile | None = None) -> zmq.Socket[bytes]:
    """A client socket, for this node's health check and for status pages that query other members. `curve`: the
    cluster's keys."""
    socket = context.socket(zmq.DEALER)
    if curve:
        socket.setsockopt(zmq.CURVE_SERVERKEY, curve.public)
        socket.setsockopt(zmq.CURVE_PUBLICKEY, curve.public)
        socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
    _tcp(socket, bytes_max=wire.BATCH_BYTES_MAX, queue=64)
    socket.setsockopt(zmq.IMMEDIATE, 1)
    socket.connect(url)
    return socket
