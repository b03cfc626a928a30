"""The source address and the time limits of peer connections."""

from __future__ import annotations

import socket

import pytest

from cluster.config import etcd_settings
from cluster.config.node import resolve
from cluster.config.peer_network import PeerNetwork, source_address
from cluster.ipc import sockets
from cluster.runtime import memory_limit
from cluster.startup import setting_warnings
from native.poller import Poller
from tests.timing import HANG_SECONDS

ABSENT = "203.0.113.77"


@pytest.mark.parametrize(
    ("urls", "expected"),
    [
        ("tcp://192.0.2.2:1 tcp://192.0.2.1:1", "192.0.2.1"),
        ("tcp://0.0.0.0:1 tcp://127.0.0.2:1 tcp://a.example:1 tls://192.0.2.1:1", "192.0.2.1"),
        ("tls://[2001:db8::1]:1", "2001:db8::1"),
        ("tcp://[::ffff:192.0.2.1]:1", "192.0.2.1"),
        ("tcp://[::1]:1 tcp://a.example:1", ""),
    ],
)
def test_the_source_address_is_selected_as_in_etcd(urls: str, expected: str) -> None:
    warnings: list[str] = []
    assert source_address(lambda name: "true", urls.split(), warnings.append) == expected
    assert bool(warnings) == (not expected)


@pytest.mark.parametrize(
    ("gates", "expected"),
    [
        ("", ""),
        ("SetMemberLocalAddr=true", "192.0.2.1"),
        ("AllAlpha=true", "192.0.2.1"),
        ("AllAlpha=true,SetMemberLocalAddr=false", ""),
    ],
)
def test_the_gate_enables_the_source_address(gates: str, expected: str) -> None:
    values = etcd_settings.translate("feature-gates", gates, "--feature-gates", pytest.fail, strict=True)
    assert resolve(values | {"initial-advertise-peer-urls": "http://192.0.2.1:2380"}).peer_network.source == expected


@pytest.mark.parametrize("scheme", ["tcp", "tls"])
@pytest.mark.parametrize(
    ("source", "expected"), [("127.0.0.9", "127.0.0.9"), (ABSENT, "127.0.0.1"), ("::1", "127.0.0.1")]
)
def test_a_connection_comes_from_the_source_address_if_possible(scheme: str, source: str, expected: str) -> None:
    poller = Poller()
    tls = resolve({}).peer_tls
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG_SECONDS)
        url = f"{scheme}://127.0.0.1:{server.getsockname()[1]}"
        dealer = poller.add(sockets.peer_dealer(url, tls, PeerNetwork(source)))
        connection, (address, _) = server.accept()
        connection.close()
        poller.remove(dealer)
    assert address == expected


@pytest.mark.parametrize("source", ["", "127.0.0.9", ABSENT])
def test_an_absent_source_address_causes_a_warning(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_limit, "fit", lambda config: None)  # it would resize this process
    monkeypatch.setattr(memory_limit, "shortage", lambda limit: "")
    warnings = setting_warnings.find(resolve({})._replace(peer_source=source))
    assert any("SetMemberLocalAddr=false" in warning for warning in warnings) == (source == ABSENT)


@pytest.mark.parametrize(("heartbeat_ms", "election_ms"), [(1, 5), (100, 1000), (100, 50_000), (10_000, 50_000)])
def test_the_time_limits_fit_together(heartbeat_ms: int, election_ms: int) -> None:
    network = PeerNetwork("", heartbeat_ms, election_ms)
    assert heartbeat_ms <= network.round_trip_ms < network.suspect_ms < network.silence_ms
    assert network.suspect_ms + heartbeat_ms < 1000 * network.probation_seconds
    assert 2 * heartbeat_ms / 1000 < network.redial_seconds < network.unconfirmed_seconds < network.avoid_seconds
