"""ops/panels/preview.py draws a small dashboard in a real browser, with the results of a fake Prometheus."""

from __future__ import annotations

import json
import struct
import subprocess
import sys
import threading
import urllib.parse
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from ops.panels import preview
from ops.panels.preview import Tile

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("preview")]

END = 1_700_000_000
GREEN, ORANGE, RED, BLUE = "#73bf69", "#ff9830", "#f2495c", "#5794f2"
"""Grafana's named colours in its dark theme."""
MARKUP = "<b>x</b></script>"
CROWD = [f"member-with-a-long-name-{i}" for i in range(30)]
TARGET = {"job": "c", "name": "first"}
RESULTS = {
    'size{job="c", instance="n"}[20s] [120s]': {"a": "1536", "b": "3221225472"},
    "state": {"a": "0", "b": "7", "c": "NaN"},
    "markup": {MARKUP: "0.25"},
    "crowd": dict.fromkeys(CROWD, "1"),
    "nothing": {},
    preview.TARGETS: {"n": "1"},
    "whole": {"a": "1", "b": "2"},
    "gap": {"a": "1", "b": "2"},
}
"""For each query, the value of each instance. Other queries fail."""


class FakePrometheus(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if form["query"] not in RESULTS:
            self.respond(400, {"status": "error", "errorType": "bad_data", "error": "parse error"})
            return
        instant = self.path == "/api/v1/query"
        times = [END] if instant else range(int(float(form["start"])), END + 1, int(form["step"]))
        result = []
        for instance, value in RESULTS[form["query"]].items():
            points = [[time, value] for time in times]
            if (form["query"], instance) == ("gap", "b"):
                del points[20:-20]
            labels = {"instance": instance} | (TARGET if form["query"] == preview.TARGETS else {})
            result.append({"metric": labels} | ({"value": points[0]} if instant else {"values": points}))
        self.respond(200, {"data": {"resultType": "vector" if instant else "matrix", "result": result}})

    def respond(self, status: int, body: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


@pytest.fixture(scope="module")
def prometheus() -> Iterator[str]:
    try:
        preview.renderer()
    except preview.PreviewError as error:
        pytest.skip(str(error))
    with HTTPServer(("127.0.0.1", 0), FakePrometheus) as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "127.0.0.1")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def panel(kind: str, title: str, query: str, options: dict[str, Any] | None = None, **defaults: Any) -> dict[str, Any]:
    return {
        "type": kind,
        "title": title,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options or {},
        "targets": [{"refId": "A", "expr": query, "legendFormat": "{{instance}}", "instant": kind == "stat"}],
    }


def write_dashboard(folder: Path, *panels: dict[str, Any]) -> Path:
    """Three panels side by side, each 6 rows high."""
    placed = [{**each, "gridPos": {"x": i % 3 * 8, "y": i // 3 * 6, "w": 8, "h": 6}} for i, each in enumerate(panels)]
    path = folder / "dashboard.json"
    path.write_text(json.dumps({"title": "Test", "panels": placed}))
    return path


def run(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "ops.panels.preview", *map(str, arguments), "--end", str(END)]
    return subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def shown(prometheus: str, tmp_path_factory: pytest.TempPathFactory) -> dict[str, preview.Panel]:
    size = 'size{job="$cluster", instance="${instance}"}[$__rate_interval] [$__range]'
    steps = [{"color": "green", "value": None}, {"color": "red", "value": 2**30}]
    mappings = [
        {"type": "value", "options": {"0": {"text": "Down", "color": "red"}}},
        {"type": "range", "options": {"from": 5, "to": 9, "result": {"text": "Slow", "color": "orange"}}},
        {"type": "special", "options": {"match": "null+nan", "result": {"text": "Unknown", "color": "blue"}}},
    ]
    table = {"legend": {"displayMode": "table", "placement": "right", "calcs": ["max"]}}
    overridden = panel("timeseries", "Override", size, table, unit="bytes")
    overridden["fieldConfig"]["overrides"] = [
        {"matcher": {"id": "byName", "options": "a"}, "properties": [{"id": "unit", "value": "ms"}]}
    ]
    folder = tmp_path_factory.mktemp("preview")
    dashboard = write_dashboard(
        folder,
        panel("stat", "Size", size, unit="bytes", thresholds={"mode": "absolute", "steps": steps}),
        panel("stat", "State", "state", {"colorMode": "background", "textMode": "value"}, mappings=mappings),
        panel("stat", "Empty tile", "nothing", noValue="No backup"),
        panel("stat", "Markup tile", "markup", {"textMode": "name"}),
        panel("stat", "Large text", "crowd", {"textMode": "name", "text": {"valueSize": 40}}),
        panel("timeseries", "Markup graph", "markup", table, unit="percentunit"),
        panel("timeseries", "Empty graph", "nothing"),
        panel("timeseries", "Long legend", "crowd", custom={"stacking": {"mode": "normal"}, "fillOpacity": 30}),
        overridden,
    )
    settings = {"cluster": "c", "node": "first", "minutes": 2, "rate_seconds": 20, "end": END}
    return {each.title: each for each in preview.draw(dashboard, prometheus, folder / "out.png", **settings)}


def test_units_and_thresholds_are_applied(shown: dict[str, preview.Panel]) -> None:
    assert shown["Size"].tiles == [Tile("a 1.50 KiB", GREEN), Tile("b 3 GiB", RED)]
    assert shown["Override"].text == "Name Max a 1.54 s b (right y-axis) 3 GiB"


def test_value_mappings_are_applied(shown: dict[str, preview.Panel]) -> None:
    assert shown["State"].tiles == [Tile("Down", RED), Tile("Slow", ORANGE), Tile("Unknown", BLUE)]


def test_a_panel_without_series_says_so(shown: dict[str, preview.Panel]) -> None:
    assert (shown["Empty tile"].text, shown["Empty graph"].text) == ("No backup", "No data")


def test_label_values_are_not_html(shown: dict[str, preview.Panel]) -> None:
    assert shown["Markup tile"].text == MARKUP
    assert shown["Markup graph"].text == f"Name Max {MARKUP} 25%"


def test_clipped_text_is_reported(shown: dict[str, preview.Panel]) -> None:
    assert {title for title, each in shown.items() if each.clipped} == {"Large text", "Long legend"}
    assert CROWD[0] not in shown["Long legend"].clipped
    assert CROWD[-1] in shown["Long legend"].clipped


def test_a_gap_in_a_later_series_is_drawn(prometheus: str, tmp_path: Path) -> None:
    for query in ("whole", "gap"):
        preview.draw(
            write_dashboard(tmp_path, panel("timeseries", "P", query)), prometheus, tmp_path / f"{query}.png", end=END
        )
    assert (tmp_path / "whole.png").read_bytes() != (tmp_path / "gap.png").read_bytes()


def test_the_command_draws_the_first_rows(prometheus: str, tmp_path: Path) -> None:
    dashboard = write_dashboard(tmp_path, *(panel("stat", title, "markup") for title in "ABCD"))
    done = run(dashboard, prometheus, tmp_path / "out.png", "--rows", 6, "--json")
    assert (done.returncode, done.stderr) == (0, "")
    assert [each["title"] for each in json.loads(done.stdout)] == ["A", "B", "C"]
    width, height = struct.unpack_from(">II", (tmp_path / "out.png").read_bytes(), 16)
    assert width == 1600
    assert 6 * 38 < height < 12 * 38


@pytest.mark.parametrize(
    ("broken", "message"),
    [
        (panel("gauge", "P", "state"), "panel 'P': the type is 'gauge'"),
        (panel("stat", "P", "sum("), "refused the query with status 400"),
        (panel("stat", "P", "$cluster"), "has no job 'kvorum-etcd' at that time; its jobs: c"),
        (panel("stat", "P", "$member"), "no value for the variable $member"),
        (panel("stat", "P", "state") | {"repeat": "instance"}, "does not support repeat"),
        (panel("stat", "P", "state") | {"fieldConfig": {"overrides": [{"matcher": {"id": "byLuck"}}]}}, "byLuck"),
    ],
    ids=["type", "query", "cluster", "variable", "repeat", "in the browser"],
)
def test_an_error_fails_the_command(prometheus: str, tmp_path: Path, broken: dict[str, Any], message: str) -> None:
    done = run(write_dashboard(tmp_path, broken), prometheus, tmp_path / "out.png")
    assert done.returncode == 1
    assert message in done.stderr
    assert not (tmp_path / "out.png").exists()


@pytest.mark.usefixtures("prometheus")
def test_the_sources_pass_the_type_checker_and_the_linters() -> None:
    done = subprocess.run(["npm", "run", "lint"], cwd=preview.RENDERER, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
