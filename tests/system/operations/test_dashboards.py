"""The dashboards and rules of ops/ in a real Prometheus that scrapes a real cluster."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from cluster.cli import local
from kvorum.backup_agent.metrics import BackupMetrics, serve
from ops.dashboards import JOB, make_calls
from tests.conftest import PortBlock
from tests.monitoring import mixin
from tests.monitoring.asked import DASHBOARDS, RULES, panels
from tests.system.harness.cluster import ROOT, Cluster, eventually

PROMETHEUS = shutil.which("prometheus") or shutil.which(ROOT / ".venv/prometheus/usr/bin/prometheus")


SLOW = {"etcdHighFsyncDurations", "etcdHighCommitDurations", "etcdGRPCRequestsSlow", "etcdMemberCommunicationSlow"}
SLOW |= {"KvorumSlowDisk", "KvorumSlowNetwork", "KvorumDiskNearlyFull"}
"""Alerts that other tests on this machine may cause for a moment. They would fire after ten minutes."""


@pytest.mark.soak
@pytest.mark.long
@pytest.mark.skipif(PROMETHEUS is None, reason="this distribution has no Prometheus")
def test_every_panel_has_data_and_no_alert_fires_while_the_cluster_is_well(tmp_path: Path, ports: PortBlock) -> None:
    url = f"http://127.0.0.1:{ports.base}"

    def ask(path: str, **parameters: str) -> Any:
        with urllib.request.urlopen(f"{url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=20) as answer:
            return json.load(answer)["data"]

    backup = BackupMetrics()
    with Cluster(tmp_path, nodes=3) as cluster, serve(backup, "127.0.0.1:0") as backup_port:
        backup.restorable(1, time.time())
        agents = {"targets": [f"127.0.0.1:{backup_port}"], "labels": {"cluster_job": JOB}}
        targets = [f"127.0.0.1:{place.port + local.STEP_METRICS}" for place in cluster.places]
        settings = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES), str(tmp_path / "etcd.yml")],
            "scrape_configs": [
                {"job_name": JOB, "static_configs": [{"targets": targets}]},
                {"job_name": "continuous-backup", "static_configs": [agents]},
            ],
        }
        (tmp_path / "prometheus.yml").write_text(json.dumps(settings))
        (tmp_path / "etcd.yml").write_text(json.dumps(mixin.alerts()))
        files = [f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/prometheus"]
        assert PROMETHEUS
        prometheus = subprocess.Popen([PROMETHEUS, *files, f"--web.listen-address=127.0.0.1:{ports.base}"])
        try:
            eventually(lambda: len(ask("query", query="up == 1")["result"]) == 4)
            backup.restorable(1, time.time())
            make_calls(cluster.places, 12)
            follower = targets[cluster.leader() - 1]  # one query shows a member only if it follows

            def without_data(queries: Iterable[str]) -> list[str]:
                variables = {"$__rate_interval": "15s", "$cluster": JOB, "$instance": follower}
                found = []
                for query in queries:
                    query = re.sub(r" (==|>) \d+$", "", query)  # shows a member only if it leads, or if calls fail
                    for name, value in variables.items():
                        query = query.replace(name, value)
                    if not ask("query", query=query)["result"]:
                        found.append(query)
                return found

            own = [target["expr"] for file in DASHBOARDS for panel in panels(file) for target in panel["targets"]]
            assert without_data(own) == []
            assert without_data(mixin.queries()) == []
            rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
            assert {rule["name"] for rule in rules if rule["health"] != "ok"} == set()
            assert {alert["labels"]["alertname"] for alert in ask("alerts")["alerts"]} <= SLOW
        finally:
            prometheus.terminate()
            prometheus.wait(30)
