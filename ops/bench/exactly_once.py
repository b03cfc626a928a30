"""What exactly-once writes cost: the Python client's put rate with and without a session, on three members.

    python -m ops.bench.exactly_once [--pairs 150]

The difference is smaller than the drift of a shared machine, so two clients take turns in short bursts, in alternating
order. They use submit() and drive(), the fastest way to call, so that the client's own cost hides as little as
possible.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import time
from collections.abc import Iterator

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method
from ops.bench.systems import REPORTS, Kvorum, running
from ops.bench.workloads import IN_FLIGHT

KEYS = 10_000
VALUE_BYTES = 256
BURST_PUTS = 4096
GOAL = 0.9


def burst(client: kvorum.Client, requests: Iterator[bytes]) -> float:
    """Returns the seconds that BURST_PUTS puts take."""
    unsent = BURST_PUTS - IN_FLIGHT
    failures: list[str] = []

    def completed(call: Call) -> None:
        nonlocal unsent
        if call.error is not None or pb.PutResponse.FromString(call.reply).header.revision <= 0:
            failures.append(str(call.error or "no revision"))
        elif unsent:
            unsent -= 1
            client.submit(Method.PUT, next(requests), completed)

    start = time.monotonic()
    for _ in range(IN_FLIGHT):
        client.submit(Method.PUT, next(requests), completed)
    while client.inflight and not failures:
        client.drive(1.0)
    if failures:
        raise SystemExit(f"a put failed: {failures[0]}")
    return time.monotonic() - start


def measure(endpoint: str, pairs: int) -> list[tuple[float, float]]:
    """Returns the seconds of each pair of bursts: with a session, and without."""
    value = b"v" * VALUE_BYTES
    puts = [pb.PutRequest(key=b"bench/%08d" % n, value=value).SerializeToString() for n in range(KEYS)]
    requests, found = itertools.cycle(puts), []
    with (
        kvorum.client(endpoint, discover=False) as exact,
        kvorum.client(endpoint, discover=False, exactly_once=False) as plain,
    ):
        for number in range(pairs + 1):
            seconds = {client: burst(client, requests) for client in (exact, plain)[:: -1 if number % 2 else 1]}
            found.append((seconds[exact], seconds[plain]))
    return found[1:]  # the first pair connects


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.exactly_once", description="the cost of sessions")
    parser.add_argument("--pairs", type=int, default=150, help="of bursts, spread over the members (default 150)")
    options = parser.parse_args()
    if options.pairs < 3:
        parser.error("--pairs must be at least 3")
    REPORTS.mkdir(parents=True, exist_ok=True)
    with running(Kvorum(), 3, REPORTS) as cluster:
        pairs = [pair for endpoint in cluster.endpoints for pair in measure(endpoint, options.pairs // 3)]
    exact, plain = (BURST_PUTS * len(pairs) / sum(side) for side in zip(*pairs, strict=True))
    low, ratio, high = statistics.quantiles([without / within for within, without in pairs], n=4)
    print(f"puts/s: {exact:,.0f} with a session, {plain:,.0f} without")
    print(f"ratio: median {ratio:.2f}, quartiles {low:.2f} and {high:.2f}")
    print(f"goal {GOAL}: {'met' if ratio >= GOAL else 'missed'}")


if __name__ == "__main__":
    main()
