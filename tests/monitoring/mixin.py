"""etcd's own alerts and dashboard, as its developers publish them (contrib/mixin), from Go's module proxy."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support import installs
from tests.system.realclients import go_programs

DASHBOARD, ALERTS = "go.etcd.io/etcd/v3@v3.5.21", "go.etcd.io/etcd/v3@v3.6.0"
"""The newest versions of which the proxy has the module, and of the dashboard the newest that needs no library."""
SECONDS = 240.0


def _source(module: str) -> Path:
    command = [go_programs.compiler(), "mod", "download", "-json", module]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    return Path(json.loads(done.stdout)["Dir"]) / "contrib/mixin"


def _evaluated(text: str, where: Path) -> Any:
    python = installs.python_with("jsonnet", ["jsonnet==0.22.*"])
    program = "import _jsonnet, sys; print(_jsonnet.evaluate_snippet(sys.argv[1], sys.argv[2]))"
    done = subprocess.run([python, "-c", program, f"{where}/here", text], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def alerts() -> dict[str, Any]:
    """A file of rules for Prometheus."""
    text = "((import 'config.libsonnet') + (import 'alerts/alerts.libsonnet')).prometheusAlerts"
    found: dict[str, Any] = _evaluated(text, _source(ALERTS))
    return found


def queries() -> Iterator[str]:
    """Those of all panels."""
    dashboards = _evaluated("(import 'mixin.libsonnet').grafanaDashboards", _source(DASHBOARD))
    for dashboard in dashboards.values():
        for row in dashboard["rows"]:
            for panel in row["panels"]:
                yield from (target["expr"] for target in panel["targets"])
