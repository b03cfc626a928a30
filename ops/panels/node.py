"""The dashboard "kvorum: node"."""

from __future__ import annotations

from ops.panels import queries as q
from ops.panels.grafana import NO_DATA, dashboard, graph, row, scoped, tile, variable
from ops.panels.queries import copied, quantile, rate

_NO_DATA = f"vector({NO_DATA})"


def _by_peer(query: str, label: str) -> str:
    """Adds the `name` of the peer whose ID is in `label`. For a peer that no member lists, the ID stays."""
    ids = copied(copied("etcd_network_known_peers", "Remote", "server_id"), "Remote", "name")
    peers = f"group by (server_id, name) (kvorum_cluster_member or on (server_id) {ids})"
    return f"{copied(query, label, 'server_id')} * on (server_id) group_left (name) {peers}"


def _percentiles(histogram: str) -> dict[str, str]:
    return {"p50": quantile(0.5, histogram), "p99": quantile(0.99, histogram)}


TILES = (
    tile(
        "State",
        "The member's role in Raft, or its most serious problem.",
        f"""{q.named(f"{q.MEMBER_STATE} or {q.DOWN} * group by (instance) (up)", "7d")}
        or on () label_replace({_NO_DATA}, "name", "Member", "", "")""",
        width=5,
        states=q.MEMBER_STATES,
        text="value_and_name",
        name="{{name}}",
    ),
    tile(
        "Version",
        "The release of kvorum.",
        f'kvorum_version or on () label_replace({_NO_DATA}, "version", "No data", "", "")',
        width=4,
        text="name",
        name="{{version}}",
    ),
    tile(
        "Uptime",
        "Time since the node's supervisor started.",
        f"clamp_min(time() - max(process_start_time_seconds), 0) or {_NO_DATA}",
        width=5,
        unit="dtdurations",
        decimals=0,
    ),
    tile(
        "Free disk space",
        "On the fuller of the disks with the data and the WAL.",
        f"(vector(-2) and on () {q.DISK_SHORT}) or min(kvorum_disk_free_bytes) or {_NO_DATA}",
        width=5,
        unit="bytes",
        states={-2: ("Nearly full", "orange")},
    ),
    tile("Revision", "Of this member's store.", f"max(etcd_debugging_mvcc_current_revision) or {_NO_DATA}", width=5),
)

_NATIVE_FAILED = rate('kvorum_native_calls_total{code!~"OK|Canceled"}')
_DROPPED = {
    "abandoned reads": "kvorum_apply_abandoned_reads_total",
    "too many requests": "kvorum_apply_too_many_requests_total",
    "dropped responses": "kvorum_client_replies_dropped_total",
    "disconnects": "kvorum_apply_dropped_clients_total",
    "watch: too many requests": "kvorum_watch_too_many_requests_total",
    "watch: disconnects": "kvorum_watch_dropped_clients_total",
    "gateway: too many requests": "kvorum_gateway_too_many_requests_total",
    "gateway: disconnects": "kvorum_gateway_dropped_clients_total",
}

