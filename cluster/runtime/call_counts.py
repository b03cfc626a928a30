"""Counts of the calls of etcd's API, by method and by the version of the client.

    edge (C) ──┐
    JSON API ──┴─ added up once a second ──▶ <metrics directory>/NAME.calls, JSON ──▶ supervisor, for /metrics

The *edge* is the gateway's C code that serves gRPC (native/edge.py).

Each *series* is a key and a row of numbers that only increase, so the rows of several gateways, or of a process and its
predecessor, are added element-wise. A metric set (cluster/runtime/metric_set.py) can't hold them, because the client
versions aren't known in advance.

The file is replaced atomically, so a reader sees a complete one. It outlives the gateway process, and the next one
continues the counts; those of the last second before a crash are lost.
"""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Mapping, Sequence

from cluster.runtime import atomic_file

Counts = dict[tuple[str, ...], list[int]]
"""The rows of counters by key. There are three kinds of key:

    ("client", "unary" or "stream", version)     the calls by clients of this API version
    ("method", type, path)                       a gRPC method's counters; the constants below name the columns
    ("bytes",)                                   message bytes received and sent, uncompressed and without framing
"""

STARTED = 0
"""The column of a method's row that counts started calls."""
RECEIVED = 1
"""The column of a method's row that counts received messages."""
SENT = 2
"""The column of a method's row that counts sent messages."""
ENDED = slice(3, 20)
"""The columns of a method's row that count completed calls, by gRPC status."""
LASTED = slice(20, 32)
"""The latency histogram in a method's row: a column for each of BOUNDS_SECONDS, and one for longer calls.

The wait for a lock or for leadership is not part of the duration, and a call with a very large response is not timed
(native/src/edge/edge.h).
"""
LASTED_MS = 32
"""The column of a method's row with the sum of the durations in its latency histogram, in milliseconds."""
BOUNDS_SECONDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

SLOW_METHODS = (
    *("Authenticate", "UserAdd", "UserChangePassword"),  # hash a password
    *("Compact", "Defragment", "Hash", "HashKV", "Snapshot"),  # process the whole store
    *("MemberAdd", "MemberPromote", "MemberRemove", "MoveLeader"),  # wait for other members
)
"""The methods that can take long on a healthy member, so that their duration is no measure of its latency."""


def path(metrics_directory: str, gateway: str) -> str:
    """The path of the file with the call counts of the process `gateway`."""
    return os.path.join(metrics_directory, f"{gateway}.calls")


def read(file: str) -> Counts:
    """The counts that a gateway process has written; empty if there is no such file yet."""
    try:
        with open(file, encoding="utf-8") as opened:
            return {tuple(key): row for key, row in json.load(opened)}
    except FileNotFoundError:
        return {}


def add(counts: Counts, more: Mapping[tuple[str, ...], Sequence[int]]) -> None:
    """Add the numbers of `more` to `counts`."""
    for key, row in more.items():
        known = counts.get(key)
        counts[key] = list(row) if known is None else [a + b for a, b in zip(known, row, strict=True)]


class CountsFile:
    """Writes the counts of a gateway process. If `file` is None, nothing is written."""

    def __init__(self, file: str | None) -> None:
        self._file = file
        self._earlier = read(file) if file else {}  # counts of earlier processes

    def write(self, since_start: Mapping[tuple[str, ...], Sequence[int]]) -> None:
        """Write the counts of this process, added to those of earlier ones. If the disk is full, the file stays as it
        is until the next call."""
        if self._file is None:
            return
        counts = dict(self._earlier)
        add(counts, since_start)
        try:
            atomic_file.replace(self._file, json.dumps(list(counts.items())).encode())
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
