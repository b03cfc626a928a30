"""What can be checked without Helm."""

from __future__ import annotations

import re

import yaml

import kvorum
from tests.helm.chart import CHART

ROOT = CHART.parents[2]


def test_the_chart_and_its_page_have_the_version_of_the_project() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    tags = re.findall(r"/kvorum:(\S+)", (ROOT / "docs/install/kubernetes.md").read_text())
    assert {chart["version"], chart["appVersion"], *tags} == {kvorum.__version__}


def test_the_chart_has_the_current_alerts_and_dashboards() -> None:
    """`make docs` writes both."""
    originals = [ROOT / "ops/prometheus/rules.yml", *ROOT.glob("ops/grafana/*.json")]
    copies = {path.name: path.read_bytes() for path in (CHART / "files").iterdir()}
    assert copies == {path.name: path.read_bytes() for path in originals}
