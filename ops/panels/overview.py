"""The dashboard "kvorum: overview". Its first screen says whether the cluster is well, and which member is not."""

from __future__ import annotations

from cluster.runtime.call_counts import SLOW_METHODS
from kvorum._shared.overview import thresholds as t
from ops.panels import queries as q
from ops.panels.grafana import NO_DATA, dashboard, graph, row, tile
from ops.panels.queries import named, quantile, rate


def _count(targets: str) -> str:
    """The number of members among these targets. Two targets can be one member."""
    return f"(count(group by (server_id) (etcd_server_id and on (instance) ({targets}))) or vector(0))"


NOT_USED = -2
_NO_DATA = f"vector({NO_DATA})"
_LIST = """group by (server_id, name, role) (
    kvorum_cluster_member and on (instance) etcd_server_has_leader == 1 or on () kvorum_cluster_member)"""
"""The member list. That of a member without a leader may be out of date."""
_MISSING = f"group by (server_id, name) ({_LIST} unless on (server_id) etcd_server_id)"
_KNOWN = "max(count by (instance) (etcd_network_known_peers == 1))"
"""The number of members, also for releases that export no list."""
_VOTERS = f"""(count(group by (server_id) ({_LIST} and on (server_id) kvorum_cluster_member{{role="voter"}}))
    or {_KNOWN} - (count(etcd_server_is_learner == 1) or vector(0)))"""
_HEALTHY_VOTERS = _count(f"""{q.VOTING} unless on (instance) (
    etcd_server_is_learner == 1 or kvorum_raft_can_lead == 0 or {q.alarmed("CORRUPT")})""")
_UP_MEMBERS = f"""min by (server_id, name) (
    ({named(q.MEMBER_STATE)}) * on (instance) group_left (server_id) group by (instance, server_id) (etcd_server_id))"""
_NAMELESS = f'up{{member=""}} unless on (instance) last_over_time({q.NAME}[7d])'
_DOWN_TARGETS = f"""({named(f"{q.DOWN} * group by (instance) (up == 0)", "7d")}
    unless on (name) {_MISSING} unless on (instance) ({_NAMELESS} and on () {_MISSING}))"""
"""Those that may not be in _MISSING already."""
_BACKUP = 'kvorum_backup_restorable_timestamp_seconds{cluster_job="$cluster"}'
_HAS_STORE = 'kvorum_process_last_turn_timestamp_seconds{process="apply"} > 0'

