"""Compares the put rates of two Python clients.

The differences are smaller than the drift of a shared machine, so the clients take turns in short bursts, in
alternating order. They use submit() and drive(), the fastest way to call, so that their own cost hides as little as
possible.
"""

from __future__ import annotations

import itertools
import os
import time
from collections.abc import Iterator

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method
from ops.bench.figures import Row
from ops.bench.order import in_turn
from ops.bench.workloads import IN_FLIGHT

PREFIX, END = b"bench/", b"bench0"
KEYS = 10_000
VALUE_BYTES = 256
BURST_PUTS = 4096
COLUMNS = ("without", "with", "")


def put_requests() -> Iterator[bytes]:
    """Endless encoded puts of random values. The count is prime, so a key gets another value each time."""
    values = itertools.cycle([os.urandom(VALUE_BYTES) for _ in range(10_007)])
    keys = itertools.cycle([PREFIX + b"%08d" % number for number in range(KEYS)])
    return (pb.PutRequest(key=key, value=value).SerializeToString() for key, value in zip(keys, values, strict=True))


def burst(client: kvorum.Client, requests: Iterator[bytes]) -> float:
    """Returns the seconds that BURST_PUTS puts take."""
    unsent = list(itertools.islice(requests, BURST_PUTS))
    failures: list[str] = []

    def completed(call: Call) -> None:
        if call.error is not None or pb.PutResponse.FromString(call.reply).header.revision <= 0:
            failures.append(str(call.error or "no revision"))
        elif unsent:
            client.submit(Method.PUT, unsent.pop(), completed)

    start = time.monotonic()
    for _ in range(IN_FLIGHT):
        client.submit(Method.PUT, unsent.pop(), completed)
    while client.inflight and not failures:
        client.drive(1.0)
    if failures:
        raise RuntimeError(f"a put failed: {failures[0]}")
    return time.monotonic() - start


def compare(title: str, without: kvorum.Client, with_: kvorum.Client, pairs: int) -> Row:
    """A row for a table with COLUMNS."""
    requests = put_requests()
    rates: dict[kvorum.Client, list[float]] = {without: [], with_: []}
    for number in range(pairs + 1):
        for client in in_turn((without, with_), number):
            rates[client].append(BURST_PUTS / burst(client, requests))
    return Row(title, "/s", rates[without][1:], rates[with_][1:], more_is_better=True)  # The first pair connects.
