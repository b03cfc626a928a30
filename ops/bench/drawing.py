"""Draws the plots of ops/bench/plots.py into docs/reference/. `make site` and `make bench` run it."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

from matplotlib import pyplot, rc_context

from ops.bench import page, runs
from ops.bench.figures import is_tie
from ops.bench.plots import Plot, plots

GREY, BLUE, DARK_BLUE, ORANGE = "#999999", "#3b8bc4", "#17456b", "#d9622b"
STYLE = {"svg.fonttype": "none", "svg.hashsalt": "kvorum", "font.size": 9}
"""Text stays text, and the same plot gives the same file."""


def draw(plot: Plot, path: Path) -> None:
    height = 1 + len(plot.labels) * (0.16 + 0.12 * len(plot.series))
    width = 9.5 if "" in plot.series else 8  # the labels of ratios are longer
    figure, axes = pyplot.subplots(figsize=(width, height), layout="constrained")
    (_ratios if "" in plot.series else _bars)(axes, plot)
    axes.set_yticks(range(len(plot.labels)), plot.labels)
    axes.set(xlabel=plot.axis, title=plot.title, ylim=(len(plot.labels) - 0.4, -0.6))
    axes.tick_params(axis="y", length=0)
    axes.spines[["top", "right", "left"]].set_visible(False)
    figure.savefig(path, metadata={"Date": None, "Title": plot.title, "Description": plot.checksum})
    pyplot.close(figure)


def _ratios(axes: Any, plot: Plot) -> None:
    """The scale is logarithmic, so that twice as good and twice as bad have the same length."""
    ratios = plot.series[""]
    lengths = [math.log(ratio) for ratio in ratios]
    bars = axes.barh(range(len(ratios)), lengths, color=[_color(ratio) for ratio in ratios])
    axes.bar_label(bars, [_verdict(ratio) for ratio in ratios], padding=4)
    axes.axvline(0, color="black", linewidth=0.8)
    axes.set_xticks([0], ["etcd"])
    axes.margins(x=0.33)


def _color(ratio: float) -> str:
    if is_tie(ratio):
        return GREY
    return BLUE if ratio > 1 else ORANGE


def _verdict(ratio: float) -> str:
    if is_tie(ratio):
        return "a tie"
    return f"{ratio:.1f}x better" if ratio > 1 else f"{1 / ratio:.1f}x worse"


def _bars(axes: Any, plot: Plot) -> None:
    width = 0.8 / len(plot.series)
    for number, ((name, values), color) in enumerate(zip(plot.series.items(), (GREY, BLUE, DARK_BLUE), strict=False)):
        positions = [row - 0.4 + width * (number + 0.5) for row in range(len(values))]
        bars = axes.barh(positions, values, width, color=color, label=name)
        axes.bar_label(bars, [page.number(value) for value in values], padding=3, fontsize=8)
    axes.legend(frameon=False, loc="upper right")
    axes.xaxis.set_major_formatter("{x:,.0f}")
    axes.margins(x=0.1)


if __name__ == "__main__":
    with rc_context(STYLE):
        for file, one in plots(runs.read(page.RUNS)).items():
            draw(one, page.PLOTS / file)