TILES = (
    tile(
        "Status",
        "The most serious problem of the cluster. Green only if it has a leader, no alarm is active and every member "
        "is healthy.",
        f"""({_NO_DATA} unless on () up)
        or (vector(5) unless on () up == 1)
        or (vector(4) unless on () (etcd_server_has_leader == 1 unless on (instance) {q.hung("raft")}))
        or (vector(3) and on () etcd_debugging_server_alarms == 1)
        or (vector(2) and on () ((up unless on (instance) {q.WORKING}) or {_KNOWN} > {_count("up")}))
        or (vector(1) and on () ({" or ".join(state.condition for state in q.WARNINGS)}))
        or vector(0)""",
        width=4,
        states={
            0: ("Healthy", "green"),
            1: ("Degraded", "orange"),
            **{n: (text, "red") for n, text in enumerate(("Member down", "Alarm", "No leader", "All down"), 2)},
        },
    ),
    tile(
        "Failure tolerance",
        "How many more voting members may fail before the cluster stops: the healthy ones beyond a majority.",
        f"""({_HEALTHY_VOTERS} - floor({_VOTERS} / 2) - 1 >= 0)
        or (vector(0) and on () {q.VOTING}) or (vector(-2) and on () up) or {_NO_DATA}""",
        width=4,
        steps={0: "orange", 1: "transparent"},
        states={-2: ("No quorum", "red")},
    ),
    tile(
        "Load",
        "Whether a member has rejected requests in the last 5 minutes, or has delayed its reads by over "
        f"{t.READ_DELAY_SECONDS * 1000:g} ms (p{t.READ_QUANTILE * 100:g}) in the last 2. `kvorumctl top` names the "
        "busiest clients.",
        f"""(vector(2) and on () {q.REJECTS}) or (vector(1) and on () {q.READS_LATE})
        or (vector(0) and on () {_HAS_STORE}) or {_NO_DATA}""",
        width=4,
        states={0: ("Normal", "transparent"), 1: ("Reads are late", "orange"), 2: ("Overloaded", "orange")},
    ),
    tile(
        "Quota used",
        "The highest quota usage of any member, without history that auto-reclaim can free. At 100 %, writes are "
        "rejected.",
        f"(max({q.QUOTA_USED}) and on () {_HAS_STORE}) or {_NO_DATA}",
        width=4,
        unit="percentunit",
        decimals=0,
        steps={0: "transparent", t.QUOTA_SHARE: "orange", t.QUOTA_URGENT_SHARE: "red"},
    ),
    tile(
        "Backup age",
        "The age of the newest restorable point of the continuous backup, plus up to one scrape interval. A daily "
        "snapshot that has failed or is overdue on any member comes first.",
        f"""(vector(-4) and on () {q.DAILY_FAILED}) or (vector(-5) and on () {q.DAILY_OVERDUE})
        or clamp_min(round(time() - (max(last_over_time({_BACKUP}[1d])) > 0)), 1)
        or (vector(-3) and on () up{{cluster_job="$cluster"}})
        or (vector(-6) and on () kvorum_daily_snapshot_taken == 0) or (vector(-7) and on () kvorum_daily_snapshot_taken)
        or (vector({NOT_USED}) and on () up) or {_NO_DATA}""",
        width=4,
        unit="dtdurations",
        decimals=0,
        steps={0: "transparent", t.BACKUP_SECONDS: "orange", t.BACKUP_URGENT_SECONDS: "red"},
        states={
            NOT_USED: ("Not monitored", "transparent"),
            -3: ("No backup", "red"),
            -4: ("Daily failed", "red"),
            -5: ("Daily overdue", "red"),
            -6: ("No daily yet", "orange"),
            -7: ("Daily on time", "transparent"),
        },
    ),
    tile(
        "Certificate expires in",
        "The first of the certificates and CAs that the members have loaded. A short-lived one counts only in the last "
        f"{t.CERTIFICATE_SHARE:.0%} of its lifetime.",
        f"""clamp_min(min({q.CERTIFICATE_DUE}), 0)
        or (min(kvorum_certificate_ends_seconds) - time() >= {t.CERTIFICATE_SECONDS})
        or (vector(-3) and on () kvorum_certificate_ends_seconds)
        or (vector({NOT_USED}) and on () up == 1) or {_NO_DATA}""",
        width=4,
        unit="dtdurations",
        decimals=0,
        steps={0: "red", t.CERTIFICATE_URGENT_SECONDS: "orange", t.CERTIFICATE_SECONDS: "transparent"},
        states={NOT_USED: ("No TLS", "transparent"), -3: ("Not due", "transparent"), 0: ("Expired", "red")},
    ),
    tile(
        "Members",
        "The role of each member, or its most serious problem. Members in trouble come first. A member that is not a "
        "target of Prometheus counts as down.",
        f"""sort({_UP_MEMBERS} or {q.DOWN} * {_MISSING} or {_DOWN_TARGETS})
        or on () label_replace({_NO_DATA}, "name", "Members", "", "")""",
        width=16,
        states=q.MEMBER_STATES,
        text="value_and_name",
        name="{{name}}",
    ),
    tile(
        f"Leader changes, {t.RECENT_MINUTES} min",
        "Changes of the Raft term. Several within 10 seconds count as one.",
        f"(changes(max(kvorum_raft_term > 0)[{t.RECENT_MINUTES}m:10s]) and on () up == 1) or {_NO_DATA}",
        width=4,
        steps={0: "transparent", t.ELECTIONS: "orange"},
    ),
    tile(
        f"Process restarts, {t.RECENT_MINUTES} min",
        "Of the process with the most. The supervisor restarts a process that exits, while the others keep running.",
        f"""(round(max(increase(kvorum_supervisor_restarts_total[{t.RECENT_MINUTES}m]))) and on () up == 1)
        or {_NO_DATA}""",
        width=4,
        steps={0: "transparent", t.RESTARTS: "orange"},
    ),
)

_UNTIMED = "|".join((*SLOW_METHODS, "AuthStatus"))
"""Each idle client sends AuthStatus every 2 s, which would hide the latency of the applications' calls."""
_NATIVE_SECONDS = f'kvorum_native_call_duration_seconds_bucket{{type="unary",method!~"{_UNTIMED}"}}'
_GRPC_SECONDS = f'grpc_server_handling_seconds_bucket{{grpc_type="unary",grpc_method!~"{_UNTIMED}|Lock|Campaign"}}'
"""Members before 0.8.0 include the wait in the duration of Lock and Campaign."""
_ROUND_TRIP = quantile(0.99, "etcd_network_peer_round_trip_time_seconds_bucket", "instance, To")
_NATIVE_FAILED = rate('kvorum_native_calls_total{code!~"OK|Canceled"}')
_GRPC_FAILED = rate('grpc_server_handled_total{grpc_code!~"OK|Canceled"}')
_BACKUP_BYTES = rate('kvorum_backup_stored_bytes_total{cluster_job="$cluster"}')
_BACKUP_FAILURES = rate('kvorum_backup_failures_total{cluster_job="$cluster"}')

