"""The bytes of ZMTP's heartbeats."""

from __future__ import annotations

from tests.support.zmtp import COMMAND, GREETING, frame

PONG = frame(b"\4PONG", COMMAND)
EMPTY = frame(b"")
HANDSHAKE_BYTES = 64 + 43


def greeting(major: int, minor: int) -> bytes:
    """A greeting that announces this version of ZMTP."""
    return GREETING[:10] + bytes([major, minor]) + GREETING[12:]


def ping(tenths: int) -> bytes:
    return frame(b"\4PING" + tenths.to_bytes(2, "big"), COMMAND)
