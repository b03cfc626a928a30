"""What dashboards and alerts ask /metrics for: our own, from their files, and those for etcd, as facts."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import yaml

OPS = Path(__file__).parents[2] / "ops"
RULES = OPS / "prometheus/rules.yml"
DASHBOARDS = sorted((OPS / "grafana").glob("*.json"))

ONLY_WITH_TLS = {"kvorum_certificate_begins_seconds", "kvorum_certificate_ends_seconds", "kvorum_reload_failed"}
"""tests/system/security/test_metrics_tls.py looks for these."""
TARGET_LABELS = {"job", "instance", "member", "cluster_job"}
"""Prometheus adds them to each series."""
_SELECTOR = re.compile(r"(?<![\w:])((?:etcd|grpc_server|kvorum|process|os_fd)_\w+)(?![\w:])(?:\{([^}]*)\})?")
"""Names with a colon are those of recording rules."""


class Asked(NamedTuple):
    """A metric that a query asks for, and the labels that it selects by."""

    name: str
    labels: frozenset[str]


def asked_by(query: str) -> Iterator[Asked]:
    """The metrics in a query in PromQL."""
    for name, matchers in _SELECTOR.findall(query):
        yield Asked(name, frozenset(re.findall(r'(\w+)\s*(?:=~|!~|!=|=)\s*"', matchers)) - TARGET_LABELS)


def rules() -> list[dict[str, Any]]:
    return [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]


def panels(dashboard: Path) -> list[dict[str, Any]]:
    return [panel for panel in json.loads(dashboard.read_text())["panels"] if panel["type"] != "row"]


def queries() -> Iterator[tuple[str, str]]:
    """Each query of our dashboards and rules, and where it stands."""
    for dashboard in DASHBOARDS:
        for panel in panels(dashboard):
            yield from ((f"{dashboard.name}: {panel['title']}", target["expr"]) for target in panel["targets"])
    for rule in rules():
        yield f"{RULES.name}: {rule.get('alert') or rule['record']}", rule["expr"]


class Metric(NamedTuple):
    """What a page says about a metric. `bounds`: the buckets of a histogram, without the last one."""

    type: str
    labels: frozenset[str]
    bounds: tuple[float, ...] = ()


def scraped(page: str) -> dict[str, Metric]:
    """The metrics of /metrics by name, and those of a histogram's parts."""
    types = dict(re.findall(r"^# TYPE (\S+) (\S+)$", page, re.M))
    labels, bounds = dict[str, set[str]](), dict[str, set[float]]()
    for name, pairs in re.findall(r"^(\w+)(?:\{(.*)\})? \S+$", page, re.M):
        base = re.sub("_(bucket|sum|count)$", "", name)
        base = base if types.get(base) == "histogram" else name
        own = dict(re.findall(r'(\w+)="([^"]*)"', pairs))
        bounds.setdefault(base, set()).add(float(own.pop("le", "inf")))
        for each in {base, name}:
            labels.setdefault(each, set()).update(own)
    return {
        name: Metric(types.get(name, ""), frozenset(found), tuple(sorted(bounds.get(name, ())))[:-1])
        for name, found in labels.items()
    }


def _facts(table: str) -> Iterator[tuple[str, Metric]]:
    """Lines of a name, a type, labels, and for histograms the buckets: the first one, each of `count` twice the one
    before."""
    for line in table.strip().splitlines():
        name, type, *more = line.split()
        labels = frozenset(word for word in more if word[0].isalpha())
        match [float(word) for word in more if not word[0].isalpha()]:
            case []:
                yield name, Metric(type, labels)
            case [first, count]:
                yield name, Metric(type, labels, tuple(first * 2**i for i in range(int(count))))


OF_ETCD = dict(
    _facts("""
etcd_debugging_mvcc_db_total_size_in_bytes   gauge
etcd_disk_backend_commit_duration_seconds    histogram  0.001 14
etcd_disk_wal_fsync_duration_seconds         histogram  0.001 14
etcd_disk_wal_write_bytes_total              gauge
etcd_mvcc_db_total_size_in_bytes             gauge
etcd_mvcc_db_total_size_in_use_in_bytes      gauge
etcd_network_active_peers                    gauge      Local Remote
etcd_network_client_grpc_received_bytes_total counter
etcd_network_client_grpc_sent_bytes_total    counter
etcd_network_disconnected_peers_total        counter    Local Remote
etcd_network_peer_received_bytes_total       counter    From
etcd_network_peer_received_failures_total    counter    From
etcd_network_peer_round_trip_time_seconds    histogram  To 0.0001 16
etcd_network_peer_sent_bytes_total           counter    To
etcd_network_peer_sent_failures_total        counter    To
etcd_server_has_leader                       gauge
etcd_server_health_failures                  counter
etcd_server_health_success                   counter
etcd_server_heartbeat_send_failures_total    counter
etcd_server_leader_changes_seen_total        counter
etcd_server_proposals_applied_total          gauge
etcd_server_proposals_committed_total        gauge
etcd_server_proposals_failed_total           counter
etcd_server_proposals_pending                gauge
etcd_server_quota_backend_bytes              gauge
grpc_server_handled_total                    counter    grpc_type grpc_service grpc_method grpc_code
grpc_server_started_total                    counter    grpc_type grpc_service grpc_method
os_fd_limit                                  gauge
os_fd_used                                   gauge
process_max_fds                              gauge
process_open_fds                             gauge
process_resident_memory_bytes                gauge
""")
) | {
    "grpc_server_handling_seconds": Metric(
        "histogram",
        frozenset({"grpc_type", "grpc_service", "grpc_method"}),
        (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
    )
}
"""What etcd's mixin (its dashboard and its alerts) and the dashboards 3070, 15308 and 21473 of Grafana's collection ask
for, except go_*: kvorum has no Go in it."""
