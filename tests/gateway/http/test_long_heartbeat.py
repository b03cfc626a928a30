"""A long heartbeat interval does not fail the health checks."""

from __future__ import annotations

import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.gateway.http.client_pages import ClientPages
from cluster.runtime.health_checks import HealthChecks
from cluster.runtime.metrics import ApplyMetrics, metrics_directory


@pytest.mark.parametrize(("tick_seconds", "idle_seconds", "hangs"), [(0.1, 6, True), (10, 15, False), (10, 31, True)])
def test_apply_does_not_hang_between_ticks(tmp_path: Path, tick_seconds: float, idle_seconds: int, hangs: bool) -> None:
    directory = Path(metrics_directory(str(tmp_path)))
    directory.mkdir(exist_ok=True)
    metrics = ApplyMetrics()
    metrics.open(str(directory / "apply"))
    metrics.last_turn.set(time.time() - idle_seconds)
    assert HealthChecks(str(tmp_path), (), tick_seconds).does_apply_hang() == hangs


def test_a_check_outlasts_the_next_tick() -> None:
    pages = ClientPages(Mock(), Mock(), str, "", (), 5.0, Mock())
    response = Mock()
    pages.get("GET", "/health", response)
    pages.tick()
    response.respond.assert_not_called()
    pages.tick()
    assert response.respond.call_args.args[0] == 503
