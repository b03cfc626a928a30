"""The bytes of ZMTP's heartbeats."""

from __future__ import annotations

from tests.support.zmtp import COMMAND, frame

PONG = frame(b"\4PONG", COMMAND)
HANDSHAKE_BYTES = 64 + 43


def ping(tenths: int) -> bytes:
    return frame(b"\4PING" + tenths.to_bytes(2, "big"), COMMAND)
