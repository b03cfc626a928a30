"""A client whose endpoint is a node's port for etcd's clients."""

from __future__ import annotations

import itertools
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from kvorum import Client, errors
from kvorum._connections.lookup import NotFound, look_up
from kvorum.core.channel import Channel
from kvorum.core.route import Route
from tests.kvorum.client_port import EtcdPort, Handler, client_port
from tests.kvorum.fake import FakeNode
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS, slowness


@pytest.fixture
def port() -> Iterator[EtcdPort]:
    with client_port() as server:
        yield server


@pytest.mark.parametrize("form", ["{}", "tcp://{}", "http://{}/"])
def test_the_native_port_is_found(form: str, port: EtcdPort, node: FakeNode) -> None:
    port.names(node.endpoint.native.replace("127.0.0.1", "0.0.0.0"))
    with Client(form.format(port.authority), timeout=60) as client:
        assert client.put("k", "v").header.revision == 2


@pytest.mark.integration
def test_another_member_at_the_named_address_is_not_used(port: EtcdPort, node: FakeNode) -> None:
    port.names(node.endpoint.native, member=0xB2)
    with Client(port.authority, timeout=slowness()) as client, pytest.raises(errors.Unreachable, match="another node"):
        client.put("k", "v")
    assert not node.batches


def test_a_client_waits_for_the_node_behind_a_proxy_for_http_1(port: EtcdPort, node: FakeNode) -> None:
    outage = itertools.chain([True] * 3, itertools.repeat(False))

    class Proxy(Handler):
        def handle(self) -> None:
            if self.rfile.peek().startswith(b"PRI"):
                self.wfile.write(b"HTTP/1.0 400 Bad Request\r\n\r\n")
                self.rfile.read()
            elif next(outage):
                while self.rfile.read(1) not in (b"}", b""):
                    pass
                self.wfile.write(b"HTTP/1.0 502 Bad Gateway\r\n\r\n")
            else:
                super().handle()

    port.RequestHandlerClass = Proxy
    port.names(node.endpoint.native)
    with Client(f"http://{port.authority}", timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client:
        assert client.put("k", "v").header.revision == 2


def test_a_restart_after_the_lookup_only_repeats_it(port: EtcdPort, node: FakeNode, monkeypatch) -> None:
    def look_up_and_restart(endpoint: str) -> object:
        result = look_up(endpoint)
        port.names(node.endpoint.native, instance_id="new")
        return result

    node.instance_id = "new"
    port.names(node.endpoint.native, instance_id="old")
    monkeypatch.setattr("kvorum._connections.lookup.look_up", look_up_and_restart)
    monkeypatch.setattr(Channel, "lost", lambda *_: pytest.fail("the dial has failed"))
    monkeypatch.setattr(Route, "_turn", lambda *_: pytest.fail("the dial has turned to gRPC"))
    monkeypatch.setattr("kvorum.core.route.LIBRARY_SILENCE_SECONDS", HANG_SECONDS)
    with Client(f"http://{port.authority}", timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS) as client:
        assert client.put("k", "v").header.revision == 2


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (None, "port for etcd's clients with TLS"),
        (b"Not Found", "names no port for kvorum clients"),
        (b"[" * 100_000, "names no port for kvorum clients"),
        (b'{"header": {"member_id": 1}, "members": [{"member_id": 1, "native": 5}]}', "names no port"),
    ],
    ids=["silence", "text", "nested", "number"],
)
def test_a_failed_lookup_says_why(body: bytes | None, reason: str, port: EtcdPort) -> None:
    port.body = body
    with pytest.raises(NotFound, match=reason):
        look_up(f"http://{port.authority}")


def test_a_lookup_that_leads_to_grpc_loads_that_transport_in_its_own_thread(port: EtcdPort) -> None:
    port.body = b"{}"
    program = """
import contextlib, sys
from kvorum._connections.lookup import NoNativePort, look_up
assert "h2" not in sys.modules
with contextlib.suppress(NoNativePort):
    look_up(sys.argv[1])
assert "h2" in sys.modules
"""
    subprocess.run([sys.executable, "-c", program, f"http://{port.authority}"], check=True, timeout=HANG_SECONDS)


def test_a_lookup_that_hangs_does_not_hide_why_it_began(port: EtcdPort, monkeypatch) -> None:
    released = threading.Event()

    def hang(endpoint: str) -> None:
        released.wait(HANG_SECONDS)
        raise NotFound("too late")

    def failure() -> str:
        with pytest.raises(errors.Unreachable) as caught:
            client.get("k", timeout=0.2)
        return str(caught.value)

    monkeypatch.setattr("kvorum._connections.lookup.look_up", hang)
    with Client(f"tcp://{port.authority}", dial_timeout=HANG_SECONDS) as client:
        eventually(lambda: "does not speak ZeroMQ" in failure())
        released.set()
