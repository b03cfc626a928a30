"""Maps the headers of a JSON request to gRPC metadata, as grpc-gateway does: Authorization, Grpc-Metadata-* and
Grpc-Timeout.

Deadlines are counted in ticks and can fire up to one tick late.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from math import ceil
from typing import NamedTuple, Protocol

from native import edge


class Metadata(NamedTuple):
    """The gRPC metadata of a request."""

    flags: int  # enum edge_flag
    token: bytes  # the value of the `token` metadata, or else of `authorization`
    ticks: int | None  # ticks until the deadline; 0 if it has passed, None without a deadline
    timeout_seconds: float | None = None


class BadTimeout(ValueError):
    """The Grpc-Timeout header of a request is invalid."""


_UNITS = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_TOKENS = (
    ("grpc-metadata-token", edge.TOKEN),
    ("authorization", edge.AUTHORIZATION),
    ("grpc-metadata-authorization", edge.AUTHORIZATION),
)
_TIMEOUT = re.compile(r"[+-]?[0-9]{1,18}[HMSmun]")
DEADLINE_EXCEEDED = b"context deadline exceeded"


def metadata_of(headers: Mapping[str, str], tick_seconds: float) -> Metadata:
    """The gRPC metadata in a request's headers. Raises BadTimeout."""
    flags = edge.HAS_LEADER if headers.get("grpc-metadata-hasleader") == "true" else 0
    token = b""
    for name, flag in _TOKENS:
        if name in headers:
            token = headers[name].encode("latin-1")
            flags = flags | flag
            break
    text = headers.get("grpc-timeout", "")
    if not text:
        return Metadata(flags, token, None)
    if not _TIMEOUT.fullmatch(text):
        raise BadTimeout(f"invalid grpc-timeout: {text}")
    seconds = int(text[:-1]) * _UNITS[text[-1]]
    if seconds <= 0:
        return Metadata(flags, token, 0 if seconds else None)  # a timeout of 0 means none, as in etcd
    return Metadata(flags, token, ceil(seconds / tick_seconds), seconds)


class TimedCall(Protocol):
    def on_deadline(self) -> None: ...


class Deadlines:
    """Tracks call deadlines, and calls `on_deadline` when one passes."""

    def __init__(self) -> None:
        self._ticks = 0
        self._waiting: dict[int, dict[TimedCall, None]] = {}

    def __len__(self) -> int:
        return sum(len(waiting) for waiting in self._waiting.values())

    def add(self, call: TimedCall, ticks: int | None) -> int:
        """Give `call` a deadline in `ticks` ticks. Returns the deadline's tick, for `remove`; 0 if `ticks` is None."""
        if ticks is None:
            return 0
        by = self._ticks + ticks + 1
        self._waiting.setdefault(by, {})[call] = None
        return by

    def remove(self, call: TimedCall, by: int) -> None:
        waiting = self._waiting.get(by)
        if waiting is not None:
            waiting.pop(call, None)
            if not waiting:
                del self._waiting[by]

    def tick(self) -> None:
        self._ticks += 1
        for call in list(self._waiting.get(self._ticks, ())):
            call.on_deadline()
