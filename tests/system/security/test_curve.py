"""A node whose native ports need CURVE keys, with a relay in front of each."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from collections.abc import Iterator

import pytest
import zmq
from zmq.auth import load_certificate

import kvorum
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.conftest import environment
from tests.support import zmtp
from tests.support.curve_cluster import PORTS, CurveCluster
from tests.system.api.passed import create_watch, passed_socket, say_hello
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import eventually
from tests.system.harness.commands import kvorumctl_command


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CurveCluster]:
    with CurveCluster(tmp_path_factory.mktemp("curve")) as cluster:
        yield cluster


def test_calls_watches_and_broadcasts_show_nothing_on_the_wire(cluster: CurveCluster) -> None:
    key = cluster.key("first")
    with cluster.client(key) as client, cluster.client(key) as other:
        client.put("visible/key", "visible value")
        watches = [each.watch_prefix("visible/") for each in (client, client, other)]
        for number in range(20):
            client.put("visible/key", f"visible value {number}")
            for events, _ in watches:
                event = next(events)
                assert (event.key, event.value) == (b"visible/key", b"visible value %d" % number)
        for _, cancel in watches:
            cancel()
    for name, relay in cluster.relays.items():
        assert b"CURVE" in relay.seen[:128], name
        assert len(relay.seen) > 2000, name
        assert b"visible" not in relay.seen, name


def test_the_asyncio_client_has_keys_too(cluster: CurveCluster) -> None:
    key = cluster.key("asynchronous")

    async def use() -> bytes:
        options = {"curve_server_key": cluster.server, "curve_client_key": f"{key}_secret"}
        client = kvorum.aio.client(cluster.address("native"), timeout=20.0, **options)
        async with client, client.watch("async") as events:
            await client.put("async", "done")
            return (await anext(aiter(events))).value

    assert asyncio.run(use()) == b"done"


def test_every_libzmq_connects_with_its_own_options(cluster: CurveCluster) -> None:
    """Sockets of pyzmq, as any language's binding has them."""
    server, _ = load_certificate(cluster.server)
    key = cluster.key("libzmq")
    with cluster.client(key) as client:  # libzmq doesn't try again after a refusal, so both processes must know the key
        events, cancel = client.watch("libzmq")
        client.put("libzmq", "the node has read the key")
        next(events)
        cancel()
    public, secret = load_certificate(f"{key}_secret")
    context = zmq.Context()

    def connect(kind: int, port: str) -> zmq.Socket[bytes]:
        socket = context.socket(kind)
        socket.curve_serverkey, socket.curve_publickey, socket.curve_secretkey = server, public, secret
        socket.linger, socket.rcvtimeo = 0, 20_000
        socket.connect(cluster.address(port))
        return socket

    calls, watches = connect(zmq.DEALER, "native"), connect(zmq.DEALER, "watch")
    broadcasts = connect(zmq.SUB, "broadcast")
    create = pb.WatchCreateRequest(key=b"libzmq", broadcast=True)
    request = pb.WatchRequest(create_request=create).SerializeToString()
    for stream in (1, 2):  # the second watch of a key is offered the broadcast
        watches.send(
            wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, stream, b"")
            + wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, request)
        )
        (record,) = next_batch(watches)
        created = pb.WatchResponse.FromString(record.payload)
    broadcasts.subscribe(created.topic)
    assert broadcasts.recv().startswith(created.topic)  # it says where the broadcast stands
    calls.send(wire.encode(Method.PUT, Kind.CALL, 0, 7, pb.PutRequest(key=b"libzmq", value=b"x").SerializeToString()))
    (record,) = next_batch(calls)
    assert (record.id, record.status) == (7, 0)
    while b"libzmq" not in broadcasts.recv():
        pass
    context.destroy(linger=0)


def test_clients_without_an_allowed_key_learn_why(cluster: CurveCluster) -> None:
    """The node logs them with their address, and counts them."""
    refused = "kvorum_apply_refused_connections_total"
    before = cluster.metric(0, refused)
    stranger = cluster.key("stranger", allowed=False)
    for options, reason, logged in (
        ({}, "does not allow this client's CURVE key", "127.0.0.1: its key is not allowed: "),
        ({"curve_server_key": None, "curve_client_key": None}, "needs CURVE keys", "127.0.0.1: it does not use CURVE"),
        ({"curve_server_key": stranger}, "has another CURVE key", "or for another server's key"),
    ):
        error = errors.Unreachable if reason == "has another CURVE key" else errors.Refused
        with cluster.client(stranger, 3.0, **options) as client, pytest.raises(error, match=reason):
            client.get("a")
        eventually(lambda logged=logged: logged in cluster.log(0), what=logged)
    assert cluster.metric(0, refused) >= before + 3


def test_a_client_without_curve_is_not_passed_to_the_watch_process(cluster: CurveCluster) -> None:
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        socket.connect(cluster.address("native"))
        assert say_hello(socket).status == errors.Code.PERMISSION_DENIED


