"""A connection to the request port becomes one to the watch port. The clients are plain sockets of libzmq."""

from __future__ import annotations

import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest
import zmq

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests.system.api.passed import create_watch, hello, passed_socket, say_hello
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import Cluster, eventually


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("passed"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def context() -> Iterator[zmq.Context[zmq.Socket[bytes]]]:
    made = zmq.Context()
    made.reconnect_ivl, made.sndtimeo = -1, 20_000
    yield made
    made.destroy(linger=0)


def connected(context: zmq.Context[zmq.Socket[bytes]], cluster: Cluster) -> zmq.Socket[bytes]:
    socket = context.socket(zmq.DEALER)
    socket.connect(f"tcp://{cluster.endpoint(0)}")
    return socket


def test_the_watch_process_serves_the_connection_also_after_apply_has_gone(context, cluster: Cluster) -> None:
    socket, response = passed_socket(lambda: connected(context, cluster))
    status = cluster.request(0, Method.STATUS, pb.StatusRequest())
    header = pb.ResponseHeader(cluster_id=status.header.cluster_id, member_id=status.header.member_id)
    timeline = cluster.request(0, Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL)).timeline
    assert timeline.id
    assert response == pb.HelloResponse(header=header, protocol=wire.PROTOCOL, watches=True, timeline=timeline)
    assert not create_watch(socket, b"key").canceled
    cluster.kill(0, "apply")
    with kvorum.client(cluster.endpoint(0), timeout=20.0) as client:
        client.put("key", "value")
    (event,) = pb.WatchResponse.FromString(next_batch(socket)[0].payload).events
    assert event.kv.value == b"value"
    socket.send(wire.encode(Method.RANGE, Kind.CALL, 0, 9, b""))
    assert next_batch(socket)[0].status == Code.UNIMPLEMENTED
    passed_socket(lambda: connected(context, cluster))  # by the new apply process


def test_other_hellos_with_watches_fail_and_leave_a_connection_for_calls(context, cluster: Cluster) -> None:
    status = wire.encode(Method.STATUS, Kind.CALL, 0, 2, b"")
    for batches, code in (
        ([hello(protocol=wire.PROTOCOL + 1)], Code.FAILED_PRECONDITION),
        ([hello() + status], Code.INVALID_ARGUMENT),
        ([status + hello()], Code.INVALID_ARGUMENT),
        ([status, hello()], Code.INVALID_ARGUMENT),
        ([hello(client="x" * 5000)], Code.INVALID_ARGUMENT),
    ):
        socket, codes = connected(context, cluster), dict[int, int]()
        for batch in batches:
            socket.send(batch)
        while len(codes) < len(wire.decode(b"".join(batches))):
            codes |= {record.method: record.status for record in next_batch(socket)}
        assert codes[Method.HELLO] == code
        socket.send(status)
        assert next_batch(socket)[0].status == 0


def test_a_json_client_cannot_give_the_gateways_connection_away(cluster: Cluster) -> None:
    def post(**fields: object) -> dict[str, object]:
        url = f"http://{cluster.gateway(0).removeprefix('http://')}/v3/kvorum/hello"
        with urllib.request.urlopen(url, json.dumps(fields).encode(), timeout=20) as response:
            return json.load(response)

    eventually(lambda: post(protocol=1))
    with pytest.raises(urllib.error.HTTPError) as refused:
        post(protocol=1, watches=True)
    with refused.value as response:
        assert json.load(response)["code"] == Code.INVALID_ARGUMENT
    assert post(protocol=1)["members"]


@pytest.mark.soak
def test_clients_do_not_wait_for_a_hung_watch_process(context, cluster: Cluster) -> None:
    passed_socket(lambda: connected(context, cluster))
    cluster.pause(0, "watch")
    try:
        first = context.socket(zmq.DEALER)
        monitor = first.get_monitor_socket(zmq.EVENT_DISCONNECTED)
        first.connect(f"tcp://{cluster.endpoint(0)}")
        first.send(hello())
        assert monitor.poll(20_000)
        assert say_hello(connected(context, cluster)).status == Code.UNAVAILABLE
    finally:
        cluster.resume()
    passed_socket(lambda: connected(context, cluster))
    cluster.kill(0, "watch")
    passed_socket(lambda: connected(context, cluster))


@pytest.mark.soak
def test_a_thousand_connections_at_once_leave_no_descriptor(context, cluster: Cluster) -> None:
    def sockets(process: str) -> int:
        return len(os.listdir(f"/proc/{cluster.pid(0, process)}/fd"))

    before = {process: sockets(process) for process in ("apply", "watch")}
    context.max_sockets = 4096
    clients = []
    for _ in range(1000):  # one handshake at a time, because their number is limited
        clients.append(context.socket(zmq.DEALER))
        clients[-1].immediate = 1
        clients[-1].connect(f"tcp://{cluster.endpoint(0)}")
        assert clients[-1].poll(20_000, zmq.POLLOUT)
    for client in clients:
        client.send(hello())
    for number, client in enumerate(clients):
        if status := next_batch(client)[0].status:
            assert status == Code.UNAVAILABLE
            client.close(linger=0)
            clients[number] = passed_socket(lambda: connected(context, cluster))[0]
    assert not any(create_watch(client, b"many").canceled for client in clients)
    eventually(lambda: sockets("apply") < before["apply"] + 5)
    for client in clients:
        client.close(linger=0)
    eventually(lambda: sockets("watch") < before["watch"] + 5)
