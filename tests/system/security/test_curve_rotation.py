"""The cluster's CURVE key and a client's own key are replaced while everything runs."""

from __future__ import annotations

import re
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import zmq

import kvorum
from cluster.cli import keygen, local
from cluster.config import curve
from cluster.monitoring.status_page import PAGE_SECONDS_MIN
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import Cluster, eventually

pytestmark = pytest.mark.soak
KINDS = {local.STEP_NATIVE: zmq.DEALER, local.STEP_WATCH: zmq.DEALER, local.STEP_BROADCAST: zmq.SUB}


class Rotating(Cluster):
    """Each member has its own copy of the cluster's key. The keys `app` and `new-app` name the user root."""

    def __init__(self, directory: Path, nodes: int) -> None:
        self.keys, self.allowed = directory / "keys", directory / "allowed"
        self.keys.mkdir()
        self.allowed.mkdir()
        for name, user in ("old", ""), ("new", ""), ("app", "root"), ("new-app", "root"):
            assert keygen.main(str(self.keys / name), user) == 0
        for name in "app", "new-app":
            shutil.copy(self.keys / f"{name}.key", self.allowed)
        super().__init__(directory, nodes, {"native-curve-allowed-keys": str(self.allowed)})
        for node in range(nodes):
            shutil.copy(self.keys / "old.key_secret", self.file(node))
        self.server = Path(shutil.copy(self.keys / "old.key", self.keys / "cluster.key"))

    def file(self, node: int, suffix: str = "") -> Path:
        return self.keys / f"member{node}.key_secret{suffix}"

    def command(self, node: int, arguments: list[str]) -> list[str]:
        return super().command(node, [*arguments, f"--native-curve-secret-key={self.file(node)}"])

    def client(self) -> kvorum.Client:
        own = self.keys / "app.key_secret"
        return kvorum.client(self.endpoints, timeout=30, curve_server_key=self.server, curve_client_key=own)

    def socket(self, node: int, step: int, server: str) -> zmq.Socket[bytes]:
        made, own = self._context.socket(KINDS[step]), curve.read(str(self.keys / "new-app.key_secret"))
        made.curve_serverkey = curve.read(str(self.keys / f"{server}.key")).public
        made.curve_publickey, made.curve_secretkey = own.public, own.secret
        made.linger, made.rcvtimeo = 0, 20_000
        return made

    def accepts(self, node: int, step: int, server: str) -> bool:
        events = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
        with self.socket(node, step, server) as socket, socket.get_monitor_socket(events) as monitor:
            socket.connect(self.places[node].url(step))
            assert monitor.poll(20_000)
            event = int.from_bytes(monitor.recv_multipart()[0][:2], "little")
            socket.disable_monitor()
        return event == zmq.EVENT_HANDSHAKE_SUCCEEDED

    def await_keys(self, node: int, *keys: str) -> None:
        """Wait until the member accepts exactly these keys, and the first one for broadcasts."""
        wanted = {step: set(keys) for step in KINDS} | {local.STEP_BROADCAST: {keys[0]}}
        eventually(
            lambda: wanted == {step: {key for key in ("old", "new") if self.accepts(node, step, key)} for step in KINDS}
        )

    def check_pages(self) -> None:
        time.sleep(PAGE_SECONDS_MIN)  # the page is cached
        for node in range(len(self.places)):
            assert self.healthy(node)
            page = self.http(node, "/status")[1]
            assert len(re.findall("<td>(leader|follower)<", page)) == len(self.places), page


def test_nothing_fails_or_restarts_in_a_rotation(tmp_path: Path) -> None:
    with Rotating(tmp_path, 2) as cluster, cluster.client() as client, ThreadPoolExecutor() as pool:
        client.add_user("root", no_password=True)
        client.add_role("root")
        client.grant_role("root", "root")
        client.enable_auth()
        pids, stop = [cluster.pids(node) for node in range(2)], threading.Event()
        watches = [client.watch("k")[0] for _ in range(3)]  # enough for a broadcast

        def write() -> int:
            count = 0
            while not stop.wait(0.01):
                client.put("k", str(count))
                count += 1
            return count

        writer = pool.submit(write)
        try:
            new = (cluster.keys / "new.key_secret").read_text()
            cluster.file(0, curve.NEXT).write_text(new[:-20])
            failed = f'kvorum_reload_failed{{file="{cluster.file(0)}"}}'
            eventually(lambda: cluster.metric(0, failed) == 1)
            for node in range(2):
                cluster.file(node, curve.NEXT).write_text(new)
                cluster.await_keys(node, "old", "new")
                cluster.check_pages()
            assert cluster.metric(0, failed) == 0
            shutil.copy(cluster.keys / "new.key", cluster.server)
            shutil.copy(cluster.keys / "new-app.key_secret", cluster.keys / "app.key_secret")
            (cluster.allowed / "app.key").unlink()
            for node in range(2):
                cluster.file(node, curve.NEXT).rename(cluster.file(node))
                cluster.await_keys(node, "new")
                cluster.check_pages()
        finally:
            stop.set()
        count = writer.result()
        for events in watches:
            assert [int(next(events).value) for _ in range(count)] == list(range(count))
        assert [cluster.pids(node) for node in range(2)] == pids
        assert_broadcasts_work(cluster, client)


def assert_broadcasts_work(cluster: Rotating, client: kvorum.Client) -> None:
    with (
        cluster.socket(0, local.STEP_WATCH, "new") as streams,
        cluster.socket(0, local.STEP_BROADCAST, "new") as subscriber,
    ):
        streams.connect(cluster.places[0].url(local.STEP_WATCH))
        subscriber.connect(cluster.places[0].url(local.STEP_BROADCAST))
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"last", broadcast=True))
        for stream in (1, 2):  # the second watch of a key is offered the broadcast
            streams.send(
                wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, stream, b"")
                + wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, request.SerializeToString())
            )
            (record,) = next_batch(streams)
        subscriber.subscribe(pb.WatchResponse.FromString(record.payload).topic)
        subscriber.recv()  # where the broadcast stands
        client.put("last", "published")
        assert any(b"published" in subscriber.recv() for _ in range(20))
