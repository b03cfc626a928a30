"""Polls all sockets of a process together, and reads or writes each in one call (native/src/zmtp/poller.h).

A *source* is a socket or a file descriptor that was added to the poller. A Router listens, and identifies each of its
connections by a `name` of a few bytes. A Dealer has one outgoing connection. CURVE is ZeroMQ's encryption.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import zmq
import zmq.backend.cython._zmq as pyzmq

from native._poller import ffi, functions, lib

MESSAGES_MAX: int = lib.POLLER_MESSAGES
SOURCES_MAX: int = lib.POLLER_MAX
CHUNK_BYTES: int = lib.ZMTP_CHUNK_BYTES
STATE_BYTES: int = lib.ZMTP_STATE_BYTES
_CURVE_KEY_BYTES = 32
_OPTIONS = (
    "message_max",
    "queue_max",
    "queue_offline",
    "discard_input",
    "notify_disconnect",
    "notify_closed_port",
    "silence_ms_max",
    "ttl_ms",
    "notify_open",
    "round_trip_ms",
)


def _load() -> None:
    missing = ffi.new("const char **")
    path = ffi.new("char[]", pyzmq.__file__.encode())
    if lib.poller_load(path, missing):
        raise ImportError(f"kvorum: {ffi.string(missing[0]).decode()} is missing from pyzmq's libzmq")


_load()


class TlsConfig(NamedTuple):
    """The TLS settings of a socket (tls_config in native/src/tls/tls_files.h). An empty text means none.

    `certificate`, `key`, `ca` and `crl` are paths. `hosts` and `name` list the hosts and the common names that the
    other side's certificate may have. With `unchecked`, a Dealer accepts any certificate. With `check_origin`, a Router
    checks that a caller connects from a host that its certificate names.
    """

    certificate: str = ""
    key: str = ""
    ca: str = ""
    crl: str = ""
    hosts: str = ""
    name: str = ""
    ciphers: str = ""
    version_min: int = 0
    version_max: int = 0
    unchecked: bool = False
    check_origin: bool = False


class Router(NamedTuple):
    """The options of a listening socket like ZeroMQ's ROUTER (native/src/zmtp/zmtp.h). A limit of 0 means none.

    fds: the listening sockets, of which the poller takes ownership.
    message_max: the limit on a received message, in bytes.
    queue_max: the limit on the messages that are queued for one client.
    connections_max: the limit on non-local connections. One more closes the one that has been silent for longest.
    curve: a secret key of 32 bytes. With it, non-local clients need a key that was passed to `Poller.allow`.
    plain_listeners: how many of `fds`, from the first on, do not use `tls`.
    pongs_while_busy: keep responding to clients' heartbeats during a long computation between two waits.
    round_trip_ms: extends the time limits of a connection for a slow link.
    """

    fds: Sequence[int]
    message_max: int = 0
    queue_max: int = 0
    connections_max: int = 0
    tls: TlsConfig | None = None
    curve: bytes = b""
    plain_listeners: int = 0
    pongs_while_busy: bool = False
    round_trip_ms: int = 0


class Dealer(NamedTuple):
    """A DEALER of native/src/zmtp/zmtp.h, which keeps connecting to a host and port, or without a port to a path.

    queue_offline: queue messages while there is no connection; otherwise they are refused with EAGAIN.
    discard_input: drop received messages.
    notify_disconnect: `Poller.wait` also reports a lost connection (see `Poller.disconnected`).
    notify_closed_port: it also reports a refused attempt to connect (see `Poller.closed_ports`).
    silence_ms_max: send heartbeats, and reconnect if the peer sends nothing for this time; 0 means neither.
    ttl_ms: ask the peer to end the connection if nothing arrives there for this time. The owner must poll more often.
    notify_open: `Poller.wait` reports once that a connection has opened.
    round_trip_ms: extends the time limits of a connection for a slow link.
    source_address: the IP address to connect from. If it is "" or unusable, the kernel chooses one.
    """

    host: str
    port: str = ""
    message_max: int = 0
    queue_max: int = 0
    retry_ms: tuple[int, int] = (10, 100)
    queue_offline: bool = False
    discard_input: bool = False
    notify_disconnect: bool = False
    notify_closed_port: bool = False
    tls: TlsConfig | None = None
    silence_ms_max: int = 0
    ttl_ms: int = 0
    notify_open: bool = False
    round_trip_ms: int = 0
    source_address: str = ""


class Poller:
    """Polls, reads and writes the sockets of a process (native/src/zmtp/poller.h).

    A source is identified by a number: its bit in the masks of `wait`.

    All calls on an added socket must go through the poller. Only a socket of libzmq that `wait` has reported may be
    read directly. Not thread-safe.

    Three methods are C (native/src/zmtp/poller_python.c). They raise ZMQError for errors that are not listed here.

    `wait(which, milliseconds)` waits until a source in this mask is readable, the timeout expires, or a signal arrives.
    It returns the mask of the readable sources.

    `take(source)` returns received messages, with at most the first four parts of each, and whether there may be more.
    One call returns at most MESSAGES_MAX messages, and stops after 512 KiB.

    `send(source, head, body=b"", to=b"", blocking=False)` sends a message of one part or, with a body, of two. A ROUTER
    sends it to the connection `to`. It returns 0, EAGAIN (try again later) or EHOSTUNREACH (there is no such
    connection).
    """

    def __init__(self) -> None:
        self._poller = ffi.gc(lib.poller_new(), lib.poller_free)
        self.wait, self.take, self.send = functions(int(ffi.cast("uintptr_t", self._poller)), self._poller)
        self._sockets: list[zmq.Socket[bytes]] = []

    @property
    def pointer(self) -> Any:
        """The `struct poller *`, for other C code."""
        return self._poller

    def add(self, source: Router | Dealer | zmq.Socket[bytes] | int) -> int:
        """Add a socket or another file descriptor. Returns its number. Raises OSError if there are 64 already, or no
        descriptor or memory is left."""
        if isinstance(source, int):
            number: int = lib.poller_add_fd(self._poller, source)
        elif isinstance(source, Router):
            names = (
                "message_max",
                "queue_max",
                "connections_max",
                "plain_listeners",
                "pongs_while_busy",
                "round_trip_ms",
            )
            options = {name: getattr(source, name) for name in names}
            limits = ffi.new("struct zmtp_limits *", options)
            number = lib.poller_add_router(self._poller, limits, source.fds, len(source.fds))
        elif isinstance(source, Dealer):
            options = {name: getattr(source, name) for name in _OPTIONS}
            retry_ms, retry_ms_max = source.retry_ms
            limits = ffi.new("struct zmtp_limits *", options | {"retry_ms": retry_ms, "retry_ms_max": retry_ms_max})
            port = source.port.encode() if source.port else ffi.NULL
            address = source.source_address.encode() or ffi.NULL
            number = lib.poller_add_dealer(self._poller, limits, source.host.encode(), port, address)
        else:
            self._sockets.append(source)
            number = lib.poller_add_socket(self._poller, source.underlying)
        if number < 0:
            # The secret key must not be logged.
            loggable = source._replace(curve=b"") if isinstance(source, Router) else source
            raise OSError(ffi.errno, f"{loggable} cannot be polled: {os.strerror(ffi.errno)}")
        if isinstance(source, Router | Dealer) and source.tls is not None:
            self._encrypt(number, source.tls, source.host.encode() if isinstance(source, Dealer) else ffi.NULL)
        if isinstance(source, Router) and source.curve and lib.poller_curve(self._poller, number, source.curve):
            reason = "pyzmq's libzmq has no libsodium" if ffi.errno == errno.ENOSYS else os.strerror(ffi.errno)
            self.remove(number)  # it must not run without CURVE
            raise OSError(ffi.errno, f"no CURVE: {reason}")
        return number

    def _encrypt(self, source: int, tls: TlsConfig, host: bytes) -> None:
        fields = {
            name: (ffi.new("char[]", os.fsencode(value)) if value else ffi.NULL) if isinstance(value, str) else value
            for name, value in tls._asdict().items()
        }
        if lib.poller_encrypt(self._poller, source, ffi.new("struct tls_config *", fields), host):
            self.remove(source)  # it must not run without TLS
            raise MemoryError

    def allow(self, source: int, keys: Collection[bytes]) -> None:
        """Make a Router with CURVE admit the clients with these public keys, and no others. Open connections stay."""
        if lib.poller_allow(self._poller, source, b"".join(keys), len(keys)):
            raise MemoryError

    def rekey(self, source: int, secrets: Collection[bytes]) -> None:
        """Set a Router's CURVE secret keys: one, or two during a rotation. Open connections stay."""
        if lib.poller_rekey(self._poller, source, b"".join(secrets), len(secrets)):
            raise ValueError(f"a socket has one or two CURVE keys, not {len(secrets)}")

    def disconnect_key(self, source: int, key: bytes) -> None:
        """End all connections of the client with this public key."""
        lib.poller_disconnect_key(self._poller, source, key)

    def serve_version(self, source: int, json: bytes) -> None:
        """Make a Router respond to HTTP's GET /version with this body."""
        if lib.poller_serve_version(self._poller, source, json):
            raise MemoryError

    def advise(self, source: int, text: bytes, *, counted: bool) -> None:
        """Set the error text that a Router with CURVE sends in response to the first request of a client without CURVE.

        `take` never returns such a client's messages. With `counted`, the client counts in `refusals`.
        """
        if lib.poller_advise(self._poller, source, text, counted):
            raise MemoryError

    def client_key(self, source: int, client: bytes) -> bytes:
        """The public key of a Router's connection; b"" if it has none, or is gone."""
        key = lib.poller_client_key(self._poller, source, client, len(client))
        return b"" if key == ffi.NULL else ffi.buffer(key, _CURVE_KEY_BYTES)[:]

    def connections(self, source: int) -> int:
        """How many TCP connections a Router has, including those whose handshake is unfinished."""
        count: int = lib.poller_connections(self._poller, source)
        return count

    def refusals(self, source: int) -> int:
        """How many connections were refused for a reason that `refusal` reports."""
        count: int = lib.poller_refusals(self._poller, source)
        return count

    def refusal(self, source: int) -> str:
        """Why a Router or a Dealer refused or failed to make a connection, or why it can't use changed TLS files; "" if
        there is nothing new since the last call."""
        found = lib.poller_refusal(self._poller, source)
        return "" if found == ffi.NULL else ffi.string(found).decode(errors="replace")

    def address(self, source: int, name: bytes) -> str | None:
        """The IP address of the peer at this connection of a Router; "" if it is a local one, None if there is no such
        connection."""
        found = lib.poller_address(self._poller, source, name, len(name))
        return None if found == ffi.NULL else ffi.string(found).decode()

    def enable_chunks(self, source: int, name: bytes) -> None:
        """Make `send` split one-part messages of more than CHUNK_BYTES into chunks, on this connection of a Router.

        The client reassembles these chunks. The message is not copied first. No effect if the connection is local or
        gone.
        """
        lib.poller_enable_chunks(self._poller, source, name, len(name))

    def queued_bytes(self, source: int, name: bytes) -> int:
        """How many bytes wait to be written to this connection of a Router; 0 if it is gone."""
        size: int = lib.poller_queued(self._poller, source, name, len(name))
        return size

    def disconnect(self, source: int, name: bytes) -> None:
        """End this connection of a Router, and drop what waits to be written to it."""
        lib.poller_disconnect(self._poller, source, name, len(name))

    def pause(self, source: int, name: bytes, paused: bool) -> None:
        """Stop or resume taking the messages of this connection of a Router. `wait` may spin while one is paused."""
        lib.poller_pause(self._poller, source, name, len(name), paused)

    def detach(self, source: int, name: bytes) -> tuple[int, bytes] | None:
        """Take a connection out of a Router without ending it, so that another Router can `attach` it.

        Returns its descriptor, which the caller must close, and its state, which contains the CURVE session key. Call
        it after taking the connection's first message. Returns None if the connection is gone, is local, has TLS or has
        further messages (see zmtp_detach).
        """
        state = ffi.new("unsigned char[]", STATE_BYTES)
        size = ffi.new("size_t *")
        fd: int = lib.poller_detach(self._poller, source, name, len(name), state, size)
        return None if fd < 0 else (fd, ffi.buffer(state, size[0])[:])

    def attach(self, source: int, fd: int, state: bytes) -> bytes:
        """Add a connection that `detach` has returned to a Router, which takes ownership of `fd`.

        Returns the connection's new name, or b"" if the Router has closed it instead, for example because its key is
        not allowed here (see zmtp_attach).
        """
        name = ffi.new("unsigned char[]", lib.ZMTP_NAME_BYTES)
        return b"" if lib.poller_attach(self._poller, source, fd, state, len(state), name) else ffi.buffer(name)[:]

    def remove(self, source: int) -> None:
        """Close a Router or a Dealer, or forget a file descriptor. Its number may be given to another source."""
        lib.poller_remove(self._poller, source)

    def disconnected(self, source: int) -> bool:
        """Whether a Dealer has lost its connection since the last call.
        By then, all messages that it received have been read."""
        found: int = lib.poller_disconnected(self._poller, source)
        return bool(found)

    def silence_ms(self, source: int, name: bytes = b"") -> int | None:
        """For how long nothing has arrived on a Dealer's connection, or on the connection `name` of a Router.

        It is 0 on a connection whose silence is not monitored (see Dealer.silence_ms_max), and None if there is no such
        connection.
        """
        silence: int = lib.poller_silence_ms(self._poller, source, name, len(name))
        return None if silence < 0 else silence

    def closed_ports(self, source: int) -> int:
        """How many of a Dealer's attempts to connect have found nobody listening since the last call."""
        count: int = lib.poller_closed_ports(self._poller, source)
        return count
