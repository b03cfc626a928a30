"""The backup agent's metrics, as Prometheus' own parser reads them."""

from __future__ import annotations

import http.client
import socket
from contextlib import ExitStack, closing

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvorum.ctl.backup.agent.metrics import CONNECTIONS_MAX, BackupMetrics, serve


def get(port: int, path: str) -> tuple[int, str]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_a_scrape_has_the_reported_values() -> None:
    metrics = BackupMetrics()
    metrics.restorable(7, 1_800_000_000.25)
    metrics.stored("segment", 10)
    metrics.stored("segment", 5)
    metrics.failed("store")
    with serve(metrics, "127.0.0.1:0") as port, socket.create_connection(("127.0.0.1", port)):  # an idle client
        for _ in range(CONNECTIONS_MAX + 1):
            assert get(port, "/")[0] == 404
        families = text_string_to_metric_families(get(port, "/metrics")[1])
    found = {" ".join([each.name, *each.labels.values()]): each.value for one in families for each in one.samples}
    assert found.pop("kvorum_backup_start_timestamp_seconds") > 0
    assert {name: value for name, value in found.items() if value} == {
        "kvorum_backup_restorable_revision": 7,
        "kvorum_backup_restorable_timestamp_seconds": 1_800_000_000.25,
        "kvorum_backup_stored_objects_total segment": 2,
        "kvorum_backup_stored_bytes_total segment": 15,
        "kvorum_backup_failures_total store": 1,
    }
    assert found["kvorum_backup_failures_total cluster"] == 0


def test_readyz_names_the_cause() -> None:
    metrics = BackupMetrics()
    with serve(metrics, "127.0.0.1:0") as port:
        assert get(port, "/readyz") == (503, "not backing up: the agent is starting\n")
        metrics.readiness.extended(3600)
        assert get(port, "/readyz?verbose") == (200, "ok\n")


def test_idle_connections_beyond_the_limit_do_not_block_a_scrape(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.ctl.backup.agent.metrics.HEAD_SECONDS_MAX", 600)
    with serve(BackupMetrics(), "127.0.0.1:0") as port, ExitStack() as stack:
        idle = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 60)) for _ in range(CONNECTIONS_MAX)]
        assert get(port, "/metrics")[0] == 200
        assert idle[0].recv(1) == b""


@pytest.mark.parametrize("address", ["2390", ":2390", "127.0.0.1:", "127.0.0.1:65536", "127.0.0.1:x"])
def test_a_malformed_address_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match="HOST:PORT"), serve(BackupMetrics(), address):
        pass


def test_a_port_in_use_is_named() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(OSError, match=f"{address}: Address already in use"), serve(BackupMetrics(), address):
            pass
