"""Draws a dashboard of ops/grafana/ as a picture, with Grafana's own components and without a Grafana server.

    dashboard ──▶ queries ──▶ Prometheus ──▶ ops/grafana/preview/ in headless Chromium ──▶ PNG, and each panel's text

This module takes the place of Grafana's data source: it replaces the variables, sends the queries and names the series.
Units, thresholds, value mappings, colours, legends and the layout of tiles come from @grafana/ui and @grafana/data.

`ops/develop.sh preview` installs what it needs. $KVORUM_BROWSER selects another Chromium than the one in PATH.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any

RENDERER = Path(__file__).resolve().parents[1] / "grafana/preview"
BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
PANEL_TYPES = ("row", "stat", "timeseries")
UNSUPPORTED = ("repeat", "transformations", "timeFrom", "timeShift")
"""Properties of a panel that would change what Grafana shows."""
CLUSTER, NODE, MINUTES, RATE_SECONDS = "kvorum-etcd", "node1", 5.0, 15
POINTS_MAX = 400
QUERY_SECONDS_MAX = 30
TARGETS = "up or last_over_time(kvorum_member_start_time_seconds[1h])"

VARIABLE = re.compile(r"\$(?:([A-Za-z_]\w*)|\{([A-Za-z_][^}]*)\})")
"""`$name` or `${name}`, but not the `$1` of label_replace."""


class PreviewError(Exception):
    """No picture was drawn. The message says why."""


@dataclass(frozen=True)
class Tile:
    text: str
    color: str
    """What the thresholds and mappings select, as `#rrggbb` of Grafana's dark theme."""


@dataclass(frozen=True)
class Panel:
    """What a stat or time series panel shows."""

    title: str
    text: str
    """The text of the tiles or of the legend, in one line. It does not include the axes."""
    tiles: list[Tile]
    clipped: list[str]
    """The texts, including the title, that are cut off or visible only after scrolling."""


