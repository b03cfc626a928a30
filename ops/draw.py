"""Draws a dashboard of ops/grafana/ as a picture, with the answers of a Prometheus to its queries. Needs no Grafana.

python -m ops.draw ops/grafana/overview.json http://127.0.0.1:9090 overview.png [--minutes 5] [--node node1]
"""

from __future__ import annotations

import argparse
import json
import re
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from itertools import accumulate
from math import ceil, log2
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib as mpl

mpl.use("agg")
from matplotlib import dates, pyplot
from matplotlib.axes import Axes
from matplotlib.ticker import FuncFormatter, MultipleLocator
from PIL import Image

COLUMNS, WIDTH, ROW_HEIGHT, DPI = 24, 15.0, 0.31, 80
"""Grafana's columns; inches; dots per inch."""
POINTS = 120
BACK, PANEL, TEXT, FAINT = "#f4f5f5", "#ffffff", "#24292e", "#8e9297"
COLORS = ["#56a64b", "#f2cc0c", "#3274d9", "#ff780a", "#e02f44", "#a352cc", "#37872d", "#1f60c4", "#fa6400", "#8f3bb8"]
NAMED = {"green": "#56a64b", "orange": "#ff780a", "red": "#e02f44", "text": TEXT}

Point = tuple[float, float]


class Series(NamedTuple):
    name: str
    points: list[Point]
    """Unix times and values; an instant query has one."""


class Prometheus:
    """`variables` stand for those of the dashboard: $cluster, $instance."""

    def __init__(self, url: str, variables: Mapping[str, str]) -> None:
        self._url, self._variables = url, variables

    def ask(self, path: str, **parameters: object) -> Any:
        url = f"{self._url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=20) as answer:
            return json.load(answer)["data"]

    def series(self, target: Mapping[str, Any], minutes: float, rate_seconds: int) -> list[Series]:
        """The answer to a query of a panel."""
        query = target["expr"].replace("$__rate_interval", f"{rate_seconds}s")
        for name, value in self._variables.items():
            query = query.replace(f"${name}", value)
        now = time.time()
        if target.get("instant"):
            found = self.ask("query", query=query, time=now)["result"]
        else:
            span = {"start": now - 60 * minutes, "end": now, "step": max(1, int(60 * minutes / POINTS))}
            found = self.ask("query_range", query=query, **span)["result"]
        return [
            Series(
                _legend(target["legendFormat"], one["metric"]),
                [(float(at), float(value)) for at, value in one.get("values") or [one["value"]]],
            )
            for one in found
        ]


def _legend(template: str, labels: Mapping[str, str]) -> str:
    name = re.sub(r"\{\{(\w+)\}\}", lambda match: labels.get(match[1], ""), template)
    return re.sub(r"\b([0-9a-f]{4})[0-9a-f]{9,12}\b", r"\1...", name)  # ids of members


def text_of(value: float, unit: str, decimals: int | None = None) -> str:
    """The value with its unit, about as Grafana writes it."""
    if unit == "percentunit":
        return f"{100 * value:.{decimals or 0}f} %"
    if unit == "s":
        for size, name in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"), (1e-3, "ms"), (1e-6, "µs")):
            if value >= size:
                return f"{value / size:.3g} {name}"
        return "0 s"
    base, names = (1024, ["B", "KiB", "MiB", "GiB", "TiB"]) if unit in ("bytes", "Bps") else (1000, ["", "K", "M", "G"])
    power = 0
    while abs(value) >= base and power < len(names) - 1 and unit != "none":
        value, power = value / base, power + 1
    after = {"Bps": "/s", "ops": "/s", "reqps": "/s"}.get(unit, "")
    number = (
        f"{value:.0f}" if unit == "none" or decimals == 0 else f"{value:.3g}" if abs(value) < 1000 else f"{value:.0f}"
    )
    return f"{number} {names[power]}{after}".replace(" /s", "/s").strip()


def _color(value: float, steps: list[dict[str, Any]]) -> str:
    return [NAMED[step["color"]] for step in steps if step["value"] is None or value >= step["value"]][-1]


def _mapped(value: float, mappings: list[dict[str, Any]]) -> str:
    """The text that a value mapping shows instead of this value, or ""."""
    found = (each["options"].get(f"{value:g}") for each in mappings if each["type"] == "value")
    return next((str(result["text"]) for result in found if result), "")


def _draw_stat(axes: Axes, panel: Mapping[str, Any], found: list[Series]) -> None:
    defaults, mode = panel["fieldConfig"]["defaults"], panel["options"]["textMode"]
    said = []
    for series in found:
        value = series.points[-1][1]
        text = _mapped(value, defaults.get("mappings", [])) or text_of(
            value, defaults["unit"], defaults.get("decimals")
        )
        said.append(series.name if mode == "name" else f"{text} {series.name}" if mode == "value_and_name" else text)
    color = _color(found[0].points[-1][1], defaults["thresholds"]["steps"]) if found else FAINT
    if panel["options"]["colorMode"] == "background":
        axes.add_patch(pyplot.Rectangle((0.02, 0.05), 0.96, 0.67, facecolor=color))
        color = PANEL
    axes.text(0.5, 0.4, "   ".join(said) or "no data", ha="center", va="center", fontsize=17, color=color)
    axes.set_axis_off()


