"""The noisy clients that also run through the native protocol, with the specification and the result of
etcdload/noise.go. Each connection has a thread. Responses are not parsed."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kvorum import Client
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method
from ops.bench.nativeload import ERRORS_KEPT, emit, key

RANGES: dict[str, dict[str, Any]] = {
    "lists": {},
    "abandoned": {"limit": 1, "sort_target": "MOD", "sort_order": "DESCEND"},
    "oldest": {"limit": 1, "sort_target": "CREATE", "sort_order": "ASCEND"},
}


def flood(spec: dict[str, Any], end: float) -> list[str]:
    """Run one connection's share of the workers. Returns the error of each finished call, "" for a success."""
    request = pb.RangeRequest(key=key(0), range_end=key(spec["keys"]), **RANGES[spec["workload"]]).SerializeToString()
    outcomes: list[str] = []

    def finished(call: Call) -> None:
        outcomes.append("" if call.error is None else str(call.error))

    with Client(spec["endpoints"][0], discover=False, timeout=spec["timeout_seconds"]) as client:
        while (left := end - time.monotonic()) > 0:
            for _ in range(spec["clients"] // spec["connections"] - client.inflight):
                client.submit(Method.RANGE, request, finished, idempotent=True)
            client.drive(left)
        return outcomes.copy()  # closing the client fails the pending calls


def main(spec: dict[str, Any]) -> None:
    end = time.monotonic() + spec["window_seconds"]
    with ThreadPoolExecutor(spec["connections"]) as pool:
        floods = [pool.submit(flood, spec, end) for _ in range(spec["connections"])]
    outcomes = [outcome for each in floods for outcome in each.result()]
    errors = list(filter(None, outcomes))
    rate = (len(outcomes) - len(errors)) / spec["window_seconds"]
    emit({"event": "result", "per_second": rate, "errors": len(errors), "first_errors": errors[:ERRORS_KEPT]})


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