def draw(
    dashboard: Path,
    prometheus: str,
    out: Path,
    *,
    cluster: str = CLUSTER,
    node: str = NODE,
    minutes: float = MINUTES,
    rate_seconds: int = RATE_SECONDS,
    end: float | None = None,
    rows: int | None = None,
) -> list[Panel]:
    """Draw `dashboard` into the PNG file `out`, with data from the URL `prometheus`. Returns the panels, without rows.

    Args:
      cluster, node, rate_seconds: the values of $cluster, $instance and $__rate_interval. `node` can also be a name.
      minutes: the length of the time range, and so $__range.
      end: the Unix time at which the range ends and instant queries are evaluated; None means now.
      rows: draw only the panels that fit into this many rows of the grid; None means all.
    Raises:
      PreviewError: a tool is missing, a query failed, or the dashboard uses something that the preview lacks.
    """
    if not (0 < minutes < math.inf and rate_seconds > 0):
        raise PreviewError("the time range and the rate interval must be positive")
    command = [*renderer(), str(out)]
    seconds, end = math.ceil(60 * minutes), round(time.time() if end is None else end, 3)
    step = math.ceil(seconds / POINTS_MAX)
    period = {"start": round(end - seconds // step * step, 3), "end": end, "step": step}
    title, panels = _load(dashboard, rows)
    used = {plain or braced for plain, braced in VARIABLE.findall(json.dumps(panels))}
    if "cluster" in used:
        instances = _instances(prometheus, cluster, end)
        if "instance" in used and node not in instances:
            raise PreviewError(f"the cluster {cluster!r} has no node {node!r}, but {', '.join(sorted(instances))}")
        node = instances.get(node, node)
    variables = {"cluster": cluster, "instance": node, "__rate_interval": f"{rate_seconds}s", "__range": f"{seconds}s"}
    for panel in panels:
        try:
            _fill(panel, prometheus, period, variables)
        except PreviewError as error:
            raise PreviewError(f"{dashboard}: panel {panel.get('title', '')!r}: {error}") from error
    page = json.dumps({"title": title, "panels": panels, **period})
    done = subprocess.run(command, input=page, capture_output=True, encoding="utf-8", check=False)
    if done.returncode:
        raise PreviewError(f"{dashboard}: drawing failed: {done.stderr.strip()}")
    return [Panel(**{**shown, "tiles": [Tile(**tile) for tile in shown["tiles"]]}) for shown in json.loads(done.stdout)]


def renderer() -> list[str]:
    """The command that draws a page. Raises PreviewError if a part of it is not installed."""
    chosen = os.environ.get("KVORUM_BROWSER")
    browser = next(filter(None, map(shutil.which, [chosen] if chosen else BROWSERS)), None)
    if chosen and not browser:
        raise PreviewError(f"KVORUM_BROWSER is {chosen!r}, which is not an executable")
    node = shutil.which("node")
    needs = {"Node": node, "Chromium": browser, "its npm packages": (RENDERER / "node_modules/.stamp").exists()}
    if missing := [name for name, found in needs.items() if not found]:
        raise PreviewError(f"the preview needs {' and '.join(missing)}: run `ops/develop.sh preview`")
    return [str(node), str(RENDERER / "main.js"), str(browser)]


def _instances(prometheus: str, cluster: str, end: float) -> dict[str, str]:
    """The label `instance` of the cluster's nodes, by that label and by their names."""
    targets = [one["metric"] for one in _query(prometheus, TARGETS, {"time": end})]
    own = [one for one in targets if one["job"] == cluster]
    if not own:
        jobs = ", ".join(sorted({one["job"] for one in targets})) or "none"
        raise PreviewError(f"{prometheus} has no job {cluster!r} at that time; its jobs: {jobs}")
    return {one[label]: one["instance"] for label in ("name", "instance") for one in own if label in one}


def _load(path: Path, rows: int | None) -> tuple[str, list[dict[str, Any]]]:
    """The dashboard's title, and the panels to draw."""
    try:
        dashboard = json.loads(path.read_text(encoding="utf-8"))
        panels = sorted(dashboard["panels"], key=lambda panel: (panel["gridPos"]["y"], panel["gridPos"]["x"]))
        if rows is not None:
            panels = [panel for panel in panels if panel["gridPos"]["y"] + panel["gridPos"]["h"] <= rows]
            while panels and panels[-1]["type"] == "row":
                panels.pop()
        title = dashboard["title"]
    except OSError as error:
        raise PreviewError(f"cannot read {path}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise PreviewError(f"{path} is not a dashboard: {error!r}") from error
    if not panels:
        raise PreviewError(f"{path} has no panels" + ("" if rows is None else f" in its first {rows} rows"))
    return title, panels


def _fill(panel: dict[str, Any], prometheus: str, period: Mapping[str, float], variables: Mapping[str, str]) -> None:
    """Complete a panel's JSON to the `Panel` of ops/grafana/preview/types.ts."""
    if panel.get("type") not in PANEL_TYPES:
        raise PreviewError(f"the type is {panel.get('type')!r}, but the preview draws only {', '.join(PANEL_TYPES)}")
    if used := [name for name in UNSUPPORTED if panel.get(name)]:
        raise PreviewError(f"the preview does not support {', '.join(used)}")
    panel["title"] = _expand(panel.get("title", ""), variables)
    panel["series"] = []
    for target in panel.get("targets", []):
        if target.get("hide"):
            continue
        if target.get("format", "time_series") != "time_series":
            raise PreviewError(f"the preview does not support the query format {target['format']!r}")
        query, legend = (_expand(target.get(key, ""), variables) for key in ("expr", "legendFormat"))
        when = {"time": period["end"]} if target.get("instant") else period
        for series in _query(prometheus, query, when):
            labels = series["metric"]
            points = series.get("values") or [series["value"]]
            name = _series_name(legend, labels, query)
            panel["series"].append({"refId": target.get("refId"), "name": name, "labels": labels, "points": points})


def _expand(text: str, variables: Mapping[str, str]) -> str:
    def value(match: re.Match[str]) -> str:
        name = match[1] or match[2]
        if name not in variables:
            raise PreviewError(f"the preview has no value for the variable {match[0]}")
        return variables[name]

    return VARIABLE.sub(value, text)


def _series_name(legend: str, labels: Mapping[str, str], query: str) -> str:
    if legend in ("", "__auto"):
        return "" if labels else query
    return re.sub(r"\{\{\s*(.+?)\s*\}\}", lambda match: labels.get(match[1], ""), legend)


def _query(prometheus: str, query: str, times: Mapping[str, float]) -> list[dict[str, Any]]:
    url = f"{prometheus.rstrip('/')}/api/v1/{'query_range' if 'step' in times else 'query'}"
    form = urllib.parse.urlencode({"query": query, **times}).encode()
    try:
        with urllib.request.urlopen(url, form, timeout=QUERY_SECONDS_MAX) as response:
            data = json.load(response)["data"]
        return [{"metric": {}, "value": data["result"]}] if data["resultType"] == "scalar" else list(data["result"])
    except urllib.error.HTTPError as error:
        with error:
            reason = error.read(1000).decode(errors="replace").strip()
        raise PreviewError(f"{url} refused the query with status {error.code}: {reason}") from error
    except (OSError, HTTPException) as error:
        raise PreviewError(f"cannot query {prometheus}: {error}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise PreviewError(f"{prometheus} is not the URL of a Prometheus: {error!r}") from error


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m ops.panels.preview",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("dashboard", type=Path, metavar="DASHBOARD.json")
    add("prometheus", metavar="PROMETHEUS_URL")
    add("out", type=Path, metavar="OUT.png")
    add("--cluster", default=CLUSTER, metavar="JOB", help="$cluster (default: %(default)s)")
    add("--node", default=NODE, metavar="NODE", help="the name or the address of a member (default: %(default)s)")
    add("--minutes", type=float, default=MINUTES, metavar="N", help="length of the time range (default: %(default)g)")
    add("--rate-seconds", type=int, default=RATE_SECONDS, metavar="N", help="$__rate_interval (default: %(default)s)")
    add("--end", type=float, metavar="UNIXTIME", help="end of the time range (default: now)")
    add("--rows", type=int, metavar="N", help="draw only the panels within the first N rows of the grid")
    add("--json", action="store_true", help="print the text of each panel")
    arguments = vars(parser.parse_args())
    as_json = arguments.pop("json")
    try:
        panels = draw(**arguments)
    except PreviewError as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return 1
    for panel in panels:
        if panel.clipped:
            print(f"kvorum: panel {panel.title!r} clips {', '.join(map(repr, panel.clipped))}", file=sys.stderr)
    if as_json:
        print(json.dumps([asdict(panel) for panel in panels], indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
