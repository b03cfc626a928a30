"""Reads the alerts and dashboards that come with kvorum, for cluster/deploy/monitoring.py."""

from __future__ import annotations

from pathlib import Path

from kvorum._shared.filesystem import is_file
from kvorum._shared.manual import locate

_RULES = "ops/prometheus/rules.yml"


def shipped() -> tuple[str, dict[str, str]]:
    """The rules, and the dashboards by file name, from the clone or the installed manual. Raises OSError."""
    rules = Path(__file__).parents[2] / _RULES
    if not is_file(rules):
        rules = Path(locate(_RULES))
    dashboards = sorted((rules.parents[1] / "grafana").glob("*.json"))
    return rules.read_text(encoding="utf-8"), {path.name: path.read_text(encoding="utf-8") for path in dashboards}
