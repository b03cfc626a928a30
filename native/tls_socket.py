"""Blocking server sockets over native/src/tls/tls_socket.h. Python's ssl cannot apply the rules of
native/src/tls/tls_trust.h."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Mapping
from typing import Any

from native import tls_survey
from native._edge import ffi, lib

_LOCK = threading.RLock()
"""The lock that is held while TLS files are read, and during each step of a handshake."""


def survey() -> list[tls_survey.State]:
    """Describe the TLS files that the servers of this process have loaded. The process must have no Edge, the gateway's
    native server (native/edge.py)."""
    with _LOCK:
        return tls_survey.survey(ffi, lib)


def own_refusal(config: Mapping[str, str | int], *, as_server: bool) -> str:
    """Why a peer with the same TLS settings `config` would refuse the certificate in them; "" if it would accept it.

    With `as_server` the certificate is checked as a server's, and otherwise as a client's.
    """
    fields = tls_survey.fields(ffi, config)
    with _LOCK:
        reason = lib.tls_own_refusal(ffi.new("struct tls_config *", fields), as_server)
    return str(ffi.string(reason).decode())


def _free(server: Any) -> None:
    with _LOCK:
        lib.tls_server_free(server)


class TlsServer:
    """The certificate, key and CAs of one port, which `wrap` applies to accepted connections. Thread-safe.

    `config` has fields of the C struct tls_config; "" stands for NULL.
    """

    def __init__(self, config: Mapping[str, str | int]) -> None:
        fields = tls_survey.fields(ffi, config)
        server = lib.tls_server_new(ffi.new("struct tls_config *", fields))
        if server == ffi.NULL:
            raise MemoryError
        self._server = ffi.gc(server, _free)
        self.error = ""  # why the last wrap() could not use the current files

    def wrap(self, connection: socket.socket) -> TlsSocket | None:
        """Take over a connection, after reading the files if they have changed. Returns None if the files have never
        been usable; the caller then still owns the connection."""
        with _LOCK:
            tls = lib.tls_server_accept(self._server, connection.fileno())
            self.error = ffi.string(lib.tls_server_error(self._server)).decode(errors="replace")
        return None if tls == ffi.NULL else TlsSocket(self, ffi.gc(tls, lib.tls_socket_free), connection.detach())


class TlsSocket(socket.socket):
    """A TLS connection for one thread, with a timeout that must not be None. It supports handshake, recv, sendall and
    shutdown. They raise TimeoutError, ConnectionResetError if the client has gone, and ConnectionAbortedError with the
    reason if TLS fails."""

    def __init__(self, server: TlsServer, tls: Any, fd: int) -> None:
        super().__init__(fileno=fd)
        self._server = server
        self._tls = tls
        self._established = False
        self.settimeout(0)

    def handshake(self) -> None:
        self._run(lib.TLS_HANDSHAKE, ffi.NULL, 0, self._deadline())
        self._established = True

    def check_origin(self, address: str) -> None:
        """Raise ConnectionAbortedError if the client's certificate names only hosts other than `address`.

        This can wait for DNS, up to the socket's timeout, and raises the same error if that time runs out. A socket
        without a timeout does not wait.
        """
        result = lib.tls_socket_origin(self._tls, address.encode())
        is_good = result == lib.TLS_ORIGIN_GOOD
        if result >= 0:
            # The verdict is not known yet. `result` is a pipe, on which it arrives as one byte.
            with open(result, "rb", buffering=0) as pipe:
                poll = select.poll()
                poll.register(pipe, select.POLLIN)
                is_good = bool(poll.poll(1000 * (self.gettimeout() or 0))) and pipe.read(1) == b"\1"
        if not is_good:
            raise ConnectionAbortedError("its certificate is for other hosts than this")

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        if flags:
            raise NotImplementedError("TLS has no flags for recv")
        buffer = bytearray(size)
        return bytes(buffer[: self._run(lib.TLS_READ, ffi.from_buffer(buffer), size, self._deadline())])

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        buffer = ffi.from_buffer(data)
        sent = 0
        deadline = self._deadline()
        while sent < len(buffer):
            sent += self._run(lib.TLS_WRITE, buffer + sent, len(buffer) - sent, deadline)

    def shutdown(self, how: int, /) -> None:
        """Send close_notify if that is possible at once. The client's is not awaited."""
        if self._established:
            self._established = False
            lib.tls_socket_step(self._tls, lib.TLS_CLOSE, ffi.NULL, 0, ffi.new("const char **"))
        super().shutdown(how)

    def _unsupported(self, *arguments: Any) -> Any:
        raise NotImplementedError("this method of a socket would bypass TLS")

    send = sendto = sendmsg = sendfile = recv_into = recvfrom = recvfrom_into = recvmsg = _unsupported  # type: ignore[assignment]

    def _deadline(self) -> float:
        timeout = self.gettimeout()
        assert timeout is not None, "OpenSSL would block, perhaps with the server's lock"
        return time.monotonic() + timeout

    def _run(self, operation: int, buffer: Any, size: int, deadline: float) -> int:
        """Perform one TLS handshake, read or write, and wait for the socket until `deadline` whenever OpenSSL needs to.

        Returns the number of bytes that a read or a write has transferred.
        """
        reason = ffi.new("const char **")
        while True:
            if self._established:
                result: int = lib.tls_socket_step(self._tls, operation, buffer, size, reason)
            else:
                with _LOCK:
                    result = lib.tls_socket_step(self._tls, operation, buffer, size, reason)
            if result >= 0:
                return result
            if result == lib.TLS_FAILED:
                self._established = False
                if reason[0] == ffi.NULL:
                    raise ConnectionResetError("the client has closed the connection")
                raise ConnectionAbortedError(ffi.string(reason[0]).decode())
            poll = select.poll()
            poll.register(self, select.POLLIN if result == lib.TLS_WANTS_READ else select.POLLOUT)
            left = deadline - time.monotonic()
            if left <= 0 or not poll.poll(left * 1000):
                raise TimeoutError("timed out")
