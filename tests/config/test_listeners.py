"""Unix sockets: which files may be removed, and which not."""

from __future__ import annotations

import errno
import socket
from pathlib import Path

import pytest

from cluster.config import listeners
from native.edge import Edge


def test_the_file_of_a_dead_socket_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
        dead.listen()
    assert path.is_socket()
    listeners.check_free(f"unix://{path}")
    assert not path.exists(), "it was only tried"


def test_a_listening_socket_stays(tmp_path: Path) -> None:
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as living:
        living.bind(str(path))
        living.listen()
        with pytest.raises(OSError, match="already in use") as taken:
            listeners.check_free(f"unix://{path}")
        assert taken.value.errno == errno.EADDRINUSE
        front = Edge([])
        with pytest.raises(OSError, match="already in use") as refused:
            listeners.open_all(front, [f"unix://{path}"], first=True, several=False)
        assert refused.value.filename == f"unix://{path}"
        front.close()
        assert path.is_socket()


def test_a_file_that_is_not_a_socket_stays(tmp_path: Path) -> None:
    path = tmp_path / "notes"
    path.write_text("dear")
    with pytest.raises(OSError, match="not a socket"):
        listeners.check_free(f"unixs://{path}")
    assert path.read_text() == "dear"


def test_an_unusable_address_is_reported(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        listeners.check_free(f"unix://{tmp_path}/no/s")


def test_the_first_gateway_binds_the_socket_and_removes_its_file(tmp_path: Path) -> None:
    url = f"unix://{tmp_path}/s"
    first, second = Edge([]), Edge([])
    listeners.open_all(first, [url], first=True, several=True)
    listeners.open_all(second, [url], first=False, several=True)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(listeners.path(url))
        client.send(b"GET ")
        polled = (first.poll(1000) for _ in range(20))
        assert any(batch.events for batch in polled), "it is served"
    first.close()
    second.close()
    listeners.close_all([url])
    assert not (tmp_path / "s").exists()
    listeners.close_all([url])


def test_a_socket_the_edge_cannot_take_is_an_error() -> None:
    front = Edge([])
    listener = socket.socket()
    listener.listen()
    with pytest.raises(OSError, match="Invalid argument"):  # no certificate was read
        front.listen_on(listener.detach(), tls=True)
    front.close()


@pytest.mark.parametrize(
    ("url", "meant"),
    [
        ("tcp://127.0.0.1:1", (socket.AF_INET, ("127.0.0.1", 1))),
        ("tls://[::1]:2", (socket.AF_INET6, ("::1", 2))),
        ("unixs:///a/b", (socket.AF_UNIX, "/a/b")),
    ],
)
def test_addresses(url: str, meant: object) -> None:
    assert listeners.address(url) == meant


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_a_wildcard_serves_the_families_that_the_machine_has(has_ipv6: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: has_ipv6)
    for url in ("tcp://0.0.0.0:0", "tcp://[::]:0"):
        with listeners.listening(url, 2) as listener:
            assert listener.family == (socket.AF_INET6 if has_ipv6 else socket.AF_INET)
            hosts = ("127.0.0.1", "::1") if has_ipv6 else ("127.0.0.1",)
            for host in hosts:
                socket.create_connection((host, listener.getsockname()[1])).close()


def test_a_zone_becomes_the_number_of_its_interface() -> None:
    assert listeners.address("tcp://[fe80::1%25lo]:2")[1][1:] == (2, 0, socket.if_nametoindex("lo"))