GRAPHS = (
    graph(
        "Leader",
        "The member that leads. A change of color is a change of the leader, and a gap is a time without one.",
        "none",
        {"{{name}}": named(f"group by (instance) {q.LEADER} or 0 * group by (instance) (up)", "7d")},
        style={"fillOpacity": 70, "lineWidth": 0, "lineInterpolation": "stepAfter", "axisPlacement": "hidden"},
    ),
    graph(
        "Key-value operations",
        "Operations per second over all client protocols. Every member applies every write, so writes show the highest "
        "rate of any member.",
        "ops",
        {
            "put": f"max({rate('etcd_mvcc_put_total')})",
            "delete": f"max({rate('etcd_mvcc_delete_total')})",
            "range": f"sum({rate('etcd_mvcc_range_total')})",
        },
    ),
    graph(
        "Apply lag",
        "Committed entries that a member has not applied yet or, if those are more, that it has not acknowledged to "
        "the leader.",
        "short",
        {"{{name}}": named(q.LAG)},
        style={"axisSoftMax": 100},
    ),
    row("Workload"),
    graph(
        "Native request rate",
        "Calls and streams that native clients start per second, for the eight busiest methods.",
        "reqps",
        {"{{method}}": q.busiest("kvorum_native_calls_started_total", "method")},
        stacked=True,
        many=True,
    ),
    graph(
        "Native failed requests",
        "Failures per second, by code. Calls that the client canceled or left are excluded.",
        "reqps",
        {"{{code}}": f"sum by (code) ({_NATIVE_FAILED}) > 0"},
        many=True,
        empty="No failures",
    ),
    graph(
        "Native request latency, p99",
        "99th percentile of the latency of native calls, without streams, logins, maintenance and connection checks.",
        "s",
        {"{{name}}": named(quantile(0.99, _NATIVE_SECONDS, "instance"))},
    ),
    graph(
        "etcd API request rate",
        "gRPC and JSON requests per second, for the eight busiest methods.",
        "reqps",
        {"{{grpc_method}}": q.busiest("grpc_server_started_total", "grpc_method")},
        stacked=True,
        many=True,
    ),
    graph(
        "etcd API failed requests",
        "Failures per second, by gRPC code. Requests that the client canceled before their deadline are excluded.",
        "reqps",
        {"{{grpc_code}}": f"sum by (grpc_code) ({_GRPC_FAILED}) > 0"},
        many=True,
        empty="No failures",
    ),
    graph(
        "etcd API request latency, p99",
        "99th percentile of the latency of unary gRPC requests, without locks, campaigns, logins, maintenance and "
        "connection checks.",
        "s",
        {"{{name}}": named(quantile(0.99, _GRPC_SECONDS, "instance"))},
    ),
    graph(
        "Rejected requests",
        "Requests per second that a member refuses with 'too many requests'.",
        "reqps",
        {"{{name}}": named(rate("kvorum_apply_too_many_requests_total"))},
    ),
    graph(
        "Watchers and events",
        "Number of watchers, and events sent per second.",
        "short",
        {
            "watchers": "sum(etcd_debugging_mvcc_watcher_total)",
            "events per second": f"sum({rate('etcd_debugging_mvcc_events_total')})",
        },
    ),
    graph(
        "Leases",
        "Leases granted, revoked or expired, and renewed per second.",
        "ops",
        {
            "granted": f"max({rate('etcd_debugging_lease_granted_total')})",
            "revoked or expired": f"max({rate('etcd_debugging_lease_revoked_total')})",
            "renewed": f"sum({rate('etcd_debugging_lease_renewed_total')})",
        },
    ),
    row("Nodes"),
    graph("CPU", "CPU cores used by each node.", "short", {"{{name}}": named(rate("process_cpu_seconds_total"))}),
    graph(
        "Memory",
        "Resident memory of all processes of a node.",
        "bytes",
        {"{{name}}": named("process_resident_memory_bytes")},
    ),
    graph(
        "Database size in use",
        "Uncompressed size of the data and its history. The quota applies to it.",
        "bytes",
        {"{{name}}": named("etcd_mvcc_db_total_size_in_use_in_bytes")},
    ),
    graph(
        "WAL fsync latency, p99",
        "99th percentile of the fsync latency of the write-ahead log. Every write waits for an fsync.",
        "s",
        {"{{name}}": named(quantile(0.99, "etcd_disk_wal_fsync_duration_seconds_bucket", "instance"))},
    ),
    graph(
        "Peer round-trip time, p99",
        "99th percentile of the round-trip time from each member to its slowest peer.",
        "s",
        {"{{name}}": named(f"max by (instance) ({_ROUND_TRIP})")},
    ),
    graph(
        "Free disk space",
        "Free space on the fuller of the disks with the data and the WAL.",
        "bytes",
        {"{{name}}": named("min by (instance) (kvorum_disk_free_bytes)")},
    ),
    row("Continuous backup"),
    graph(
        "Age of the newest restorable point",
        "What a restore would lose, plus up to one scrape interval. It keeps growing while no agent runs. Empty "
        "without continuous backup.",
        "s",
        {"age": f"time() - (max(last_over_time({_BACKUP}[1d])) > 0)"},
    ),
    graph(
        "Backup write rate", "Bytes written to the archive.", "Bps", {"{{kind}}": f"sum by (kind) ({_BACKUP_BYTES})"}
    ),
    graph(
        "Backup failures",
        "Failed attempts to read from the cluster or to use the archive's store.",
        "ops",
        {"{{source}}": f"sum by (source) ({_BACKUP_FAILURES})"},
    ),
)

DASHBOARD = dashboard(
    "overview", "Cluster health, workload, and a comparison of the nodes.", 'job="$cluster"', (*TILES, *GRAPHS)
)