def _draw_lines(axes: Axes, panel: Mapping[str, Any], found: list[Series], minutes: float) -> None:
    defaults = panel["fieldConfig"]["defaults"]
    if "stacking" in defaults["custom"]:
        found = list(_stacked(found))
    for i, series in enumerate(found):
        times = [datetime.fromtimestamp(at, UTC) for at, _ in series.points]
        values = [value for _, value in series.points]
        color = COLORS[i % len(COLORS)]
        axes.plot(times, values, color=color, linewidth=1.1, label=series.name, zorder=-i)
        axes.fill_between(times, values, color=color, alpha=0.1, linewidth=0)
    now = time.time()
    axes.set_xlim(datetime.fromtimestamp(now - 60 * minutes, UTC), datetime.fromtimestamp(now, UTC))
    top = max((value for series in found for _, value in series.points if value == value), default=0.0)
    axes.set_ylim(0, 1.15 * top or 1)
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: text_of(value, defaults["unit"])))
    axes.xaxis.set_major_locator(dates.AutoDateLocator(minticks=3, maxticks=6))
    axes.xaxis.set_major_formatter(dates.DateFormatter("%H:%M" if minutes >= 5 else "%H:%M:%S"))
    axes.tick_params(labelsize=7, colors=FAINT, length=0)
    if top and defaults["unit"] in ("bytes", "Bps"):
        axes.yaxis.set_major_locator(MultipleLocator(2 ** ceil(log2(top / 4))))
    else:
        axes.locator_params(axis="y", nbins=4)
    axes.grid(color="#e4e5e6", linewidth=0.6)
    for side in axes.spines.values():
        side.set_visible(False)
    if found:
        columns = max(1, 65 // (5 + max(len(series.name) for series in found)))
        place = {"loc": "upper center", "bbox_to_anchor": (0.5, -0.13), "ncols": columns}
        axes.legend(fontsize=7, frameon=False, labelcolor=TEXT, handlelength=1, columnspacing=1, **place)
    else:
        axes.text(0.5, 0.5, "no data", ha="center", va="center", transform=axes.transAxes, fontsize=9, color=FAINT)


def _stacked(found: list[Series]) -> Iterator[Series]:
    """Each series on top of those before it. A time without a value counts as 0."""
    times = sorted({at for series in found for at, _ in series.points})
    rows = [[dict(series.points).get(at, 0.0) for at in times] for series in found]
    for series, row in zip(
        found, accumulate(rows, lambda below, row: [a + b for a, b in zip(below, row, strict=True)]), strict=True
    ):
        yield Series(series.name, list(zip(times, row, strict=True)))


def draw(dashboard: Mapping[str, Any], prometheus: Prometheus, out: Path, *, minutes: float, rate_seconds: int) -> None:
    """Draw all panels as they stand in Grafana's grid."""
    rows = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in dashboard["panels"]) + 2
    figure = pyplot.figure(figsize=(WIDTH, rows * ROW_HEIGHT), dpi=DPI, facecolor=BACK)
    figure.text(0.008, 1 - 0.9 / rows, dashboard["title"], fontsize=14, color=TEXT, va="center")
    figure.text(
        0.992, 1 - 0.9 / rows, "drawn from the dashboard's queries", fontsize=8, color=FAINT, va="center", ha="right"
    )
    for panel in dashboard["panels"]:
        place = panel["gridPos"]
        left, top = place["x"] / COLUMNS, 1 - (place["y"] + 1.6) / rows
        width, height = place["w"] / COLUMNS, place["h"] / rows
        if panel["type"] == "row":
            figure.text(left + 0.008, top - height / 2, panel["title"], fontsize=10, color=TEXT, va="center")
            continue
        margin = 0.004
        figure.patches.append(
            pyplot.Rectangle(
                (left + margin / 2, top - height + margin / 4), width - margin, height - margin / 2,
                transform=figure.transFigure, facecolor=PANEL, edgecolor="#e4e5e6", zorder=-100,
            )
        )  # fmt: skip
        figure.text(left + 0.008, top - 0.65 / rows, panel["title"], fontsize=9, color=TEXT, va="center")
        found = [one for target in panel["targets"] for one in prometheus.series(target, minutes, rate_seconds)]
        if panel["type"] == "stat":
            _draw_stat(figure.add_axes((left, top - height, width, height)), panel, found)
        else:
            inner = (left + 0.042, top - height + 1.7 / rows, width - 0.052, height - 3.2 / rows)
            _draw_lines(figure.add_axes(inner, facecolor="none"), panel, found, minutes)
    figure.savefig(out, facecolor=BACK)
    pyplot.close(figure)
    with Image.open(out) as picture:  # a palette makes it a third of the size
        picture.convert("RGB").quantize(128).save(out, optimize=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.draw", description=__doc__, allow_abbrev=False)
    parser.add_argument("dashboard", type=Path)
    parser.add_argument("prometheus")
    parser.add_argument("out", type=Path)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--cluster", default="kvorum-etcd")
    parser.add_argument("--node", default="node1")
    parser.add_argument("--rate-seconds", type=int, default=15)
    args = parser.parse_args()
    prometheus = Prometheus(args.prometheus, {"cluster": args.cluster, "instance": args.node})
    dashboard = json.loads(args.dashboard.read_text(encoding="utf-8"))
    draw(dashboard, prometheus, args.out, minutes=args.minutes, rate_seconds=args.rate_seconds)


if __name__ == "__main__":
    main()
