"""Finds Prometheus' promtool."""

from __future__ import annotations

import shutil

from tests.monitoring.asked import OPS

PROMTOOL = shutil.which("promtool") or shutil.which(OPS.parent / ".venv/prometheus/usr/bin/promtool")
