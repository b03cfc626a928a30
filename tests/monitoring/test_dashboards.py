"""The dashboards match Grafana's schema, and their tiles are red in every kind of outage."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.monitoring.asked import DASHBOARDS, OPS, panels
from tests.monitoring.grafana_schema import violations
from tests.monitoring.test_rules import PROMTOOL

OVERVIEW, NODE = OPS / "grafana/overview.json", OPS / "grafana/node.json"


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_a_dashboard_matches_grafanas_schema(dashboard: Path) -> None:
    assert violations(json.loads(dashboard.read_text())) == []


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("/schemaVersion", None),
        ("/graphTooltip", 7),
        ("/templating/list/1/type", "question"),
        ("/panels/0/type", "stats"),
        ("/panels/0/gridPos/w", "4"),
        ("/panels/0/options/colorMode", "backdrop"),
        ("/panels/0/fieldConfig/defaults/treshold", {}),
        ("/panels/0/fieldConfig/defaults/thresholds/steps/1/value", "0"),
        ("/panels/0/fieldConfig/defaults/mappings/0/type", "values"),
        ("/panels/0/targets/0/expr", None),
        ("/panels/7/fieldConfig/defaults/custom/showPoints", False),
    ],
)
def test_a_broken_dashboard_does_not(path: str, value: object) -> None:
    """None removes the field."""
    parent = dashboard = json.loads(OVERVIEW.read_text())
    *steps, name = path.split("/")[1:]
    for step in steps:
        parent = parent[int(step) if step.isdigit() else step]
    if value is None:
        del parent[name]
    else:
        parent[name] = value
    assert [found.split(":")[0] for found in violations(dashboard)] == [path]


# ---- outages

Samples = dict[str, str]
"""Each series, with its values in promtool's notation: 20 scrapes of a healthy cluster, then 3 of the outage."""
LAST_TURN = "kvorum_process_last_turn_timestamp_seconds"
GONE = "stale"


def series(name: str, member: str, **labels: str) -> str:
    more = "".join(f',{label}="{value}"' for label, value in labels.items())
    return f'{name}{{job="kvorum",instance="{member}"{more}}}'


def healthy() -> Samples:
    """Three members, of which `a` leads."""
    found = {}
    for member in "abc":
        for name, value in {
            "up": 1,
            "etcd_server_has_leader": 1,
            "etcd_server_is_leader": int(member == "a"),
            "etcd_server_is_learner": 0,
            "kvorum_raft_takes_part": 1,
            "etcd_mvcc_db_total_size_in_use_in_bytes": 1,
            "etcd_server_quota_backend_bytes": 10,
            "kvorum_disk_free_bytes": 10**10,
        }.items():
            found[series(name, member)] = f"{value}x22"
        for process in ("raft", "apply", "watch", "gateway"):
            found[series("kvorum_process_up", member, process=process)] = "1x22"
            found[series("kvorum_supervisor_restarts_total", member, process=process)] = "0x22"
            found[series(LAST_TURN, member, process=process)] = "1000+15x22"  # its clock differs from Prometheus's
        for peer in "abc":
            found[series("etcd_network_known_peers", member, Remote=peer)] = "1x22"
    return found


def becomes(value: object, *patterns: str) -> Samples:
    """The series that contain all patterns get this value."""
    chosen = {name: old for name, old in healthy().items() if all(re.search(each, name) for each in patterns)}
    assert chosen
    return {name: old.replace("x22", "x19") + f" {value}" * 3 for name, old in chosen.items()}


def of(members: str) -> str:
    return f'instance="[{members}]"'


def down(members: str) -> Samples:
    return becomes(GONE, of(members)) | becomes(0, "^up", of(members))


def leaderless(members: str) -> Samples:
    return becomes(0, "_(has|is)_leader", of(members))


def dead(members: str, process: str) -> Samples:
    """The supervisor still serves /metrics, and has reset the gauges of the process."""
    found = becomes(0, f"process_up|{LAST_TURN}", of(members), f'process="{process}"')
    gauges = {"raft": "_leader|takes_part", "apply": "known_peers|in_use"}
    return found | (becomes(0, gauges[process], of(members)) if process in gauges else {})


def hung(members: str, process: str) -> Samples:
    """The gauges of the process keep their last values."""
    return becomes(1290, LAST_TURN, of(members), f'process="{process}"')


def alarm(type: str, values: str = "0x19 1x2") -> Samples:
    return {series("etcd_debugging_server_alarms", one, server_id="2", alarm_type=type): values for one in "abc"}


