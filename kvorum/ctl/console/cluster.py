"""The page of the cluster: its health, its members, charts, and the busiest clients."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import NamedTuple

from flask import Blueprint, render_template

from kvorum._shared.overview import tables
from kvorum._shared.overview.diagnosis import size
from kvorum.ctl.console.context import console, require_kvorum
from kvorum.ctl.console.sampler import Sample

pages = Blueprint("cluster", __name__)

WIDTH, HEIGHT = 300, 60
WAIT_SECONDS = 0.8


class Chart(NamedTuple):
    """A chart of one figure over time. Each of `lines` is the `points` attribute of an SVG polyline. A sample in which
    the figure is unknown ends one line, and leaves a gap before the next."""

    title: str
    latest: str
    highest: str
    lines: list[str]


def chart(title: str, samples: Sequence[Sample], field: str, show: Callable[[float], str]) -> Chart:
    points: list[tuple[float, float | None]] = [(sample.time, getattr(sample, field)) for sample in samples]
    known = [value for _, value in points if value is not None]
    if not known:
        return Chart(title, "-", "", [])
    began = points[0][0]
    seconds = max(points[-1][0] - began, 1)
    highest = max(known)
    lines = []
    for is_known, run in groupby(points, lambda point: point[1] is not None):
        if is_known:
            scaled = [((at - began) / seconds, (value or 0) / (highest or 1)) for at, value in run]
            # SVG's y axis points down. The line keeps a margin of 2 units below and 6 above.
            lines.append(" ".join(f"{WIDTH * x:.1f},{HEIGHT - 2 - (HEIGHT - 8) * y:.1f}" for x, y in scaled))
    latest = points[-1][1]
    return Chart(title, "-" if latest is None else show(latest), show(highest), lines)


@pages.get("/cluster")
def overview() -> str:
    require_kvorum("The diagnosis of a cluster")
    sampler = console().sampler
    assert sampler is not None
    sampler.watch(WAIT_SECONDS)
    if sampler.error is not None:
        raise sampler.error.with_traceback(None)
    samples = sampler.samples
    charts = [
        chart("Writes", samples, "writes", lambda rate: f"{tables.number(rate)} /s"),
        chart("Reads", samples, "reads", lambda rate: f"{tables.number(rate)} /s"),
        chart("Read latency", samples, "read_ms", lambda ms: f"{tables.number(ms)} ms"),
        chart("Data and history", samples, "data_bytes", size),
    ]
    seconds = samples[-1].time - samples[0].time if samples else 0
    return render_template(
        "cluster.html", latest=sampler.latest, charts=charts, seconds=seconds, now=time.time(), legend=tables.LEGEND
    )
