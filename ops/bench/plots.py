"""What the manual's plots show of the recorded runs. ops/bench/drawing.py draws them."""

from __future__ import annotations

import hashlib
import statistics
from collections.abc import Sequence
from typing import NamedTuple

from ops.bench import page
from ops.bench.figures import Figure
from ops.bench.runs import Run


class Plot(NamedTuple):
    """A row for each label, with a value of each series. A plot of ratios has one series, whose name is empty."""

    title: str
    axis: str
    labels: list[str]
    series: dict[str, list[float]]

    @property
    def checksum(self) -> str:
        """The picture has it in its description, so that a test can tell whether it is outdated."""
        return hashlib.sha256(repr(tuple(self)).encode()).hexdigest()[:16]


def plots(recorded: Sequence[Run]) -> dict[str, Plot]:
    """Each by the name of its file in docs/reference/."""

    def median(field: str, section: str, table: str, row: str) -> float:
        return float(statistics.median(getattr(one, field) for one in page.figures(recorded, section, table, row)))

    def rows(section: str, table: str) -> dict[str, Figure]:
        return [run for run in recorded if run["section"] == section][-1]["tables"][table]["rows"]

    def columns(section: str, table: str, labels: list[str], names: dict[str, str]) -> dict[str, list[float]]:
        return {name: [median(field, section, table, row) for row in labels] for field, name in names.items()}

    def advantage(section: str, table: str, row: str) -> float:
        ratio = median("ratio", section, table, row)
        return ratio if rows(section, table)[row].more_is_better else 1 / ratio

    def with_release(label: str) -> str:
        setups = [run["setup"] for run in recorded if run["section"] == page.HEADLINES[label][0]]
        return f"{label} ({setups[-1].partition(',')[0].removeprefix('kvorum ')})"

    headlines = sorted(page.HEADLINES, key=lambda label: -advantage(*page.HEADLINES[label]))
    three, noisy = ("throughput", "three members"), ("noisy", "the well-behaved client's p99")
    rates = [row for row, figure in rows(*three).items() if figure.unit == "/s" and "events" not in row]
    scenarios = [row for row in rows(*noisy) if "native client" not in row]
    clients = {"etcd": "etcd", "kvorum": "kvorum, etcd's client", "native": "kvorum, its Python client"}
    return {
        "headlines.svg": Plot(
            "kvorum (release in brackets) and etcd, on two cores",
            "logarithmic scale; by default three members and etcd's Go client",
            [with_release(label) for label in headlines],
            {"": [advantage(*page.HEADLINES[label]) for label in headlines]},
        ),
        "throughput.svg": Plot(
            "Three members, 256 requests in flight", "requests per second", rates, columns(*three, rates, clients)
        ),
        "noisy.svg": Plot(
            "Latency of a well-behaved client while another client causes this load",
            "p99 latency in ms (less is better)",
            scenarios,
            columns(*noisy, scenarios, {"etcd": "etcd", "kvorum": "kvorum"}),
        ),
    }
