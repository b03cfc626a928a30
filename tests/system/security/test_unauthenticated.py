"""A node with all its locks on: which ports it has, what a stranger gets there, and what an eavesdropper sees."""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import ssl
import struct
import time
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path

import grpc
import h2.connection
import pytest

from cluster.cli import local
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.support import zmtp
from tests.support.curve_cluster import CurveCluster
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS, slowness

KEY, VALUE = b"where/the/treasure/is", b"under the old tree"
STEPS = {
    "clients": local.STEP_GATEWAY,
    "peers": local.STEP_PEER,
    "calls": local.STEP_NATIVE,
    "watches": local.STEP_WATCH,
    "broadcasts": local.STEP_BROADCAST,
    "metrics": local.STEP_METRICS,
}
STEP_RELAY = 30
"""Added to the client port."""
DESCRIPTORS = 300
"""Of each process."""


class LockedCluster(CurveCluster):
    """One node with TLS for clients and members, and CURVE."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.files = TlsFiles(directory / "tls")
        (place,) = self.places
        peer = place.url(local.STEP_PEER, "https")
        self.settings |= {
            "listen-client-urls": place.url(local.STEP_GATEWAY, "https"),
            "cert-file": self.files.certificate,
            "key-file": self.files.key,
            "trusted-ca-file": self.files.ca_file,
            "client-cert-auth": "true",
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"{place.name}={peer}",
            "peer-cert-file": self.files.certificate,
            "peer-key-file": self.files.key,
            "peer-trusted-ca-file": self.files.ca_file,
        }

    def put(self, port: int) -> None:
        """By a gRPC client with a certificate."""
        certificate, key = (Path(path).read_bytes() for path in self.files.issue("client", name="client"))
        credentials = grpc.ssl_channel_credentials(Path(self.files.ca_file).read_bytes(), key, certificate)
        with grpc.secure_channel(f"127.0.0.1:{port}", credentials) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
            put(pb.PutRequest(key=KEY, value=VALUE), timeout=HANG_SECONDS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LockedCluster]:
    with LockedCluster(tmp_path_factory.mktemp("locked")) as cluster:
        cluster.put(cluster.places[0].port + local.STEP_GATEWAY)
        yield cluster


def listening(pid: int) -> set[int]:
    """The TCP ports at which a process listens."""
    sockets = set()
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            sockets.add(os.readlink(f"/proc/{pid}/fd/{name}"))
    found = set()
    for table in ("tcp", "tcp6"):
        for line in Path(f"/proc/{pid}/net/{table}").read_text().splitlines()[1:]:
            words = line.split()
            if words[3] == "0A" and f"socket:[{words[9]}]" in sockets:
                found.add(int(words[1].rpartition(":")[2], 16))
    return found


def test_a_node_listens_only_where_its_settings_say(cluster: LockedCluster) -> None:
    found = set[int]().union(*(listening(pid) for pid in cluster.pids(0).values()))
    assert found == {cluster.places[0].port + step for step in STEPS.values()}


class FewDescriptors(Cluster):
    def command(self, node: int, arguments: list[str]) -> list[str]:
        return ["prlimit", f"--nofile={DESCRIPTORS}", *super().command(node, arguments)]


def test_all_processes_may_open_as_many_files_as_the_system_allows(tmp_path: Path) -> None:
    """Shells give programs a low limit of their own, which programs may raise."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1] // 2, before[1]))
    try:
        with Cluster(tmp_path, nodes=1) as cluster:
            for name in ("raft", "apply", "watch", "gateway"):
                limits = resource.prlimit(cluster.pid(0, name), resource.RLIMIT_NOFILE)
                assert limits == (before[1], before[1])
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


def test_strangers_who_take_all_connections_end_no_process(tmp_path: Path) -> None:
    """Each port leaves its process the descriptors that it needs for files."""
    with (
        FewDescriptors(tmp_path, nodes=1) as cluster,
        grpc.insecure_channel(cluster.gateway(0)) as channel,
        contextlib.ExitStack() as connections,
    ):
        put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
        put(pb.PutRequest(key=KEY), timeout=HANG_SECONDS)
        pids = cluster.pids(0)
        for step in STEPS.values():
            for _ in range(DESCRIPTORS + 50):
                connection = socket.create_connection(("127.0.0.1", cluster.places[0].port + step))
                connections.enter_context(connection)
        put(pb.PutRequest(key=KEY), timeout=20 * slowness(), wait_for_ready=True)
        time.sleep(2)  # the gateway counts its calls in a file, once a second
        assert cluster.pids(0) == pids


def grpc_call(request: bytes) -> bytes:
    client = h2.connection.H2Connection()
    client.initiate_connection()
    headers = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Range", ":authority": "x"}
    client.send_headers(1, [*headers.items(), ("content-type", "application/grpc"), ("te", "trailers")])
    client.send_data(1, struct.pack(">BI", 0, len(request)) + request, end_stream=True)
    return client.data_to_send()


def openings() -> dict[str, bytes]:
    """What somebody without a key or a certificate might try, to read the key."""
    json = b'{"key":"AA==","range_end":"AA=="}'
    get = pb.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
    call = wire.encode(Method.RANGE, Kind.CALL, 0, 1, get)
    return {
        "JSON": b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (len(json), json),
        "gRPC": grpc_call(get),
        "ZeroMQ": zmtp.GREETING + zmtp.ready(b"DEALER") + zmtp.frame(call),
    }


def told(port: int, opening: str, *, tls: bool) -> bool:
    """Whether the answer has the key or the value."""
    heard = b""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 10) as plain:
        plain.settimeout(0.3 * slowness())
        with unverified.wrap_socket(plain) if tls else contextlib.nullcontext(plain) as connection:
            connection.sendall(openings()[opening])
            while chunk := connection.recv(1 << 16):
                heard += chunk
    return any(text in heard or b64encode(text) in heard for text in (KEY, VALUE))


@pytest.mark.parametrize("port", STEPS)
@pytest.mark.parametrize("opening", openings())
def test_a_stranger_learns_nothing_of_the_keys(cluster: LockedCluster, port: str, opening: str) -> None:
    assert not any(told(cluster.places[0].port + STEPS[port], opening, tls=tls) for tls in (False, True))
    assert cluster.healthy(0)


def test_without_locks_the_same_openings_read_the_key(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as open:
        open.request(0, Method.PUT, pb.PutRequest(key=KEY, value=VALUE))
        assert told(open.places[0].port + local.STEP_GATEWAY, "JSON", tls=False)
        assert told(open.places[0].port + local.STEP_GATEWAY, "gRPC", tls=False)
        assert told(open.places[0].port + local.STEP_NATIVE, "ZeroMQ", tls=False)


def test_an_eavesdropper_sees_nothing_of_an_etcd_client(cluster: LockedCluster) -> None:
    port = cluster.places[0].port + local.STEP_GATEWAY
    relay = Relay(f"127.0.0.1:{port}", port=port + STEP_RELAY, records=True)
    try:
        cluster.put(port + STEP_RELAY)
    finally:
        relay.close()
    assert relay.seen.startswith(b"\x16\x03"), "a TLS handshake"
    assert len(relay.seen) > 1000
    assert VALUE not in relay.seen
    assert KEY not in relay.seen
