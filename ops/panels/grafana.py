"""Grafana's JSON for tiles, graphs and dashboards, and their layout."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

Json = dict[str, Any]

COLUMNS = 24
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
NO_DATA = -1
"""A tile's value while its metrics are missing."""
_METRIC = re.compile(r"\b(up|(?:etcd|grpc_server|kvorum|process)_\w+)\b(?:\{(.*?)\})?")


class Panel(NamedTuple):
    json: Json
    width: int
    height: int


def tile(
    title: str,
    description: str,
    query: str,
    *,
    width: int,
    unit: str = "none",
    decimals: int | None = None,
    steps: Mapping[float, str] | None = None,
    states: Mapping[int, tuple[str, str]] | None = None,
    text: str = "value",
    name: str = "",
) -> Panel:
    """A current value. It is red without data, because Grafana then uses the color of the first step.

    `steps`: the color from each value on. `states`: the text and the color of particular values.
    """
    mapped = {NO_DATA: ("No data", "red"), **(states or {})}
    colors = [(None, "red"), *(steps or {0: "transparent"}).items()]
    defaults = {
        "unit": unit,
        **({} if decimals is None else {"decimals": decimals}),
        "thresholds": {"mode": "absolute", "steps": [{"color": color, "value": value} for value, color in colors]},
        "mappings": [
            {"type": "value", "options": {str(key): {"text": one[0], "color": one[1]} for key, one in mapped.items()}},
            {"type": "special", "options": {"match": "null+nan", "result": {"text": "No data", "color": "red"}}},
        ],
    }
    options = {
        "reduceOptions": {"calcs": ["last"]},
        "colorMode": "background_solid",
        "graphMode": "none",
        "textMode": text,
        "text": {"titleSize": 20, "valueSize": 30},
        "justifyMode": "center",
        "orientation": "vertical",
        "wideLayout": False,
        "showPercentChange": False,
    }
    target = {"refId": "A", "expr": query, "legendFormat": name, "instant": True}
    return Panel(_panel("stat", title, description, defaults, options, [target]), width, 4)


def graph(
    title: str,
    description: str,
    unit: str,
    queries: Mapping[str, str],
    *,
    stacked: bool = False,
    many: bool = False,
    empty: str = "No data",
    style: Json | None = None,
) -> Panel:
    """Values over time, with a query for each legend. With `many` series, the legend is a column that scrolls.
    `empty` is shown if there are none."""
    floor = {} if unit == "s" else {"axisSoftMax": 1}  # otherwise an axis of zeros reaches 100
    custom: Json = {"fillOpacity": 10, "showPoints": "never", "lineWidth": 1, **floor, **(style or {})}
    if stacked:
        custom |= {"stacking": {"mode": "normal"}, "fillOpacity": 70}  # faint bands would look like separate lines
    defaults = {"unit": unit, "min": 0, "noValue": empty, "custom": custom}
    options = {
        "legend": {"displayMode": "list", "placement": "right" if many else "bottom", "showLegend": True, "calcs": []},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    targets = [
        {"refId": chr(ord("A") + number), "expr": query, "legendFormat": legend}
        for number, (legend, query) in enumerate(queries.items())
    ]
    return Panel(_panel("timeseries", title, description, defaults, options, targets), 8, 7)


def row(title: str) -> Panel:
    return Panel({"type": "row", "title": title, "collapsed": False, "panels": []}, COLUMNS, 1)


def _panel(kind: str, title: str, description: str, defaults: Json, options: Json, targets: Sequence[Json]) -> Json:
    return {
        "type": kind,
        "title": title,
        "description": description,
        "datasource": SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
        "targets": targets,
    }


def variable(name: str, label: str, query: str, regex: str = "") -> Json:
    definition = {"query": {"query": query, "refId": name}, "regex": regex, "refresh": 2, "sort": 1}
    return {"name": name, "label": label, "type": "query", "datasource": SOURCE, **definition}


def scoped(query: str, scope: str) -> str:
    """The query on one line, with the matchers `scope` on every metric that selects no job itself."""

    def selector(found: re.Match[str]) -> str:
        own = found[2] or ""
        return found[0] if "job=" in own else f"{found[1]}{{{', '.join(filter(None, (scope, own)))}}}"

    return _METRIC.sub(selector, " ".join(query.split()))


def dashboard(name: str, description: str, scope: str, panels: Sequence[Panel], variables: Sequence[Json] = ()) -> Json:
    """Places the panels from left to right, in lines of COLUMNS."""
    placed, x, y = [], 0, 0
    for number, (panel, width, height) in enumerate(panels, 1):
        own = {"id": number, **panel, "gridPos": {"x": x, "y": y, "w": width, "h": height}}
        if "targets" in panel:
            own["targets"] = [target | {"expr": scoped(target["expr"], scope)} for target in panel["targets"]]
        placed.append(own)
        x, y = (x + width, y) if x + width < COLUMNS else (0, y + height)
    source = {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}
    cluster = variable("cluster", "Cluster", 'label_values(up{job=~".*kvorum.*"}, job)')
    link = {"title": "kvorum", "type": "dashboards", "tags": ["kvorum"], "icon": "external link", "tooltip": ""}
    return {
        "uid": f"kvorum-{name}",
        "title": f"kvorum: {name}",
        "description": f"{description} Generated from ops/panels/.",
        "tags": ["kvorum"],
        "schemaVersion": 39,
        "version": 1,
        "editable": True,
        "timezone": "browser",
        "refresh": "10s",
        "time": {"from": "now-30m", "to": "now"},
        "graphTooltip": 1,
        "links": [link | {"asDropdown": False, "keepTime": True, "includeVars": True, "targetBlank": False}],
        "templating": {"list": [source | {"current": {"text": "kvorum", "value": "kvorum"}}, cluster, *variables]},
        "annotations": {"list": []},
        "panels": placed,
    }