UNHEALTHY, LEADERLESS = {"Status", "Unhealthy members"}, {"Status", "Unhealthy members", "Leader"}
NO_STORE = {"Alarms", "Quota used"}
EVERY_TILE = LEADERLESS | NO_STORE | {"Process restarts"}
OUTAGES: dict[str, tuple[Samples, str, set[str], str]] = {
    "none": ({}, "Healthy", set(), "Leader"),
    "an alarm was disarmed": (alarm("NOSPACE", "1x19 0x2"), "Healthy", set(), "Leader"),
    "a follower is down": (down("c"), "Member down", UNHEALTHY, "Leader"),
    "a follower is no longer a target": (becomes(GONE, of("c")), "Member down", UNHEALTHY, "Leader"),
    "a follower is cut off": (leaderless("c"), "Member down", UNHEALTHY, "Leader"),
    "a follower takes no part": (becomes(0, "takes_part", of("c")), "Member down", UNHEALTHY, "Leader"),
    "the leader is down": (down("a"), "No leader", LEADERLESS, "Down"),
    "the quorum is lost": (down("bc") | leaderless("a"), "No leader", LEADERLESS, "No leader"),
    "all are partitioned": (leaderless("abc"), "No leader", LEADERLESS, "No leader"),
    "all are down": (down("abc"), "All down", EVERY_TILE, "Down"),
    "there are no targets": (becomes(GONE), "No data", EVERY_TILE, "Down"),
    "a gateway is dead": (dead("a", "gateway"), "Member down", UNHEALTHY, "Process down"),
    "the leader's raft is dead": (dead("a", "raft"), "No leader", LEADERLESS, "Process down"),
    "every apply is dead": (dead("abc", "apply"), "Member down", UNHEALTHY | NO_STORE, "Process down"),
    "an apply hangs": (hung("a", "apply"), "Member down", UNHEALTHY, "Process down"),
    "every raft hangs": (hung("abc", "raft"), "No leader", LEADERLESS, "Process down"),
    "no space": (alarm("NOSPACE"), "Alarm", {"Status", "Alarms"}, "Alarm"),
    "corruption": (alarm("CORRUPT"), "Alarm", {"Status", "Alarms"}, "Alarm"),
}
"""The changed series; the overview's status and its red tiles; the role on the dashboard of `a`."""


def tiles(dashboard: Path) -> dict[str, dict[str, Any]]:
    return {panel["title"]: panel for panel in panels(dashboard) if panel["type"] == "stat"}


def query(tile: dict[str, Any]) -> str:
    (target,) = tile["targets"]
    return "(" + str(target["expr"]).replace("$cluster", "kvorum").replace("$instance", "a") + ")"


def has_color(tile: dict[str, Any], color: str) -> str:
    """A query that has a result if the tile's value is within a threshold step of this color."""
    steps, value = tile["fieldConfig"]["defaults"]["thresholds"]["steps"], query(tile)
    bounds = ["-Inf", *(step["value"] for step in steps[1:]), "+Inf"]
    within = [f"{value} >= {bounds[i]} < {bounds[i + 1]}" for i, step in enumerate(steps) if step["color"] == color]
    return " or ".join(within) or "vector(0) > 0"


def has_text(tile: dict[str, Any], text: str) -> str:
    mapping = tile["fieldConfig"]["defaults"]["mappings"][0]["options"]
    (value,) = (value for value, shown in mapping.items() if shown["text"] == text)
    return f"{query(tile)} == {value}"


def expect(expr: str, results: int) -> dict[str, object]:
    samples = [{"labels": "{}", "value": results}]
    return {"expr": f"count({expr}) or vector(0)", "eval_time": "330s", "exp_samples": samples}


@pytest.mark.skipif(PROMTOOL is None, reason="this distribution has no promtool")
def test_the_tiles_are_red_in_an_outage_and_none_is_green(tmp_path: Path) -> None:
    overview, role, tests = tiles(OVERVIEW), tiles(NODE)["Role"], []
    for name, (changes, status, red, role_text) in OUTAGES.items():
        checks = [expect(has_text(overview["Status"], status), 1), expect(has_text(role, role_text), 1)]
        checks.append(expect(has_color(role, "red"), int(role_text != "Leader")))
        checks += [expect(has_color(tile, "green"), 0) for tile in tiles(NODE).values() if role_text != "Leader"]
        for title, tile in overview.items():
            checks += [expect(query(tile), 1), expect(has_color(tile, "red"), int(title in red))]
            checks.append(expect(has_color(tile, "green"), int(title == "Status" and not red)))
        inputs = [{"series": key, "values": values} for key, values in (healthy() | changes).items()]
        tests.append({"name": name, "interval": "15s", "input_series": inputs, "promql_expr_test": checks})
    (tmp_path / "tiles.yml").write_text(json.dumps({"evaluation_interval": "15s", "tests": tests}))
    assert PROMTOOL
    done = subprocess.run([PROMTOOL, "test", "rules", tmp_path / "tiles.yml"], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_a_tile_shows_only_the_present_and_is_red_if_prometheus_is_down(dashboard: Path) -> None:
    for tile in tiles(dashboard).values():
        assert all(target["instant"] for target in tile["targets"])
        assert tile["options"]["reduceOptions"]["calcs"] == ["last"]
        colors = [step["color"] for step in tile["fieldConfig"]["defaults"]["thresholds"]["steps"]]
        assert colors == ["text"] or colors[0] == "red", "without data, Grafana uses the color of the first step"
