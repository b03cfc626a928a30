"""A real cluster whose CURVE keys are replaced while it runs."""

from __future__ import annotations

import re
import shutil
import time
from pathlib import Path

import zmq

import kvorum
from cluster.cli import keygen, local
from cluster.config import curve
from cluster.supervisor.monitoring.status_page import PAGE_SECONDS_MIN
from tests.system.harness.cluster import Cluster, eventually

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