GRAPHS = (
    row("Processes"),
    graph(
        "CPU by process",
        "CPU cores used. A process that saturates one core is the bottleneck.",
        "short",
        {"{{process}}": rate("kvorum_process_cpu_seconds_total")},
        stacked=True,
        many=True,
    ),
    graph(
        "Memory by process",
        "Resident memory, with shared pages divided among their users.",
        "bytes",
        {"{{process}}": "kvorum_process_resident_memory_bytes"},
        stacked=True,
        many=True,
    ),
    graph(
        "Process restarts",
        "Restarts in the last 5 minutes. The supervisor restarts a process that exits while the others keep running.",
        "short",
        {"{{process}}": "round(increase(kvorum_supervisor_restarts_total[5m]))"},
        many=True,
    ),
    row("Consensus and disk"),
    graph(
        "WAL fsync latency",
        "Every write waits for an fsync.",
        "s",
        _percentiles("etcd_disk_wal_fsync_duration_seconds_bucket"),
    ),
    graph(
        "Backend commit latency",
        "Time to write one batch to the store.",
        "s",
        _percentiles("etcd_disk_backend_commit_duration_seconds_bucket"),
    ),
    graph(
        "WAL write throughput",
        "Bytes written to the WAL per second.",
        "Bps",
        {"written": rate("etcd_disk_wal_write_bytes_total")},
    ),
    graph(
        "Proposals",
        "Proposals waiting to be committed, and the rates of failed proposals and of those rejected because too many "
        "were pending.",
        "short",
        {
            "pending": "etcd_server_proposals_pending",
            "rejected per second": rate("kvorum_apply_too_many_requests_total"),
            "failed per second": rate("etcd_server_proposals_failed_total"),
        },
    ),
    graph(
        "Apply and flush backlog",
        "Committed entries that are not applied yet, and applied entries that the store has not flushed yet. The Raft "
        "log retains both.",
        "short",
        {
            "not applied": "clamp_min(etcd_server_proposals_committed_total - etcd_server_proposals_applied_total, 0)",
            "not flushed": "clamp_min(etcd_server_proposals_applied_total - kvorum_apply_durable_index, 0)",
        },
    ),
    graph(
        "Database size and quota",
        "The quota applies to the size in use.",
        "bytes",
        {
            "on disk": "kvorum_store_size_bytes",
            "in use": "etcd_mvcc_db_total_size_in_use_in_bytes",
            "quota": "etcd_server_quota_backend_bytes",
        },
    ),
    row("Peers"),
    graph(
        "Peer round-trip time, p99",
        "99th percentile of the round-trip time to each peer.",
        "s",
        {"{{name}}": _by_peer(quantile(0.99, "etcd_network_peer_round_trip_time_seconds_bucket", "To"), "To")},
    ),
    graph(
        "Peer traffic",
        "Bytes per second.",
        "Bps",
        {
            "to {{name}}": _by_peer(rate("etcd_network_peer_sent_bytes_total"), "To"),
            "from {{name}}": _by_peer(rate("etcd_network_peer_received_bytes_total"), "From"),
        },
        many=True,
    ),
    graph(
        "Peer failures",
        "Send failures and disconnects per second.",
        "short",
        {
            "{{name}}: not sent": _by_peer(rate("etcd_network_peer_sent_failures_total"), "To"),
            "{{name}}: disconnects": _by_peer(rate("etcd_network_disconnected_peers_total"), "Remote"),
        },
        many=True,
    ),
    row("Clients"),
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
        "Failures per second, by method and code. Calls that the client canceled or left are excluded.",
        "reqps",
        {"{{method}} {{code}}": f"sum by (method, code) ({_NATIVE_FAILED}) > 0"},
        many=True,
        empty="No failures",
    ),
    graph(
        "Native request latency, p99",
        "99th percentile of the latency of native calls, without streams.",
        "s",
        {"{{method}}": quantile(0.99, 'kvorum_native_call_duration_seconds_bucket{type="unary"}', "method")},
        many=True,
    ),
    graph(
        "etcd API request rate",
        "Requests per second, for the eight busiest methods.",
        "reqps",
        {"{{grpc_method}}": q.busiest("grpc_server_started_total", "grpc_method")},
        stacked=True,
        many=True,
    ),
    graph(
        "Client traffic",
        "Bytes per second. The gRPC series cover the etcd API; the totals also include native clients.",
        "Bps",
        {
            "gRPC in": rate("etcd_network_client_grpc_received_bytes_total"),
            "gRPC out": rate("etcd_network_client_grpc_sent_bytes_total"),
            "total in": rate("kvorum_client_received_bytes_total"),
            "total out": rate("kvorum_client_sent_bytes_total"),
        },
    ),
    graph(
        "Watchers",
        "All watchers, and slow watchers, which have not been sent all events yet.",
        "short",
        {"watchers": "etcd_debugging_mvcc_watcher_total", "slow": "etcd_debugging_mvcc_slow_watcher_total"},
    ),
    row("Sharing among clients"),
    graph(
        "Queueing time, p99",
        "Time that requests wait for their client's share. The read delay omits the wait for the same client's reads, "
        "so a busy client alone does not raise it.",
        "s",
        {
            "apply: {{kind}}": quantile(0.99, "kvorum_apply_queue_seconds_bucket", "kind"),
            "read delay": quantile(0.99, "kvorum_apply_read_delay_seconds_bucket"),
            "watch: {{kind}}": quantile(0.99, "kvorum_watch_queue_seconds_bucket", "kind"),
            "gateway": quantile(0.99, "kvorum_gateway_queue_seconds_bucket"),
        },
        many=True,
    ),
    graph(
        "Dropped work",
        "Reads that no client waited for, requests refused with 'too many requests', and responses and connections of "
        "clients that did not read.",
        "ops",
        {legend: f"sum({rate(counter)}) > 0" for legend, counter in _DROPPED.items()},
        many=True,
        empty="None",
    ),
    graph(
        "Memory held for clients",
        "Queued requests and responses. Near 1 GiB, the clients that hold the most wait.",
        "bytes",
        {
            "apply": "kvorum_apply_held_bytes",
            "watch": "kvorum_watch_held_bytes",
            "{{process}}": "kvorum_gateway_held_bytes",
        },
    ),
)

_NODES = variable(
    "instance",
    "Node",
    "query_result({})".format(scoped(q.names("7d"), 'job="$cluster"')),
    '/instance="(?<value>[^"]+)".*name="(?<text>.+)"/',
)
DASHBOARD = dashboard(
    "node",
    "Processes, disk, peers and clients of one node.",
    'job="$cluster", instance="$instance"',
    (*TILES, *GRAPHS),
    [_NODES],
)
