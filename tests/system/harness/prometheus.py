"""A real Prometheus that scrapes a test's cluster by address, with the rules of ops/prometheus/."""

from __future__ import annotations

import json
import re
import shutil
import urllib.parse
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from cluster.cli import local
from tests import skips
from tests.conftest import PortBlock
from tests.monitoring.asked import OPS, RULES, panels
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually

BINARY = shutil.which("prometheus") or shutil.which(ROOT / ".venv/prometheus/usr/bin/prometheus")
JOB = "kvorum-etcd"


class Prometheus:
    def __init__(self, port: int, targets: Sequence[str], directory: Path) -> None:
        self.url, self.targets = f"http://127.0.0.1:{port}", targets
        self._directory = directory

    def discover(self, targets: Sequence[str]) -> None:
        """Service discovery now finds these members."""
        draft = self._directory / "members.draft"
        draft.write_text(json.dumps([{"targets": list(targets)}]))
        draft.replace(self._directory / "members.json")

    def reload(self) -> None:
        urllib.request.urlopen(f"{self.url}/-/reload", b"", 20).close()

    def ask(self, path: str, **parameters: str) -> Any:
        with urllib.request.urlopen(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", None, 20) as page:
            return json.load(page)["data"]

    def query(self, query: str, node: int = 0) -> list[dict[str, Any]]:
        """The results of a query, which may have the dashboards' variables."""
        variables = {"$__rate_interval": "15s", "$__range": "5m", "$cluster": JOB, "$instance": self.targets[node]}
        for name, value in variables.items():
            query = query.replace(name, value)
        return list(self.ask("query", query=query)["result"])

    def alerts(self, *states: str) -> list[tuple[str, str]]:
        """The name and the summary of each alert in these states. The fill level of this machine's disk is ignored."""
        active = [one for one in self.ask("alerts")["alerts"] if one["state"] in states]
        found = ((one["labels"]["alertname"], one["annotations"]["summary"]) for one in active)
        return sorted(one for one in found if one[0] != "KvorumDiskNearlyFull")

    def evaluated(self) -> datetime:
        """When the oldest of the latest evaluations of the rule groups began."""
        return min(datetime.fromisoformat(group["lastEvaluation"]) for group in self.ask("rules")["groups"])

    def await_evaluation(self) -> None:
        now = datetime.now(UTC)
        eventually(lambda: self.evaluated() > now, what="an evaluation of all rules")

    def tiles(self) -> dict[str, str]:
        """The text or the value of each tile of the overview, and of each member."""
        shown = {}
        for tile in (panel for panel in panels(OPS / "grafana/overview.json") if panel["type"] == "stat"):
            texts = tile["fieldConfig"]["defaults"]["mappings"][0]["options"]
            for result in self.query(tile["targets"][0]["expr"]):
                value = result["value"][1]
                shown[result["metric"].get("name", tile["title"])] = texts[value]["text"] if value in texts else value
        return shown


@contextmanager
def prometheus(
    cluster: Cluster, *, agents: Sequence[str] = (), more_rules: Sequence[Path] = (), hurried: bool = False
) -> Iterator[Prometheus]:
    """When the block begins, it has scraped all targets and then evaluated the rules, so no member seems to be missing.
    With `hurried`, alerts wait for seconds instead of minutes."""
    if BINARY is None:
        skips.lacking("Prometheus")
    directory, rules = cluster.directory / "prometheus", RULES.read_text()
    directory.mkdir()
    (directory / "rules.yml").write_text(
        re.sub(r"(for: \d+|max_over_time\(up\{.*\}\[\d+)m", r"\1s", rules) if hurried else rules
    )
    targets = [f"127.0.0.1:{place.port + local.STEP_METRICS}" for place in cluster.places]
    backup = {"targets": list(agents), "labels": {"cluster_job": JOB}}
    settings = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yml", *map(str, more_rules)],
        "scrape_configs": [
            {"job_name": JOB, "file_sd_configs": [{"files": ["members.json"]}]},
            {"job_name": "continuous-backup", "static_configs": [backup]},
        ],
    }
    (directory / "prometheus.yml").write_text(json.dumps(settings))
    ports = PortBlock(1)
    flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data", "--log.level=warn"]
    flags += ["--web.enable-lifecycle", f"--web.listen-address=127.0.0.1:{ports.base}"]
    server = Prometheus(ports.base, targets, directory)
    server.discover(targets)
    with Child([str(BINARY), *flags]) as process:
        try:
            eventually(lambda: len(server.query("up == 1")) == len(targets) + len(agents), what="the first scrapes")
            server.await_evaluation()
            server.await_evaluation()  # the alerts read recorded series, whose group may have run after theirs
            yield server
        finally:
            process.kill()
            ports.release()
