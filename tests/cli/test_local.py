"""What `kvorum local` refuses before it starts a node."""

from __future__ import annotations

import socket
import threading
from pathlib import Path

import pytest

from cluster.cli import local
from cluster.config.settings import ConfigError
from tests.conftest import PortBlock


@pytest.fixture(autouse=True)
def no_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "_run", lambda *_: 0)


def run(data_dir: Path, ports: PortBlock) -> int:
    return local.main(2, str(data_dir), ports.base, {}, False)


def test_a_taken_port_is_named(tmp_path: Path, ports: PortBlock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "PORTS_SECONDS_MAX", 0.1)
    with (
        socket.create_server(("127.0.0.1", ports.base + 25)),
        pytest.raises(ConfigError, match=f"port {ports.base + 25}: Address already in use"),
    ):
        run(tmp_path, ports)


def test_a_cluster_that_is_stopping_is_awaited(tmp_path: Path, ports: PortBlock) -> None:
    threading.Timer(0.1, socket.create_server(("127.0.0.1", ports.base)).close).start()
    assert run(tmp_path, ports) == 0


def test_a_members_directory_is_refused_unless_it_holds_a_local_cluster(tmp_path: Path, ports: PortBlock) -> None:
    (tmp_path / "member.json").touch()
    with pytest.raises(ConfigError, match="the data directory of one member"):
        run(tmp_path, ports)
    (tmp_path / "node1").mkdir()
    assert run(tmp_path, ports) == 0
