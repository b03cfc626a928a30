"""Writes the dashboards' files. tests/monitoring/test_dashboards.py fails while one is out of date."""

from __future__ import annotations

import json
from pathlib import Path

from ops.panels import node, overview

DIRECTORY = Path(__file__).resolve().parents[1] / "grafana"
FILES = {
    DIRECTORY / f"{name}.json": json.dumps(dashboard, indent=2) + "\n"
    for name, dashboard in (("overview", overview.DASHBOARD), ("node", node.DASHBOARD))
}

if __name__ == "__main__":
    for path, text in FILES.items():
        path.write_text(text, encoding="utf-8")
        print(f"wrote ops/grafana/{path.name}")
