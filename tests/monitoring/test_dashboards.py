"""The dashboards match Grafana's schema, and their tiles name every kind of outage."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from ops.panels.__main__ import FILES
from ops.panels.grafana import NO_DATA as NO_VALUE
from tests.monitoring.asked import DASHBOARDS, OPS, panels
from tests.monitoring.grafana_schema import violations
from tests.monitoring.promtool import PROMTOOL

OVERVIEW, NODE = OPS / "grafana/overview.json", OPS / "grafana/node.json"


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_a_dashboard_is_current_and_matches_grafanas_schema(dashboard: Path) -> None:
    assert dashboard.read_text() == FILES[dashboard.resolve()], "run `make docs`"
    assert violations(json.loads(dashboard.read_text())) == []


def test_a_revision_is_shown_with_all_its_digits_and_no_separator() -> None:
    shown = [panel for dashboard in DASHBOARDS for panel in panels(dashboard) if "revision" in panel["title"].lower()]
    assert {panel["fieldConfig"]["defaults"]["unit"] for panel in shown} == {"none"}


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
        ("/panels/9/fieldConfig/defaults/custom/showPoints", False),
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


def series(name: str, member: str, /, **labels: str) -> str:
    more = "".join(f',{label}="{value}"' for label, value in labels.items())
    return f'{name}{{job="kvorum",instance="{member}"{more}}}'


def name_of(member: str) -> str:
    return f"node-{member}"


def healthy() -> Samples:
    """Three members at the addresses a, b and c, of which the first leads. Their IDs are ida, idb and idc."""
    found = {}
    for member in "abc":
        for name, value in {
            "up": 1,
            "etcd_server_has_leader": 1,
            "etcd_server_is_leader": int(member == "a"),
            "etcd_server_is_learner": 0,
            "kvorum_raft_takes_part": 1,
            "kvorum_raft_can_lead": 1,
            "kvorum_raft_term": 2,
            "kvorum_apply_too_many_requests_total": 0,
            "etcd_server_proposals_committed_total": 9000,
            "etcd_server_proposals_applied_total": 9000,
            "etcd_mvcc_db_total_size_in_use_in_bytes": 1,
            "etcd_server_quota_backend_bytes": 10,
            "etcd_mvcc_db_total_size_in_bytes": 1,
            "kvorum_store_size_bytes": 1,
            "kvorum_disk_headroom_bytes": 10**10,
        }.items():
            found[series(name, member)] = f"{value}x22"
        found[series("kvorum_member_start_time_seconds", member, name=name_of(member))] = "1x22"
        found[series("kvorum_disk_free_bytes", member, directory="data")] = "12000000000x22"
        found[series("etcd_server_id", member, server_id=f"id{member}")] = "1x22"
        for process in ("raft", "apply", "gateway"):
            found[series("kvorum_process_up", member, process=process)] = "1x22"
            found[series("kvorum_supervisor_restarts_total", member, process=process)] = "0x22"
            found[series(LAST_TURN, member, process=process)] = "5+15x22"  # its clock differs from Prometheus's
        for peer in "abc":
            found[series("etcd_network_known_peers", member, Remote=f"id{peer}")] = "1x22"
            found[listed(member, peer)] = "1x22"
    return found


def listed(member: str, peer: str, role: str = "voter") -> str:
    return series("kvorum_cluster_member", member, server_id=f"id{peer}", name=name_of(peer), role=role)


def matching(*patterns: str) -> Samples:
    chosen = {name: old for name, old in healthy().items() if all(re.search(each, name) for each in patterns)}
    assert chosen
    return chosen


def becomes(value: object, *patterns: str) -> Samples:
    """The series that contain all patterns get this value."""
    return {name: old.replace("x22", "x19") + f" {value}" * 3 for name, old in matching(*patterns).items()}


def never(*patterns: str) -> Samples:
    return dict.fromkeys(matching(*patterns), "_")


def of(members: str) -> str:
    return f'instance="[{members}]"'


def down(members: str) -> Samples:
    return becomes(GONE, of(members)) | becomes(0, "^up", of(members))


def leaderless(members: str) -> Samples:
    return becomes(0, "_(has|is)_leader", of(members))


def dead(members: str, process: str) -> Samples:
    """The supervisor still serves /metrics, and has reset the gauges of the process."""
    found = becomes(0, f"process_up|{LAST_TURN}", of(members), f'process="{process}"')
    gauges = {"raft": "_leader|kvorum_raft_", "apply": "known_peers|total_size|headroom|applied"}
    return found | (becomes(0, gauges[process], of(members)) if process in gauges else {})


def hung(members: str, process: str) -> Samples:
    """The gauges of the process keep their last values."""
    return becomes(290, LAST_TURN, of(members), f'process="{process}"')


def alarm(type: str, values: str = "0x19 1x2") -> Samples:
    return {series("etcd_debugging_server_alarms", one, server_id="idb", alarm_type=type): values for one in "abc"}


def slow(histogram: str, member: str) -> Samples:
    counts = {"0.256": "0x22", "1.024": "0+9x22", "+Inf": "0+9x22"}
    return {series(f"{histogram}_bucket", member, le=bound): values for bound, values in counts.items()}


def backup(values: str) -> Samples:
    labels = '{job="backup",cluster_job="kvorum",instance="z"}'
    return {f"up{labels}": "1x22", f"kvorum_backup_restorable_timestamp_seconds{labels}": values}


def daily(hours: int, *, taken: int = 1, failed: int = 0) -> Samples:
    values = {"age_seconds": hours * 3600, "taken": taken, "failed": failed}
    return {series(f"kvorum_daily_snapshot_{name}", "b"): f"{value}x22" for name, value in values.items()}


def certificate(days: float, lifetime: float = 365) -> Samples:
    return {
        series(f"kvorum_certificate_{name}_seconds", "c", file="peer.pem"): f"{330 + left * 86400:.0f}x22"
        for name, left in (("begins", days - lifetime), ("ends", days))
    }


def scraped_in_turn() -> Samples:
    """All apply 1,000 entries a second without any lag, and each is scraped at another moment."""
    return {
        series(f"etcd_server_proposals_{kind}_total", member): " ".join(
            str(step * 15_000) if step % 3 == turn else "_" for step in range(23)
        )
        for turn, member in enumerate("abc")
        for kind in ("committed", "applied")
    }


NEVER_UP = never(of("c")) | {series("up", "c"): "0x22"}
LEARNER = never("role=", "idc") | {listed(one, "c", "learner"): "1x22" for one in "abc"}
STATUS, TOLERANCE, CERTIFICATE = "Status", "Failure tolerance", "Certificate expires in"
CHANGES, RESTARTS = "Leader changes, 15 min", "Process restarts, 15 min"
WELL = {
    STATUS: "green Healthy",
    TOLERANCE: "1",
    "Load": "Normal",
    "Quota used": "0.1",
    "Backup age": "Not monitored",
    CERTIFICATE: "No TLS",
    CHANGES: "0",
    RESTARTS: "0",
    "node-a": "green Leader",
    "node-b": "green Follower",
    "node-c": "green Follower",
}
"""What the tiles and the members show: the color if there is one, and the text or the value."""
NO_DATA, DOWN, CUT_OFF, BROKEN = "red No data", "red Down", "red No leader", "red Process down"
ONE_LESS = {STATUS: "red Member down", TOLERANCE: "orange 0"}
STOPPED = {STATUS: "red No leader", TOLERANCE: "red No quorum"}
NO_STORE = dict.fromkeys(("Load", "Quota used"), NO_DATA)
DEGRADED = {STATUS: "orange Degraded"}
NO_SNAPSHOT = DEGRADED | {"node-b": "orange Snapshot missing"}
BLIND = NO_STORE | dict.fromkeys((CERTIFICATE, CHANGES, RESTARTS), NO_DATA)


def members(names: str, shown: str | None) -> dict[str, str | None]:
    return dict.fromkeys(map(name_of, names), shown)


OUTAGES: dict[str, tuple[Samples, dict[str, Any]]] = {
    "none": ({}, {}),
    "members are scraped in turn": (scraped_in_turn(), {}),
    "an alarm was disarmed": (alarm("NOSPACE", "1x19 0x2"), {}),
    "a follower is down": (down("c"), ONE_LESS | members("c", DOWN)),
    "a follower is no longer a target": (becomes(GONE, of("c")), ONE_LESS | members("c", DOWN)),
    "a follower was never reached": (NEVER_UP, ONE_LESS | members("c", DOWN)),
    "a follower is cut off": (leaderless("c"), ONE_LESS | members("c", CUT_OFF)),
    "a follower takes no part": (becomes(0, "takes_part", of("c")), ONE_LESS | members("c", CUT_OFF)),
    "a learner is down": (down("c") | LEARNER | becomes(GONE, of("c"), "role="), ONE_LESS | members("c", DOWN)),
    "a learner": (LEARNER | becomes(1, "is_learner", of("c")), {TOLERANCE: "orange 0", "node-c": "blue Learner"}),
    "the leader is down": (down("a"), ONE_LESS | members("a", DOWN)),
    "only one member is a target": (becomes(GONE, of("bc")), ONE_LESS | members("bc", DOWN)),
    "a member is scraped twice": (
        {name.replace('instance="c"', 'instance="d"'): values for name, values in matching(of("c")).items()},
        {},
    ),
    "a removed member is a target, and one is down": (
        down("c") | {series("up", "d", member="removed"): "0x22"},
        ONE_LESS | members("c", DOWN) | {"removed": DOWN},
    ),
    "all are down, and one had another name": (
        down("abc") | {series("kvorum_member_start_time_seconds", "c", name="earlier"): "0 stale"},
        STOPPED | BLIND | {STATUS: "red All down"} | members("abc", DOWN),
    ),
    "two gateways hang": (hung("bc", "gateway"), {STATUS: "red Member down"} | members("bc", BROKEN)),
    "the quorum is lost": (down("bc") | leaderless("a"), STOPPED | members("a", CUT_OFF) | members("bc", DOWN)),
    "all are partitioned": (leaderless("abc"), STOPPED | members("abc", CUT_OFF)),
    "all are down": (down("abc"), STOPPED | BLIND | {STATUS: "red All down"} | members("abc", DOWN)),
    "there are no targets": (becomes(GONE), dict.fromkeys([*WELL, "Members"], NO_DATA) | members("abc", None)),
    "a gateway is dead": (dead("a", "gateway"), {STATUS: "red Member down"} | members("a", BROKEN)),
    "the leader's raft is dead": (dead("a", "raft"), ONE_LESS | members("a", BROKEN)),
    "every apply is dead": (
        dead("abc", "apply"),
        ONE_LESS | NO_STORE | {TOLERANCE: "red No quorum"} | members("abc", BROKEN),
    ),
    "an apply hangs": (hung("a", "apply"), ONE_LESS | members("a", BROKEN)),
    "every raft hangs": (hung("abc", "raft"), STOPPED | members("abc", BROKEN)),
    "no space": (alarm("NOSPACE"), {STATUS: "red Alarm", "node-b": "red No space"}),
    "corruption": (alarm("CORRUPT"), ONE_LESS | {STATUS: "red Alarm", "node-b": "red Corrupt"}),
    "a slow disk": (slow("etcd_disk_wal_fsync_duration_seconds", "b"), DEGRADED | {"node-b": "orange Slow disk"}),
    "late reads": (
        slow("kvorum_apply_read_delay_seconds", "a"),
        DEGRADED | {"Load": "orange Reads are late", "node-a": "orange Overloaded"},
    ),
    "rejections": (
        becomes(50, "too_many", of("b")),
        DEGRADED | {"Load": "orange Overloaded", "node-b": "orange Overloaded"},
    ),
    "a member applies nothing": (becomes(1000, "applied", of("c")), DEGRADED | {"node-c": "orange Behind"}),
    "a member receives nothing": (
        {series("kvorum_raft_peer_lag_entries", "a", server_id="idc"): "6000x22"},
        DEGRADED | {"node-c": "orange Behind"},
    ),
    "a member lacks an old write": (
        {series("kvorum_raft_peer_lag_seconds", "a", server_id="idc"): "22x22"},
        DEGRADED | {"node-c": "orange Behind"},
    ),
    "an election": (becomes(3, "raft_term"), {CHANGES: "1"}),
    "a current backup": (backup("0+15x22"), {"Backup age": "1"}),
    "a stopped backup": (backup("20x2 stale"), {"Backup age": "red 310"}),
    "a backup without a snapshot": (backup("0x22"), {"Backup age": "red No backup"}),
    "a daily snapshot": (daily(20), {"Backup age": "Daily on time"}),
    "both kinds of backup": (daily(20) | backup("0+15x22"), {"Backup age": "1"}),
    "no daily snapshot yet": (daily(20, taken=0), {"Backup age": "orange No daily yet"}),
    "never a daily snapshot": (daily(28, taken=0), NO_SNAPSHOT | {"Backup age": "red Daily overdue"}),
    "the timer has stopped": (daily(28) | backup("0+15x22"), NO_SNAPSHOT | {"Backup age": "red Daily overdue"}),
    "a failed daily snapshot": (daily(1, failed=1), NO_SNAPSHOT | {"Backup age": "red Daily failed"}),
    "daily snapshots were turned off": (dict.fromkeys(daily(1), "1x19 stale"), {}),
    "little headroom": (becomes(10**8, "headroom", of("b")), DEGRADED | {"node-b": "orange Disk nearly full"}),
    "a nearly full quota": (
        becomes(9, "in_use", of("b")),
        DEGRADED | {"Quota used": "orange 0.9", "node-b": "orange Quota nearly used"},
    ),
    "a wrong clock": (
        {series("kvorum_clock_skew_seconds", "b"): "-2x22"},
        DEGRADED | {"node-b": "orange Clock is off"},
    ),
    "a failed reload": (
        {series("kvorum_reload_failed", "b", file="peer.key"): "1x22"},
        DEGRADED | {"node-b": "orange Reload failed"},
    ),
    "a valid certificate": (certificate(40), {CERTIFICATE: "3456000"}),
    "a short-lived certificate": (certificate(0.5, lifetime=1), {CERTIFICATE: "Not due"}),
    "a certificate is due": (
        certificate(20),
        DEGRADED | {CERTIFICATE: "orange 1728000", "node-c": "orange Certificate ends"},
    ),
    "a certificate ends": (
        certificate(2),
        DEGRADED | {CERTIFICATE: "orange 172800", "node-c": "orange Certificate ends"},
    ),
    "it has expired": (certificate(-2), DEGRADED | {CERTIFICATE: "red Expired", "node-c": "orange Certificate ends"}),
}
"""The changed series, and what then differs from WELL. None is a member that is not shown."""


def tiles(dashboard: Path) -> dict[str, dict[str, Any]]:
    return {panel["title"]: panel for panel in panels(dashboard) if panel["type"] == "stat"}


def query(panel: dict[str, Any]) -> str:
    (target,) = panel["targets"]
    return str(target["expr"]).replace("$cluster", "kvorum").replace("$instance", "a")


def value_for(tile: dict[str, Any], shown: str) -> float:
    """The value for which the tile shows this color and text."""
    found = re.fullmatch(r"(?:(red|orange|green|blue) )?(.*)", shown)
    assert found
    color, text = found[1] or "transparent", found[2]
    defaults = tile["fieldConfig"]["defaults"]
    mapping = defaults["mappings"][0]["options"]
    if not text[0].isdigit():
        (value,) = (value for value, one in mapping.items() if one == {"text": text, "color": color})
        return float(value)
    assert text not in mapping
    steps = [step for step in defaults["thresholds"]["steps"] if step["value"] is None or step["value"] <= float(text)]
    assert steps[-1]["color"] == color, (tile["title"], shown)
    return float(text)


def expect(expr: str, values: dict[str, float]) -> dict[str, object]:
    """The results by name. `sum` would show two series with one name."""
    samples = [{"labels": f'{{name="{name}"}}' if name else "{}", "value": value} for name, value in values.items()]
    return {"expr": f"sum by (name) ({expr})", "eval_time": "330s", "exp_samples": samples}


def check(tests: dict[str, tuple[Samples, list[dict[str, object]]]], directory: Path) -> None:
    cases = [
        {
            "name": name,
            "interval": "15s",
            "input_series": [{"series": key, "values": values} for key, values in (healthy() | changes).items()],
            "promql_expr_test": checks,
        }
        for name, (changes, checks) in tests.items()
    ]
    (directory / "tiles.yml").write_text(json.dumps({"evaluation_interval": "330s", "tests": cases}))
    assert PROMTOOL
    done = subprocess.run([PROMTOOL, "test", "rules", directory / "tiles.yml"], capture_output=True, text=True)
    assert done.returncode == 0, re.sub(r'expr: ".*", time', "time", done.stdout + done.stderr)


needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="this distribution has no promtool")


@needs_promtool
def test_the_tiles_say_what_is_wrong_and_where(tmp_path: Path) -> None:
    overview, state, tests = tiles(OVERVIEW), tiles(NODE)["State"], {}
    everyone = overview.pop("Members")
    for name, (changes, differences) in OUTAGES.items():
        shown = {title: text for title, text in (WELL | differences).items() if text}
        checks = [expect(query(tile), {"": value_for(tile, shown.pop(title))}) for title, tile in overview.items()]
        values = {member: value_for(everyone, text) for member, text in shown.items()}
        own = {member: value for member, value in values.items() if member in ("node-a", "a")}
        checks += [expect(query(everyone), values), expect(query(state), own or {"Member": NO_VALUE})]
        tests[name] = changes, checks
    check(tests, tmp_path)


@needs_promtool
def test_the_lag_does_not_depend_on_when_members_are_scraped(tmp_path: Path) -> None:
    (lag,) = (query(panel) for panel in panels(OVERVIEW) if panel["title"] == "Apply lag")
    check({"in turn": (scraped_in_turn(), [expect(lag, dict.fromkeys(map(name_of, "abc"), 0))])}, tmp_path)


@needs_promtool
@pytest.mark.parametrize(
    ("title", "histogram", "prefix"),
    [
        ("Native request latency, p99", "kvorum_native_call_duration_seconds_bucket", ""),
        ("etcd API request latency, p99", "grpc_server_handling_seconds_bucket", "grpc_"),
    ],
)
def test_idle_clients_do_not_hide_slow_requests(title: str, histogram: str, prefix: str, tmp_path: Path) -> None:
    def bucket(method: str, bound: str) -> str:
        return series(histogram, "a", le=bound, **{f"{prefix}type": "unary", f"{prefix}method": method})

    samples = {bucket("AuthStatus", bound): "0+3000x22" for bound in ("0.005", "1", "+Inf")}
    samples |= {bucket("Range", "0.005"): "0x22", bucket("Range", "1"): "0x22", bucket("Range", "+Inf"): "0+15x22"}
    (latency,) = (query(panel) for panel in panels(OVERVIEW) if panel["title"] == title)
    latency = latency.replace("$__rate_interval", "1m")
    check({title: (samples, [expect(latency, {name_of("a"): 1})])}, tmp_path)


def test_the_first_screen_has_all_tiles_and_the_leaders() -> None:
    first = {panel["title"] for panel in panels(OVERVIEW) if panel["gridPos"]["y"] + panel["gridPos"]["h"] <= 15}
    assert first >= {*tiles(OVERVIEW), "Leader"}


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_no_legend_shows_an_address_or_an_id(dashboard: Path) -> None:
    legends = " ".join(target["legendFormat"] for panel in panels(dashboard) for target in panel["targets"])
    assert not re.findall(r"\{\{(instance|server_id|To|From|Remote)\}\}", legends)


def test_the_data_source_is_complete_and_not_the_default() -> None:
    (source,) = yaml.safe_load((OPS / "grafana/provisioning/datasources/kvorum.yaml").read_text())["datasources"]
    assert (source["access"], source["name"], source.get("isDefault")) == ("proxy", "kvorum", None)


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda path: path.stem)
def test_a_tile_shows_only_the_present_and_is_red_if_prometheus_is_down(dashboard: Path) -> None:
    for tile in tiles(dashboard).values():
        assert all(target["instant"] for target in tile["targets"])
        assert tile["options"]["reduceOptions"]["calcs"] == ["last"]
        colors = [step["color"] for step in tile["fieldConfig"]["defaults"]["thresholds"]["steps"]]
        assert colors[0] == "red", "without data, Grafana uses the color of the first step"
