"""The share of a node's CPU time that the metrics of native calls take: `python -m ops.bench.call_metrics`.

For each size of a batch, one client drives a single node with puts and with gets of a small value. The meter's time for
such batches is measured in this process, because a difference of 1 % between two runs of a node is lost in the noise.
The meter runs in the apply process, so its share there is the loss of rate if apply is the bottleneck.
"""

from __future__ import annotations

import argparse
import itertools
import json
import tempfile
import time
from pathlib import Path

import zmq

from cluster.runtime import native_calls
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.call_meter import CallMeter
from native.call_tracker import CallTracker
from ops.bench.systems import Kvorum, cpu_seconds, running

REQUESTS = {
    Method.PUT: pb.PutRequest(key=b"key", value=bytes(256)).SerializeToString(),
    Method.RANGE: pb.RangeRequest(key=b"key").SerializeToString(),
}


def batch(method: Method, kind: Kind, size: int) -> bytes:
    return b"".join(wire.encode(method, kind, 0, id + 1, REQUESTS[method]) for id in range(size))


def meter_seconds(method: Method, size: int) -> float:
    """The meter's CPU time for one batch and its responses, as the apply process calls it."""
    tracker = CallTracker(0.3, [method], lambda _: "")
    meter = CallMeter(native_calls.open_rows(None), native_calls.BOUNDS_SECONDS, lambda _: "10.0.0.1", tracker)
    requests, responses, rounds = batch(method, Kind.CALL, size), batch(method, Kind.REPLY, size), 200_000 // size
    began = time.process_time()
    for _ in itertools.repeat(None, rounds):
        meter.received(b"client", requests, time.monotonic())
        meter.sent(b"client", responses, time.monotonic() + 0.005)
    return (time.process_time() - began) / rounds


def apply_seconds(client: zmq.Socket[bytes], pid: int, method: Method, size: int, seconds: float) -> float:
    """The CPU time of the apply process for one batch and its responses."""
    requests, rounds, began, until = batch(method, Kind.CALL, size), 0, cpu_seconds([pid]), time.monotonic() + seconds
    while time.monotonic() < until:
        client.send(requests)
        responses: list[wire.Record] = []
        while len(responses) < size:
            responses += wire.decode(client.recv())
        if failed := [each for each in responses if each.status]:
            raise RuntimeError(failed[0].payload.decode())
        rounds += 1
    return (cpu_seconds([pid]) - began) / rounds


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.call_metrics", description=__doc__, allow_abbrev=False)
    parser.add_argument("--seconds", type=float, default=2, help="of load for each row")
    seconds = parser.parse_args().seconds
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        running(Kvorum(), 1, Path(directory)) as cluster,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as client,
    ):
        pid = json.loads(next(Path(directory).rglob("pids.json")).read_text())["apply"]
        client.linger, client.rcvtimeo = 0, 30_000
        client.connect(cluster.endpoints[0])
        print("method  batch  meter ns/call  apply ns/call   share")
        for method, size in itertools.product(REQUESTS, (1, 16, 256)):
            meter, apply = meter_seconds(method, size), apply_seconds(client, pid, method, size, seconds)
            print(
                f"{method.name:6} {size:6} {1e9 * meter / size:14.0f} {1e9 * apply / size:14.0f} {meter / apply:7.1%}"
            )


if __name__ == "__main__":
    main()
