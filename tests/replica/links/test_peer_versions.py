"""What a member logs about peers of another version."""

from __future__ import annotations

import pytest

from cluster.ipc.peer_messages import JoinRequest
from cluster.ipc.peer_protocol import HEAD, JOIN, VERSION
from cluster.replica.links.peer_versions import REPEAT_SECONDS, SILENT_SECONDS, PeerVersions
from cluster.runtime import log
from tests.replica.links.peer_port import FLOOR, PEER, UNKNOWN, Port, port  # noqa: F401
from tests.system.harness.cluster import eventually


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    written: list[str] = []
    monkeypatch.setattr(log, "warn", written.append)
    return written


@pytest.mark.parametrize(
    ("version", "sender", "advice"),
    [(1, PEER, "stop all members"), (1, UNKNOWN, "stop all members"), (VERSION + 1, PEER, "upgrade this member")],
)
def test_message_of_another_version_is_dropped_and_logged_once(
    port: Port,  # noqa: F811
    lines: list[str],
    version: int,
    sender: int,
    advice: str,
) -> None:
    port.caller.connect(port.config.listen_peers[0])
    for _ in range(3):
        port.caller.send(HEAD.pack(version, FLOOR, port.config.cluster_id, sender, port.config.member_id) + bytes(8))
    port.caller.send(HEAD.pack(VERSION, JOIN, 0, 0, 0))
    assert [type(item) for item in eventually(port.poll)] == [JoinRequest]
    (line,) = [line for line in lines if "no connection" not in line]
    assert all(part in line for part in (f"member {sender:x} at", "127.0.0.1", f"version {version}", advice))


def test_peer_that_takes_messages_and_never_sends_one_is_logged(lines: list[str]) -> None:
    now = 0.0
    versions = PeerVersions(lambda: now)
    versions.traffic(3, "tcp://heard:1", 20)
    counts = []
    for now in (0.0, SILENT_SECONDS - 1, SILENT_SECONDS, SILENT_SECONDS + 1, SILENT_SECONDS + REPEAT_SECONDS):  # noqa: B007
        versions.traffic(2, "tcp://silent:1", 0)
        versions.traffic(3, "tcp://heard:1", 0)
        counts.append(len(lines))
    assert counts == [0, 0, 1, 1, 2]
    assert all("tcp://silent:1" in line and "--initial-cluster-token" in line and "0.1.0" not in line for line in lines)
