"""The load program of ops/bench/bindings.py for Python: puts through one client, with or without exactly-once writes.

It uses submit() and drive(), the fastest way to call, so that the client's own cost hides as little as possible.
"""

from __future__ import annotations

import argparse
import itertools
import json
import time

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method

KEYS = 10_000


def put_for(client: kvorum.Client, in_flight: int, value: bytes, warmup: float, seconds: float) -> int:
    """Returns the number of puts that completed in the `seconds` after the warm-up."""
    requests = itertools.cycle(
        [pb.PutRequest(key=b"bench/%08d" % n, value=value).SerializeToString() for n in range(KEYS)]
    )
    begin = time.monotonic() + warmup
    end = begin + seconds
    calls = 0
    failures: list[str] = []

    def completed(call: Call) -> None:
        nonlocal calls
        if call.error is not None or pb.PutResponse.FromString(call.reply).header.revision <= 0:
            failures.append(str(call.error or "no revision"))
        elif (now := time.monotonic()) < end:
            calls += now >= begin
            client.submit(Method.PUT, next(requests), completed)

    for _ in range(in_flight):
        client.submit(Method.PUT, next(requests), completed)
    while client.inflight and not failures:
        client.drive(1.0)
    if failures:
        raise SystemExit(f"a put failed: {failures[0]}")
    return calls


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.pythonload")
    parser.add_argument("--client", choices=("kvorum", "at-most-once"), required=True)
    parser.add_argument("--operation", choices=("put",), required=True)
    parser.add_argument("--endpoints", required=True)
    for name, kind in ("in-flight", int), ("value-bytes", int), ("warmup", float), ("seconds", float):
        parser.add_argument(f"--{name}", type=kind, required=True)
    options = parser.parse_args()
    with kvorum.client(options.endpoints, shuffle=False, exactly_once=options.client == "kvorum") as client:
        calls = put_for(client, options.in_flight, b"v" * options.value_bytes, options.warmup, options.seconds)
    print(json.dumps({"client": options.client, "operation": "put", "calls": calls, "seconds": options.seconds}))


if __name__ == "__main__":
    main()
