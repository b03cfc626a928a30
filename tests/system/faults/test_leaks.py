"""Operations that a node repeats for years leave no descriptors, poller slots, threads, processes or memory behind.

A poller has 64 slots, and a process that has none left ends. So more than 64 repetitions show a leak of slots.
"""

from __future__ import annotations

import io
import json
import shutil
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from google.protobuf.message import Message

import kvorum
from cluster.apply.snapshots import fetcher
from cluster.apply.snapshots.catch_up import Source
from cluster.cli import local
from cluster.config.node import NodeConfig
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native.poller import Dealer
from storage.snapshot.replacement import Incoming
from tests.support import zmtp
from tests.support.talks import Lone
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.resources import expect_flat
from tests.system.harness.verdict import retry

STEP_SECURE_METRICS, STEP_LEARNER = 10, 11
"""Added to a node's port."""
QUICK_RESTARTS = """
import runpy
from cluster.supervisor import process_manager
process_manager.PAUSE_SECONDS_MAX = process_manager.PAUSE_SECONDS_MIN
runpy.run_module("cluster.cli.main", run_name="__main__")
"""


def counts(cheap: int, full: int) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("count", [cheap, pytest.param(full, marks=pytest.mark.soak)])


class Pair(Cluster):
    """Two members with TLS at the gateway and at a second metrics port. Processes restart without a growing pause."""

    def __init__(self, directory: Path) -> None:
        self.files = TlsFiles(directory / "tls")
        self.certificate, self.key = str(directory / "node.pem"), str(directory / "node.key")
        self.renew()
        super().__init__(directory, 2, {"cert-file": self.certificate, "key-file": self.key}, shared=True)

    def renew(self) -> bytes:
        """Install a new certificate, and return it."""
        certificate, key = self.files.issue("127.0.0.1", name="node")
        shutil.copy(certificate, self.certificate)
        shutil.copy(key, self.key)
        return ssl.PEM_cert_to_DER_cert(Path(certificate).read_text())

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        url = self.places[node].url
        own = dict.fromkeys(("listen-client-urls", "advertise-client-urls"), url(local.STEP_GATEWAY, "https"))
        own["listen-metrics-urls"] = f"{url(local.STEP_METRICS, 'http')},{url(STEP_SECURE_METRICS, 'https')}"
        super().start(node, wait=wait, settings=own | (settings or {}), **more)

    def command(self, node: int, arguments: list[str]) -> list[str]:
        return [sys.executable, "-c", QUICK_RESTARTS, *arguments]

    def connect(self, step: int) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.places[0].port + step), timeout=60)

    def config(self, node: int) -> NodeConfig:
        run_dir = json.loads((self.data_dir(node) / "pids.json").read_text())["run_dir"]
        return NodeConfig.load(f"{run_dir}/node.json")

    def ask(self, method: Method, request: Message) -> Message:
        return retry(lambda: self.request(0, method, request))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    pair = Pair(tmp_path_factory.mktemp("leaks"))
    with pair:
        pair.ask(Method.PUT, pb.PutRequest(key=b"key", value=bytes(100_000)))
        for node in range(2):  # this starts the store's threads, which otherwise wait for its first blob file
            retry(lambda node=node: pair.request(node, Method.DEFRAGMENT, pb.DefragmentRequest()))
        yield pair


@pytest.mark.soak
def test_backups(cluster: Pair) -> None:
    """Each begins with another number of clients, so its pipe has another descriptor. Most are cancelled."""
    client = Lone(Dealer(*cluster.endpoint(0).split(":"), queue_offline=True))

    def call(*requests: pb.SnapshotRequest) -> wire.Record:
        """The response to the last one."""
        for id, request in enumerate(requests, 1):
            assert client.send(wire.encode(Method.SNAPSHOT, Kind.CALL, 0, id, request.SerializeToString())) == 0
        responses: dict[int, wire.Record] = {}
        while len(responses) < len(requests):
            responses |= {record.id: record for (frame,) in client.take(1) for record in wire.decode(frame)}
        return responses[len(requests)]

    def back_up(number: int) -> None:
        with ExitStack() as others:
            for _ in range(number % 72):
                zmtp.shake_hands(others.enter_context(cluster.connect(local.STEP_NATIVE)))
            if number % 36 == 0:
                with kvorum.client([cluster.endpoint(0)], discover=False, timeout=60.0) as reader:
                    reader.snapshot(io.BytesIO())
                return
            begun = call(pb.SnapshotRequest())
            assert not begun.status, begun.payload
            id = pb.SnapshotResponse.FromString(begun.payload).snapshot
            assert not call(pb.SnapshotRequest(snapshot=id, hold=True)).status  # takes a turn, which starts the export
            assert not call(pb.SnapshotRequest(snapshot=id), pb.SnapshotRequest(snapshot=id, cancel=True)).status

    expect_flat(cluster, back_up, 300)


