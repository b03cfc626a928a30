"""The dashboards and rules of ops/, and etcd's, in a real Prometheus that scrapes a real cluster."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from kvorum.ctl.backup.agent.metrics import BackupMetrics, serve
from ops.dashboards import make_calls
from ops.panels import preview
from tests import skips
from tests.monitoring import mixin
from tests.monitoring.asked import DASHBOARDS, panels
from tests.system.harness.cluster import Cluster
from tests.system.harness.prometheus import prometheus

DROPPED = "kvorum_client_replies_dropped_total"
SLOW = {"etcdHighFsyncDurations", "etcdHighCommitDurations", "etcdGRPCRequestsSlow", "etcdMemberCommunicationSlow"}
SLOW |= {"KvorumSlowDisk", "KvorumSlowNetwork"}
"""Alerts that other tests on this machine may cause for a moment. They would fire after ten minutes."""


@pytest.mark.soak
def test_every_panel_has_data_and_no_alert_fires_while_the_cluster_is_well(tmp_path: Path) -> None:
    try:
        preview.renderer()
    except preview.PreviewError:
        skips.lacking("the preview of the dashboards")
    backup = BackupMetrics()
    (tmp_path / "etcd.yml").write_text(json.dumps(mixin.alerts()))
    with Cluster(tmp_path, nodes=3) as cluster, serve(backup, "127.0.0.1:0") as backup_port:
        backup.restorable(1, time.time())
        with prometheus(cluster, agents=[f"127.0.0.1:{backup_port}"], more_rules=[tmp_path / "etcd.yml"]) as server:
            backup.restorable(1, time.time())
            dropped = cluster.metric(0, DROPPED)
            assert all(cluster.healthy(0) for _ in range(5))
            make_calls(cluster.places, 12)
            follower = (cluster.leader() - 1) % 3  # one query shows a member only if it follows

            def without_data(queries: Iterable[str]) -> list[str]:
                """Without the filter that shows a member only if it leads, if calls fail, or if watches had to wait."""
                queries = [query.removesuffix(" >= 0") if "watch_queue" in query else query for query in queries]
                return [query for query in queries if not server.query(re.sub(r" (==|>) \d+$", "", query), follower)]

            own = [target for file in DASHBOARDS for panel in panels(file) for target in panel["targets"]]
            assert without_data(target["expr"] for target in own) == []
            assert without_data(mixin.queries()) == []
            named = [target["expr"] for target in own if "{{name}}" in target["legendFormat"]]
            names = {result["metric"]["name"] for query in named for result in server.query(query)}
            assert names == {place.name for place in cluster.places}
            assert cluster.metric(0, DROPPED) < dropped + 5, "health checks lose none, but a closing client may"
            rules = [rule for group in server.ask("rules")["groups"] for rule in group["rules"]]
            assert {rule["name"] for rule in rules if rule["health"] != "ok"} == set()
            assert {name for name, _ in server.alerts("pending", "firing")} <= SLOW
            for file in DASHBOARDS:
                drawn = preview.draw(file, server.url, tmp_path / "picture.png", minutes=1)
                assert [(panel.title, panel.clipped) for panel in drawn if panel.clipped] == []
                assert not re.findall(r"127\.0\.0\.1|[0-9a-f]{12}", " ".join(panel.text for panel in drawn))
