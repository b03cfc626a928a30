"""Tells a native client that has dialed the metrics port where the native port is.

kubeadm serves etcd's metrics on port 2381, the default endpoint of native clients. The native port then moves, and this
is how those clients find it (kvorum/keys.py). Only as much of ZMTP 3.0 (rfc.zeromq.org/spec/23) is implemented as it
takes to fail the client's first call (Hello), also on a port that otherwise has TLS.
"""

from __future__ import annotations

import socket
import struct
import time

from kvorum import wire
from kvorum.errors import Code

FRAME_BYTES_MAX = 4096
_GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(52, b"\0")
_MECHANISM = slice(12, 32)
_READY = b"\x04\x1c\x05READY\x0bSocket-Type\0\0\0\x06ROUTER"
_LONG = 2
_COMMAND = 4


def serve(connection: socket.socket, advice: bytes, seconds: float) -> bool:
    """If the client speaks ZMTP, fail its first call with `advice`. Otherwise read nothing, and return False.

    Raises OSError if the client disconnects or needs more than `seconds`.
    """
    deadline = time.monotonic() + seconds

    def read(size: int) -> bytes:
        data = b""
        while len(data) < size:
            if (left := deadline - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            connection.settimeout(left)
            if not (chunk := socket.socket.recv(connection, size - len(data))):  # socket.socket's methods bypass TLS
                raise ConnectionResetError("the client has closed the connection")
            data += chunk
        return data

    # A ZMTP greeting begins with 0xFF, which neither HTTP nor TLS does.
    if socket.socket.recv(connection, 1, socket.MSG_PEEK) != _GREETING[:1]:
        return False
    socket.socket.sendall(connection, _GREETING[: _MECHANISM.start])
    # Only the NULL mechanism is implemented, so a client that uses CURVE gets no advice.
    if read(len(_GREETING))[_MECHANISM] != _GREETING[_MECHANISM]:
        return True
    socket.socket.sendall(connection, _GREETING[_MECHANISM.start :] + _READY)
    flags = _COMMAND
    body = b""
    while flags & _COMMAND:  # skip commands, such as READY, up to the first message
        flags = read(1)[0]
        size = int.from_bytes(read(8 if flags & _LONG else 1))
        if size > FRAME_BYTES_MAX:
            return True
        body = read(size)
    if len(body) >= wire.HEADER.size:
        _, method, _, _, id = wire.HEADER.unpack_from(body)
        reply = wire.encode(method, wire.Kind.REPLY, Code.PERMISSION_DENIED, id, advice)
        socket.socket.sendall(connection, struct.pack(">BQ", _LONG, len(reply)) + reply)
        read(FRAME_BYTES_MAX)  # until the client closes: it could report a disconnect before it reads the reply
    return True
