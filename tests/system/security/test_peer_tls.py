"""Three members that trust only each other's certificates, with a relay in front of every peer port."""

from __future__ import annotations

import re
import shutil
import socket
import ssl
from pathlib import Path

import kvorum
from cluster.cli import local
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.system.harness.catch_up import SETTINGS, expect_same_contents, leave_behind, received
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.verdict import retry

STEP_RELAY = 10
"""Added to a node's port."""


class EncryptedCluster(Cluster):
    def __init__(self, directory: Path, files: TlsFiles) -> None:
        super().__init__(directory, settings=SETTINGS)
        directory.mkdir()
        self.files = files
        self.relays = [
            Relay(f"127.0.0.1:{place.port + local.STEP_PEER}", port=place.port + STEP_RELAY, records=True)
            for place in self.places
        ]
        urls = {place.name: place.url(STEP_RELAY, "https") for place in self.places}
        self.settings |= {
            "initial-cluster": ",".join(f"{name}={url}" for name, url in urls.items()),
            "peer-trusted-ca-file": files.ca_file,
            "peer-client-cert-auth": "true",
            "peer-cert-allowed-cn": "member",
        }

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        place = self.places[node]
        certificate, key = self.install(node)
        own = {
            "initial-advertise-peer-urls": place.url(STEP_RELAY, "https"),
            "listen-peer-urls": place.url(local.STEP_PEER, "https"),
            "peer-cert-file": certificate,
            "peer-key-file": key,
        }
        super().start(node, wait=wait, settings=own | (settings or {}), **more)

    def install(self, node: int) -> tuple[str, str]:
        """Give the node a new certificate."""
        issued = self.files.issue("127.0.0.1", name="member")
        own = [str(self.directory / f"{node}.{kind}") for kind in ("pem", "key")]
        for source, target in zip(issued, own, strict=True):
            shutil.copy(source, target)
        return own[0], own[1]

    def shown(self, node: int) -> bytes:
        """The certificate that its peer port shows."""
        context = ssl.create_default_context(cafile=self.files.ca_file)
        context.load_cert_chain(*self.files.issue("127.0.0.1", name="member"))
        port = self.places[node].port + local.STEP_PEER
        plain = socket.create_connection(("127.0.0.1", port))
        with context.wrap_socket(plain, server_hostname="127.0.0.1") as tls:
            return tls.getpeercert(binary_form=True) or b""

    def close(self) -> None:
        for relay in self.relays:
            relay.close()
        super().close()


def test_members_with_mutual_tls_show_nothing_on_the_wire(tmp_path: Path) -> None:
    """They elect and replicate, one gets a snapshot after it was away, and all go on with renewed certificates."""
    with EncryptedCluster(tmp_path / "cluster", TlsFiles(tmp_path / "tls")) as cluster:
        away = leave_behind(cluster)
        cluster.start(away)
        eventually(lambda: received(cluster, away) > 0, what="a snapshot")
        old = cluster.shown(away)
        cluster.install(away)
        for relay in cluster.relays:
            relay.reset()
        assert cluster.shown(away) != old
        with kvorum.client(cluster.endpoints, timeout=20.0) as client:
            retry(lambda: client.put("last/key", "last value"))
        expect_same_contents(cluster)
        for relay in cluster.relays:
            assert relay.seen.startswith(b"\x16\x03"), "a TLS handshake"
            assert len(relay.seen) > 50_000
            for secret in (b"meanwhile", b"last/key", b"last value", b"READY"):
                assert secret not in relay.seen
        for node in range(3):
            reasons = re.findall(r"no connection to the member at .*?\): (.*)", cluster.log(node))
            assert all(re.match("Connection refused|the connection ends during", reason) for reason in reasons), reasons
