"""Listeners that serve plain and TLS clients on one port, and both address families on one socket."""

from __future__ import annotations

import socket
from pathlib import Path

import grpc
import pytest

from native import edge
from native.edge import Limits
from tests.native.tls_edges import channel, prepare
from tests.support.tls_files import TlsFiles

from .edges import WAIT, Service, listen, service


def opened(running: Service) -> list[tuple[int, bytes, bytes]]:
    """The security, address and user of each connection."""
    events = running.call(lambda _: list(running.answering.events))
    return [(event[6], peer.rpartition(b":")[0], user) for event, peer, user in events if event[5] == edge.OPENED]


def echoes(host: str, port: int) -> bool:
    with socket.create_connection((host, port), timeout=WAIT) as client:
        client.sendall(b"G")
        return client.recv(1) == b"G"


def test_one_port_serves_plain_and_tls_and_only_a_certificate_names_a_user(tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "files")
    with service(prepare=prepare(files, mutual=True, users=True)) as running:
        running.port = running.call(lambda to: listen(to, "127.0.0.1", 0, tls=True, also_plain=True))
        with channel(running, files) as anonymous, pytest.raises(grpc.RpcError):
            anonymous.unary_unary("/test.Echo/Echo")(b"x", timeout=WAIT)
        with channel(running, files, files.issue_named("alice")) as secure:
            assert secure.unary_unary("/test.Echo/Echo")(b"x", timeout=WAIT) == b"x"
        with grpc.insecure_channel(f"127.0.0.1:{running.port}") as plain:
            assert plain.unary_unary("/test.Echo/Echo")(b"x", timeout=WAIT) == b"x"
        assert echoes("127.0.0.1", running.port)
        assert [security for security, _, _ in opened(running)] == [edge.TLS_USER, edge.PLAIN, edge.PLAIN]
        assert opened(running)[1:] == [(edge.PLAIN, b"127.0.0.1", b"")] * 2
        assert running.call(lambda to: to.tls_refusal).startswith("127.0.0.1:")


@pytest.mark.parametrize("tls", [False, True])
def test_http_only_listener_refuses_grpc(tmp_path: Path, tls: bool) -> None:
    files = TlsFiles(tmp_path / "files")
    with service(prepare=prepare(files)) as running:
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        running.port = listener.getsockname()[1]
        running.call(lambda to: to.listen_on(listener.detach(), tls=tls, also_plain=tls, http_only=True))
        client = channel(running, files) if tls else grpc.insecure_channel(f"127.0.0.1:{running.port}")
        with client, pytest.raises(grpc.RpcError, match="does not serve gRPC"):
            client.unary_unary("/test.Echo/Echo")(b"x", timeout=WAIT)
        assert echoes("127.0.0.1", running.port)


def test_a_client_that_sends_no_first_byte_is_closed(tmp_path: Path) -> None:
    with service(Limits(handshake_ms=20), prepare(TlsFiles(tmp_path / "files"))) as running:
        port = running.call(lambda to: listen(to, "127.0.0.1", 0, tls=True, also_plain=True))
        socket.create_connection(("127.0.0.1", port), timeout=WAIT).close()
        with socket.create_connection(("127.0.0.1", port), timeout=WAIT) as silent:
            assert silent.recv(1) == b""
        running.until(lambda answering: not answering.edge.stats()["connections"])


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def test_ipv4_clients_of_a_dual_stack_socket_keep_their_plain_address() -> None:
    hosts = {"127.0.0.1": b"127.0.0.1"} | ({"::1": b"[::1]"} if has_ipv6() else {})
    with service() as running:
        family = socket.AF_INET6 if has_ipv6() else socket.AF_INET
        listener = socket.create_server(("", 0), family=family, dualstack_ipv6=has_ipv6())
        listener.setblocking(False)
        port = listener.getsockname()[1]
        running.call(lambda to: to.listen_on(listener.detach()))
        assert all(echoes(host, port) for host in hosts)
        assert [address for _, address, _ in opened(running)] == list(hosts.values())
