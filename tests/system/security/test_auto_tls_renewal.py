"""Members with auto-TLS outlive their certificates, whether they run or are stopped."""

import socket
import ssl
import time

import pytest

import kvorum
from cluster.certificates import reading
from cluster.certificates.issuing import DAY
from cluster.cli import local
from tests.system.harness.clocks import Clocks
from tests.system.harness.cluster import eventually
from tests.system.security.self_signed import SelfSignedCluster


class Ageing(Clocks, SelfSignedCluster):
    def start(self, node, **options):
        settings = {"auto-tls": "true", "listen-client-urls": f"https://{self.gateway(node)}"}
        super().start(node, **options | {"settings": settings})

    def days_left(self, node):
        """Of the certificates that the client port and the peer port present, by the true clock."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        days = set()
        for url in (self.gateway(node), self.places[node].url(local.STEP_PEER, "https")):
            address = "127.0.0.1", int(url.rpartition(":")[2])
            with socket.create_connection(address, 10) as plain, context.wrap_socket(plain) as connection:
                pem = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))
            days.add(round((reading.certificates(pem.encode())[0].ends - time.time()) / DAY))
        return days


@pytest.mark.soak
def test_certificates_are_renewed_without_a_failed_call(tmp_path):
    with Ageing(tmp_path) as cluster, kvorum.Client(cluster.endpoints) as client:
        assert cluster.days_left(0) == {365}
        pids = [cluster.pids(node) for node in range(3)]
        for node in range(3):
            cluster.step(node, 330 * DAY)

        def renewed():
            client.put("key", "value")
            return all(cluster.days_left(node) == {330 + 365} for node in range(3))

        eventually(renewed, what="the renewal")
        assert [cluster.pids(node) for node in range(3)] == pids

        assert cluster.stop(0) == 0
        cluster.step(0, 1000 * DAY)
        cluster.start(0)
        assert cluster.days_left(0) == {1000 + 365}
        eventually(lambda: cluster.healthy(0), what="the member's return")