def test_a_removed_key_lets_in_no_new_connection(cluster: CurveCluster) -> None:
    key = cluster.key("leaving")
    with cluster.client(key) as client:
        client.put("a", "1")
        (cluster.allowed / key.name).unlink()

        def is_refused() -> bool:
            with cluster.client(key, 2.0) as late:
                try:
                    late.get("a")
                except errors.Refused as error:
                    return "does not allow" in error.text
            return False

        eventually(is_refused)
        assert client.get("a")[0] == b"1", "the open connection stays"


def test_kvorumctl_has_keys_by_flags_and_environment(cluster: CurveCluster) -> None:
    key = cluster.key("ctl")
    command = kvorumctl_command(cluster.address("native"))
    flags = ["--curve-server-key", str(cluster.server), "--curve-client-key", f"{key}_secret"]

    def run(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        env = environment(**variables)
        return subprocess.run([*command, *words], env=env, capture_output=True, text=True, timeout=60)

    eventually(lambda: run("put", "ctl", "value", *flags).stdout == "OK\n")
    variables = {"KVORUMCTL_CURVE_SERVER_KEY": str(cluster.server), "KVORUMCTL_CURVE_CLIENT_KEY": f"{key}_secret"}
    assert run("get", "ctl", **variables).stdout == "ctl\nvalue\n"
    assert "needs CURVE keys" in run("get", "ctl").stderr


@pytest.mark.parametrize("words", ["get a", "check health", "endpoint status --cluster"])
def test_kvorumctl_cannot_connect_with_a_refused_key(cluster: CurveCluster, words: str) -> None:
    key = cluster.key(f"refused-{words.split()[0]}", allowed=False)
    flags = [f"--curve-server-key={cluster.server}", f"--curve-client-key={key}_secret", "--command-timeout=2s"]
    command = [*kvorumctl_command(cluster.address("native")), *flags, *words.split()]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=60)
    assert (done.returncode, "does not allow this client's CURVE key" in done.stderr) == (2, True), done.stderr


@pytest.mark.soak
def test_junk_before_the_handshake_harms_nobody(cluster: CurveCluster) -> None:
    key = cluster.key("beside")
    curve = zmtp.GREETING.replace(b"NULL\0", b"CURVE")
    hello = b"\x05HELLO\x01\0" + bytes(72)
    junk = [data for _, data in zmtp.openings()]
    junk += [curve + zmtp.frame(hello + os.urandom(size), zmtp.COMMAND) for size in (0, 1, 119, 120, 121, 3000)]
    junk += [curve + zmtp.frame(b"\x08INITIATE" + os.urandom(300), zmtp.COMMAND)]
    junk += [curve + zmtp.frame(b"\x07MESSAGE" * 9)]
    pids = cluster.pids(0)
    with cluster.client(key) as client:
        client.put("junk", "0")
        for step in PORTS.values():
            connections = []
            for data in junk:
                connections.append(zmtp.connect(cluster.places[0].port + step))
                with contextlib.suppress(OSError):  # the node may have ended the connection already
                    connections[-1].sendall(data)
                client.put("junk", "1")
            for connection in connections:
                assert zmtp.is_dropped(connection, 20.0)
                connection.close()
    assert cluster.pids(0) == pids


def test_a_key_names_a_user(cluster: CurveCluster) -> None:
    """The last test, because it enables authentication. Ada has no password, and may use a to c."""
    root, ada, nobody = cluster.key("root", "root"), cluster.key("ada", "ada"), cluster.key("nobody")
    with cluster.client(root) as client:
        client.put("a", "1")
        for name in ("root", "ada"):
            client.add_role(name)
        client.add_user("root", "a password of root")
        client.add_user("ada", no_password=True)
        for name in ("root", "ada"):
            client.grant_role(name, name)
        client.grant_permission("ada", "readwrite", "a", "c")
        client.enable_auth()
        assert client.get("x")[0] is None
        with cluster.client(ada) as hers:
            hers.put("a", "hers")
            assert hers.get("a")[0] == b"hers"
            events, cancel = hers.watch("b")
            with zmq.Context() as context, passed_socket(lambda: cluster.dealer(context, ada))[0] as passed:
                assert create_watch(passed, b"x", 1).cancel_reason.endswith(errors.PermissionDenied.text)
                assert not create_watch(passed, b"b", 2).canceled
                hers.put("b", "seen")
                assert pb.WatchResponse.FromString(next_batch(passed)[0].payload).events[0].kv.value == b"seen"
            assert next(events).value == b"seen"
            cancel()
            for refused in (lambda: hers.put("x", "1"), lambda: hers.get("x"), lambda: hers.watch("x")):
                with pytest.raises(errors.PermissionDenied):
                    refused()
        with cluster.client(nobody) as client, pytest.raises(errors.UserEmpty):
            client.get("a")
        with cluster.client(ada, user="root", password="a password of root") as client:
            assert client.get("x")[0] is None, "a login wins over the key"
    assert cluster.healthy(0)
    assert all(b"a password of" not in relay.seen for relay in cluster.relays.values())
