"""A real node counts each native call once, and none of those that come through its gateway."""

from __future__ import annotations

import json
import re
import urllib.request
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import zmq

from cluster.cli import local
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.system.harness.cluster import Cluster, eventually


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("one"), nodes=1) as cluster:
        yield cluster


def ended(cluster: Cluster) -> Counter[str]:
    found = re.findall(r'^kvorum_native_calls_total{code="(\w+)",method="(\w+)".* (\d+)$', page(cluster), re.M)
    return Counter({f"{method} {code}": int(count) for code, method, count in found})


def page(cluster: Cluster) -> str:
    return cluster.http(0, "/metrics")[1]


def reported(cluster: Cluster) -> dict[str, float]:
    """The metrics that `kvorumctl top` gets."""
    status = cluster.request(0, Method.STATUS, pb.StatusRequest(metrics=True))
    assert isinstance(status, pb.StatusResponse)
    return {each.name: each.value for each in status.metrics}


@contextmanager
def connected(cluster: Cluster, step: int) -> Iterator[zmq.Socket[bytes]]:
    with zmq.Context() as context, context.socket(zmq.DEALER) as client:
        client.linger, client.rcvtimeo = 0, 30_000
        client.connect(f"tcp://127.0.0.1:{cluster.places[0].port + step}")
        yield client


def test_calls_and_streams_are_counted_by_method_and_code(one: Cluster) -> None:
    before = ended(one)
    body = json.dumps({"key": "aw=="}).encode()
    urllib.request.urlopen(f"http://{one.gateway(0)}/v3/kv/put", body, timeout=30).close()
    future = pb.RangeRequest(key=b"k", revision=1 << 40).SerializeToString()
    with connected(one, local.STEP_NATIVE) as client:
        client.send(wire.encode(Method.PUT, Kind.CALL, 0, 1, pb.PutRequest(key=b"k").SerializeToString()))
        client.send(wire.encode(Method.PUT, Kind.CALL, 0, 2, b"") + wire.encode(Method.RANGE, Kind.CALL, 0, 3, future))
        client.send(wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 0, 4, b"\n\1k"))
        client.send(wire.encode(Method.RANGE_STREAM, Kind.STREAM_OPEN, 0, 5, future))
        client.send(wire.encode(200, Kind.CALL, 0, 6, b""))
        client.send(b"malformed")
        expected = Counter(
            ["Put OK", "Put InvalidArgument", "Range OutOfRange", "RangeStream OK", "RangeStream OutOfRange"]
        ) + Counter(["unknown Unimplemented", "unknown Internal"])
        eventually(lambda: ended(one) - before == expected)
    assert one.metric(0, 'kvorum_native_call_duration_seconds_count{method="Put",type="unary"}') == 2
    assert reported(one)["kvorum_native_calls_failed_total"] == 1


def test_the_checks_of_idle_clients_do_not_lower_the_mean_latency(one: Cluster) -> None:
    before = ended(one)
    timed_before = reported(one)["kvorum_native_call_duration_seconds_count"]
    with connected(one, local.STEP_NATIVE) as client:
        client.send(b"".join(wire.encode(Method.AUTH_STATUS, Kind.CALL, 0, id, b"") for id in range(1, 21)))
        eventually(lambda: (ended(one) - before)["AuthStatus OK"] == 20)
    timed = reported(one)["kvorum_native_call_duration_seconds_count"] - timed_before
    assert timed == 1  # the first Status


def test_a_watch_stream_ends_by_an_error_by_its_client_or_with_its_connection(one: Cluster) -> None:
    before = ended(one)
    with connected(one, local.STEP_WATCH) as client:
        client.send(b"".join(wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, id, b"") for id in (1, 2, 3)))
        client.send(wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 0, 1, b""))
        client.send(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 2, b"\xff"))
        eventually(lambda: ended(one) - before == {"Watch Canceled": 1, "Watch Internal": 1})
    eventually(lambda: ended(one) - before == {"Watch Canceled": 2, "Watch Internal": 1})
    assert one.metric(0, 'kvorum_native_calls_started_total{method="Watch",type="stream"}') == 3


def test_a_watch_stream_that_loses_the_leader_ends_as_unavailable(tmp_path: Path) -> None:
    """Its stream-close follows its last progress notification in one batch."""
    options = pb.WatchStreamOptions(require_leader=True).SerializeToString()
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
    with Cluster(tmp_path, nodes=2) as pair, connected(pair, local.STEP_WATCH) as client:
        client.send(wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 1, options))
        client.send(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, create))
        client.recv()
        pair.destroy(1)
        eventually(lambda: ended(pair)["Watch Unavailable"] == 1)
