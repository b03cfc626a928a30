"""Writes the dashboards, the alerts and the manual's table of thresholds. tests/monitoring/ fails while one is out of
date."""

from __future__ import annotations

import json
from pathlib import Path

from ops.panels import manual, node, overview, rules

ROOT = Path(__file__).resolve().parents[2]
_MANUAL = ROOT / "docs/monitoring.md"
_MONITORING = {
    ROOT / "ops/grafana/overview.json": json.dumps(overview.DASHBOARD, indent=2) + "\n",
    ROOT / "ops/grafana/node.json": json.dumps(node.DASHBOARD, indent=2) + "\n",
    ROOT / "ops/prometheus/rules.yml": rules.RULES,
}
FILES = {
    **_MONITORING,
    # A chart cannot read files outside its folder.
    **{ROOT / "ops/helm/kvorum/files" / path.name: text for path, text in _MONITORING.items()},
    _MANUAL: manual.with_table(_MANUAL.read_text(encoding="utf-8")),
}

if __name__ == "__main__":
    for path, text in FILES.items():
        path.write_text(text, encoding="utf-8")
        print(f"wrote {path.relative_to(ROOT)}")
