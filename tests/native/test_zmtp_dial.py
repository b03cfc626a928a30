"""Connections that depend on name lookups. Each case runs in a process with the resolver of resolver.c."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from native.poller import Dealer, Poller, Router, TlsConfig
from tests.conftest import PortBlock, environment
from tests.support.talks import Lone, Place, until
from tests.support.tls_files import TlsFiles


def resources() -> tuple[int, int]:
    """The numbers of open descriptors and of threads."""
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))


def removal_does_not_wait_for_a_lookup(place: Place, mark: Path) -> None:
    """The raft process removes the socket of a removed member, whose name server may be down, too."""
    poller, before = Poller(), resources()
    dealer = poller.add(Dealer("hangs.test", place.port))
    until(mark.exists)
    poller.remove(dealer)
    mark.unlink()
    until(lambda: resources() == before)


def a_connection_to_itself_is_dropped(place: Place, mark: Path) -> None:
    """While nobody listens, the kernel may give a caller the port that it calls. The member could never bind it."""
    client, servers = Lone(Dealer("itself.test", place.port)), list[Lone]()
    until(mark.exists, client)

    def listens() -> bool:
        try:
            servers.append(place.listener())
        except OSError:
            return False
        return True

    until(listens, client)
    until(lambda: client.send(b"hello") == 0, client, *servers)
    assert servers[0].take(1, client)[0][1] == b"hello"


def every_name_of_a_certificate_counts(place: Place, mark: Path) -> None:
    """One certificate may name all members, each by several names."""
    files = TlsFiles(mark)
    tls = TlsConfig(files.certificate, files.key, files.ca_file, check_origin=True)
    server = Lone(Router([place.listen().detach()], tls=tls))
    names = [*(f"member{number}.test" for number in range(200)), "caller.test"]
    client = Lone(Dealer(*place, tls=TlsConfig(*files.issue(*names, name="all"), files.ca_file)))
    until(lambda: client.send(b"hello") == 0 or server.refusals(), client, server)
    assert server.refusal() == ""
    assert server.take(1, client)[0][1] == b"hello"


@pytest.fixture(scope="module")
def resolver(tmp_path_factory: pytest.TempPathFactory) -> Path:
    library, source = tmp_path_factory.mktemp("resolver") / "resolver.so", Path(__file__).with_name("resolver.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    return library


def unused(ports: PortBlock) -> int:
    """A port without connections in TIME_WAIT, because resolver.c binds it without SO_REUSEADDR."""
    for port in range(ports.base, ports.base + ports.size):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError("every port of the block was used within the last minute")


@pytest.mark.parametrize(
    "case", [removal_does_not_wait_for_a_lookup, a_connection_to_itself_is_dropped, every_name_of_a_certificate_counts]
)
def test_lookups(case: Callable[[Place, Path], None], resolver: Path, ports: PortBlock, tmp_path: Path) -> None:
    preloaded = f"{os.environ.get('LD_PRELOAD', '')} {resolver}"
    subprocess.run(
        [sys.executable, "-m", "tests.native.test_zmtp_dial", case.__name__, str(unused(ports))],
        env=environment(LD_PRELOAD=preloaded, TEST_LOOKUP=str(tmp_path / "mark")),
        cwd=Path(__file__).parents[2],
        check=True,
        timeout=60,
    )


if __name__ == "__main__":
    globals()[sys.argv[1]](Place("127.0.0.1", sys.argv[2]), Path(os.environ["TEST_LOOKUP"]))
