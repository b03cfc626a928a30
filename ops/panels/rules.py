"""ops/prometheus/rules.yml: rules_template.yml, with each <<NAME>> replaced.

NAME is a threshold of kvorum/_shared/overview/thresholds.py, or a condition that the alerts share with the tiles.
"""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

from kvorum._shared.overview import thresholds
from ops.panels import queries
from ops.panels.grafana import scoped

_NOTICE = (
    "# Generated from ops/panels/rules_template.yml and kvorum/_shared/overview/thresholds.py by `make docs`.\n#\n"
)
_CONDITIONS = ("CERTIFICATE_DUE", "CLOCK_SKEW", "DAILY_FAILED", "DAILY_OVERDUE", "DISK_SHORT", "QUOTA_USED")
_INDENT = " " * 12


def _value(found: re.Match[str]) -> str:
    if found[1] not in _CONDITIONS:
        return str(getattr(thresholds, found[1]))
    query = scoped(getattr(queries, found[1]), 'job=~".*kvorum.*"').replace(", ", ",\0")
    return f"\n{_INDENT}".join(textwrap.wrap(query, 110, break_long_words=False)).replace("\0", " ")


RULES = _NOTICE + re.sub(
    r"<<(\w+)>>", _value, Path(__file__).with_name("rules_template.yml").read_text(encoding="utf-8")
)
