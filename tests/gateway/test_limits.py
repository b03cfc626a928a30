"""The values of the edge's limits, and their log."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest

from cluster.config.node import REQUEST_BYTES_LIMIT, NodeConfig
from cluster.gateway.limits import LOG_SECONDS, LimitLog, edge_limits
from cluster.runtime import log
from native.edge import Limits
from tests.native.edges import Peer, stepped


def config(request_bytes: int = 3 << 19, streams: int = 10_000) -> NodeConfig:
    keepalive = {"keepalive_min_ms": 1, "keepalive_ms": 1, "keepalive_timeout_ms": 1}
    values = SimpleNamespace(max_request_bytes=request_bytes, streams_max=streams, gateway_processes=1, **keepalive)
    return cast(NodeConfig, values)


@pytest.mark.parametrize(("descriptors", "connections"), [(100, 75), (1024, 874), (1 << 20, (1 << 20) - 150)])
def test_connections_follow_the_limit_of_open_files(descriptors: int, connections: int) -> None:
    assert edge_limits(config(), descriptors).connections_max == connections


@pytest.mark.parametrize("streams", [1, 10_000, 30_000, 100_000])
@pytest.mark.parametrize("request_bytes", [1, 3 << 19, 15 << 20, REQUEST_BYTES_LIMIT])
def test_flow_control_stays_below_the_limit_of_a_connection(request_bytes: int, streams: int) -> None:
    """The bound of native/src/edge/edge_flow.c."""
    limits = edge_limits(config(request_bytes, streams), 1024)
    most = limits.inbound_connection_max
    unreserved = 2 * (most // 8 + limits.connection_window + streams * limits.stream_window_min)
    assert unreserved + max(most // 4, limits.message_max) <= most <= limits.inbound_max // 2


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    logged: list[str] = []
    monkeypatch.setattr(log, "warn", logged.append)
    return logged


def test_every_counter_of_a_limit_is_logged_at_a_limited_rate(lines: list[str]) -> None:
    with stepped() as (to, _):
        names = [name for name in to.stats() if name.startswith("over_") or name == "dropped"]
    limit_log = LimitLog(Limits())
    limit_log.check(dict.fromkeys(names, 0), 0)
    assert not lines
    for count in (1, 2, 3):
        limit_log.check(dict.fromkeys(names, count), count)
    assert len(set(lines)) == len(lines) == len(names)
    limit_log.check(dict.fromkeys(names, 3), 1 + LOG_SECONDS)
    assert lines[len(names) :] == [f"{line} (2 times)" for line in lines[: len(names)]]


def test_the_line_names_the_limit_and_its_value(lines: list[str]) -> None:
    limits = Limits(streams_max=3)
    with stepped(limits) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(3):
            peer.open()
        peer.until(lambda: to.stats()["streams"] == 3)
        LimitLog(limits).check(to.stats(), 0)
        peer.close()
    (line,) = lines
    assert "--max-concurrent-streams=3" in line