@counts(4, 100)
def test_snapshot_transfers(cluster: Pair, count: int, tmp_path: Path) -> None:
    """The test fetches as member 1, and names 1,000 tables. (A member's apply process ends with each snapshot.)"""
    source, receiver = cluster.config(0), cluster.config(1)
    have = [f"{number:06d}.sst.{number:016x}" for number in range(1000)]

    def transfer(number: int) -> None:
        request = fetcher.request_for(receiver, 1, have)
        reader = fetcher.Reader(receiver, Source(source.member_id, source.listen_peers[0]), request)
        assert Incoming(tmp_path / "store").receive(reader.read, lambda done, total: None).index

    expect_flat(cluster, transfer, count)
    assert not list(cluster.data_dir(0).glob("store.*"))


@counts(20, 300)
def test_reconnects(cluster: Pair, count: int) -> None:
    """A client with a watch, and connections that end before their handshakes."""
    steps = (local.STEP_GATEWAY, local.STEP_PEER, local.STEP_NATIVE, local.STEP_WATCH, local.STEP_BROADCAST)

    def reconnect(number: int) -> None:
        with kvorum.client([cluster.endpoint(0)], discover=False, timeout=60.0) as client:
            events, _ = client.watch("watched")
            retry(lambda: client.put("watched", str(number)))
            assert next(events).key == b"watched"
        for step in (*steps, local.STEP_METRICS):
            cluster.connect(step).close()

    expect_flat(cluster, reconnect, count)


@counts(20, 300)
def test_logins(cluster: Pair, count: int) -> None:
    cluster.ask(Method.USER_ADD, pb.AuthUserAddRequest(name="root", password="secret"))
    cluster.ask(Method.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"))
    cluster.ask(Method.AUTH_ENABLE, pb.AuthEnableRequest())

    def logged_in() -> kvorum.Client:
        return kvorum.client([cluster.endpoint(0)], discover=False, timeout=60.0, user="root", password="secret")

    def log_in(number: int) -> None:
        with logged_in() as client:
            assert retry(lambda: client.get("key"))[0]

    try:
        expect_flat(cluster, log_in, count)
    finally:
        with logged_in() as client:
            client.disable_auth()
        cluster.ask(Method.USER_DELETE, pb.AuthUserDeleteRequest(name="root"))


@counts(12, 200)
def test_member_changes(cluster: Pair, count: int) -> None:
    """A learner that never starts is added and removed."""
    url = cluster.places[0].url(STEP_LEARNER, "http")

    def change(number: int) -> None:
        with suppress(errors.PeerURLExists):  # the request was repeated after a timeout
            cluster.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[url], isLearner=True))
        listed = cluster.ask(Method.MEMBER_LIST, pb.MemberListRequest(linearizable=True))
        assert isinstance(listed, pb.MemberListResponse)
        (learner,) = (member.ID for member in listed.members if member.isLearner)
        with suppress(errors.MemberNotFound):
            cluster.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=learner))

    expect_flat(cluster, change, count)


@counts(12, 200)
def test_certificate_reloads(cluster: Pair, count: int) -> None:
    """tests/native/test_zmtp_repeated.py has those of the peer port."""
    context = ssl.create_default_context(cafile=cluster.files.ca_file)

    def shown(step: int) -> bytes | None:
        with context.wrap_socket(cluster.connect(step), server_hostname="127.0.0.1") as tls:
            return tls.getpeercert(binary_form=True)

    def reload(number: int) -> None:
        renewed = cluster.renew()
        eventually(lambda: shown(local.STEP_GATEWAY) == shown(STEP_SECURE_METRICS) == renewed)

    expect_flat(cluster, reload, count)


@pytest.mark.parametrize(
    ("names", "count"),
    [
        (("watch", "gateway"), 8),
        pytest.param(("watch", "gateway"), 100, marks=pytest.mark.soak),
        pytest.param(("apply",), 60, marks=pytest.mark.soak),
        pytest.param(("raft",), 40, marks=pytest.mark.soak),
    ],
    ids=str,
)
def test_process_restarts(cluster: Pair, names: tuple[str, ...], count: int) -> None:
    """The other processes, the supervisor and the other member outlive them."""
    node = 1 - cluster.leader()

    def restart(number: int) -> None:
        name = names[number % len(names)]
        old = cluster.kill(node, name)
        eventually(lambda: cluster.pid(node, name) != old)
        turn = f'kvorum_process_last_turn_timestamp_seconds{{process="{name}"}}'
        began = time.time()
        eventually(lambda: cluster.metric(node, turn) > began)
        retry(lambda: cluster.request(node, Method.RANGE, pb.RangeRequest(key=b"missing")))

    expect_flat(cluster, restart, count, killed=[cluster.pid(node, name) for name in names])
