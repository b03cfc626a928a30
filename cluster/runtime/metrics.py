"""The metrics of each process of a node. cluster/runtime/metric_set.py stores them.

Names, types, labels, buckets and meanings are etcd's where etcd has the metric, even the odd ones (gauges that end in
_total); kvorum's own begin with `kvorum_`. Processes write once per batch, never once per request.
tests/supervisor/monitoring/etcd_metrics.txt lists etcd's metrics, with a reason for each one that kvorum omits.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from cluster.runtime.cells import Cells, Gauge, Histogram
from cluster.runtime.etcd_requests import APPLIED_TYPES, PROMOTE_FAILURES, REQUEST_TYPES
from cluster.runtime.metric_set import OWN, Labels, MemberMetricSet, MetricSet, SeriesSpec, exponential_buckets

LAST_TURN = "kvorum_process_last_turn_timestamp_seconds"
SERVING = "kvorum_process_serving"
_MILLISECONDS = exponential_buckets(0.001, 14)
"""etcd's standard latency buckets, from 1 ms to 8 s."""
_SUCCESS = {True: "true", False: "false"}


def _last_turn(metrics: MetricSet, process: str) -> Gauge:
    """Declare the gauge with the time of a process's last loop turn.

    Every event loop runs at least once per tick, so an old value indicates a hung process.
    """
    help = "Unix time of the process's last event loop turn; 0 before the first. An old value indicates a hang."
    return metrics.gauge(LAST_TURN, help, (("process", process),))


def _serving(metrics: MetricSet, process: str) -> Gauge:
    help = "1 while the watch or gateway process serves new clients on its ports. /readyz requires it of each."
    return metrics.gauge(SERVING, help, (("process", process),))


class RaftMetrics(MemberMetricSet):
    """The metrics of the raft process."""

    def __init__(self) -> None:
        super().__init__()
        self.last_turn = _last_turn(self, "raft")
        self.participating = self.gauge(
            "kvorum_raft_takes_part",
            "1 once this member participates in Raft: its log matches its store, and no peer remembers a "
            "different log for it.",
        )
        self.has_leader = self.gauge("etcd_server_has_leader", "1 if this member knows of a leader, else 0.")
        self.is_leader = self.gauge("etcd_server_is_leader", "1 if this member is the leader, else 0.")
        self.can_lead = self.gauge(
            "kvorum_raft_can_lead",
            "1 if this member is eligible to lead; 0 while its disk is full or stalled, or it cannot serve clients.",
        )
        self.is_learner = self.gauge("etcd_server_is_learner", "1 if this member is a learner, else 0.")
        self.leader_changes = self.counter(
            "etcd_server_leader_changes_seen_total", "Leader changes that this member has seen."
        )
        self.proposals_committed = self.gauge(
            "etcd_server_proposals_committed_total", "Index of the last committed Raft entry."
        )
        self.read_indexes_failed = self.counter(
            "etcd_server_read_indexes_failed_total", "ReadIndex rounds, which confirm linearizable reads, that failed."
        )
        self.wal_fsync_seconds = self.histogram(
            "etcd_disk_wal_fsync_duration_seconds", "Latency of WAL fsyncs, in seconds.", _MILLISECONDS
        )
        self.wal_write_seconds = self.histogram(
            "etcd_disk_wal_write_duration_seconds", "Latency of WAL writes, in seconds.", _MILLISECONDS
        )
        self.wal_write_bytes = self.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.")
        self.wal_free_bytes = self.gauge(
            "kvorum_raft_wal_room_bytes",
            "Bytes that can still be appended to the WAL before it is full (a lower bound).",
        )
        self.term = self.gauge("kvorum_raft_term", "Current Raft term.")
        self.log_first_index = self.gauge(
            "kvorum_raft_log_first_index",
            "Index of the first entry in the Raft log. A follower that needs earlier entries receives a snapshot.",
        )
        self.wal_batch_entries = self.histogram(
            "kvorum_raft_append_batch_entries", "Raft entries per append to the WAL.", exponential_buckets(1, 10)
        )
        self.peer_sent_bytes = self.per_member(
            self.counter, "etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", (("To", ""),)
        )
        self.peer_send_failures = self.per_member(
            self.counter,
            "etcd_network_peer_sent_failures_total",
            "Messages that could not be sent to a peer.",
            (("To", ""),),
        )
        self.peer_received_bytes = self.per_member(
            self.counter, "etcd_network_peer_received_bytes_total", "Bytes received from a peer.", (("From", ""),)
        )
        self.peer_receive_failures = self.per_member(
            self.counter,
            "etcd_network_peer_received_failures_total",
            "Malformed messages received from a peer.",
            (("From", ""),),
        )
        between = (("Remote", ""), ("Local", OWN))
        self.peer_active = self.per_member(
            self.gauge,
            "etcd_network_active_peers",
            "1 if a message from the peer arrived within 30 heartbeats and no connection with entries is stuck.",
            between,
        )
        self.peer_url_answers = self.per_member(
            self.gauge,
            "kvorum_raft_peer_url_answers",
            "1 if the peer answers this member at its peer URL. With 0, the link may still work the other way.",
            between,
        )
        self.peer_disconnected = self.per_member(
            self.counter, "etcd_network_disconnected_peers_total", "Times that a peer became inactive.", between
        )
        self.peer_round_trip_seconds = self.per_member(
            lambda name, help, labels: self.histogram(name, help, exponential_buckets(0.0001, 16), labels),
            "etcd_network_peer_round_trip_time_seconds",
            "Round-trip time to the raft process of a peer, in seconds.",
            (("To", ""),),
        )
        self.peer_lag_entries = self.per_member(
            self.gauge,
            "kvorum_raft_peer_lag_entries",
            "Committed entries that a peer has not acknowledged to this leader. 0 if this member does not lead.",
            (("server_id", ""),),
        )
        self.peer_lag_seconds = self.per_member(
            self.gauge,
            "kvorum_raft_peer_lag_seconds",
            "How long ago the oldest entry was committed that a peer has not acknowledged to this leader. 0 if there "
            "is none, or if this member does not lead.",
            (("server_id", ""),),
        )
        self.clock_skew_seconds = self.gauge(
            "kvorum_clock_skew_seconds",
            "How far this member's clock is ahead of the median of the members' clocks. Negative if it is behind.",
        )
        self.heartbeat_send_failures = self.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Heartbeats that this leader sent more than one interval late because its raft process was stalled.",
        )
        self.malformed_frames = self.counter(
            "kvorum_raft_malformed_frames_total", "Malformed frames dropped at the peer port."
        )
        self.implausible_messages = self.counter(
            "kvorum_raft_implausible_messages_total",
            "Well-formed peer messages dropped because their content failed validation.",
        )


_VERSION = "cluster_version"


class ApplyMetrics(MemberMetricSet):
    """The metrics of the apply process."""

    def __init__(self) -> None:
        super().__init__()
        self._version_at = self._size  # a cell with the cluster's version: 3006 means 3.6
        self._size += 1
        self._has_version = self.gauge(
            "etcd_cluster_version",
            "Always 1. The label is the cluster version: the lowest etcd API version of any member.",
            ((_VERSION, ""),),
        )
        self.last_turn = _last_turn(self, "apply")
        self._declare_requests()
        self._declare_keyspace()
        self._declare_maintenance()
        self.known_peers = self.per_member(
            self.gauge,
            "etcd_network_known_peers",
            "1 for each member of the cluster.",
            (("Remote", ""), ("Local", OWN)),
        )
        self.alarms = {
            type: self.per_member(
                self.gauge,
                "etcd_debugging_server_alarms",
                "1 if the alarm is active for the member, else 0.",
                (("server_id", ""), ("alarm_type", name)),
            )
            for type, name in ((1, "NOSPACE"), (2, "CORRUPT"))
        }
        self.proposals_applied = self.gauge(
            "etcd_server_proposals_applied_total", "Index of the last applied Raft entry."
        )
        self.proposals_pending = self.gauge(
            "etcd_server_proposals_pending", "Proposals of this member that are waiting to be committed."
        )
        self.proposals_failed = self.counter(
            "etcd_server_proposals_failed_total", "Proposals that were rejected or timed out."
        )
        self.durable_index = self.gauge(
            "kvorum_apply_durable_index", "Index of the last applied entry that the store has flushed to disk."
        )
        self.ready = self.gauge("kvorum_member_ready", "1 if this member has caught up and can write, else 0.")
        self.catching_up = self.gauge(
            "kvorum_member_catching_up", "1 while this member has a leader, and catches up or repairs its store."
        )
        self.waiting = self.gauge(
            "kvorum_member_waiting", "1 while this member waits for its admission or for its cluster's data, else 0."
        )
        self.published = self.gauge(
            "kvorum_member_published", "1 once this member's name and client URLs are in the member list, else 0."
        )
        self.store_damages = self.counter(
            "kvorum_store_damages_total", "Times that corruption was detected in this member's store."
        )
        self.store_rebuilding = self.gauge(
            "kvorum_store_rebuilding", "1 from the detection of damage in the store until it is replaced, else 0."
        )
        self.db_size_bytes = self.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the data in bytes, plus the disk space that a defragmentation would free, up to half of the free "
            "quota.",
        )
        self.db_size_bytes_of_old_name = self.gauge(
            "etcd_debugging_mvcc_db_total_size_in_bytes",
            "Size in bytes: etcd 3.3's name for etcd_mvcc_db_total_size_in_bytes.",
        )
        self.db_size_in_use_bytes = self.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Logical size of the data in bytes. The quota applies to this size.",
        )
        self.store_size_bytes = self.gauge(
            "kvorum_store_size_bytes", "Size in bytes of the store's files and unflushed writes, without the WAL."
        )
        self.backend_commit_seconds = self.histogram(
            "etcd_disk_backend_commit_duration_seconds",
            "Latency of batch writes to the store, in seconds.",
            _MILLISECONDS,
        )
        self.slow_applies = self.counter(
            "etcd_server_slow_apply_total", "Batch writes to the store that took longer than --warning-apply-duration."
        )
        self.slow_read_indexes = self.counter(
            "etcd_server_slow_read_indexes_total", "ReadIndex rounds, which confirm linearizable reads, that timed out."
        )
        self.range_streams = self.gauge("kvorum_apply_range_streams", "Open RangeStream calls.")
        for_member = (("To", ""),)
        from_member = (("From", ""),)
        self.snapshots_sent = self.per_member(
            self.counter, "etcd_network_snapshot_send_success", "Snapshots sent successfully to a member.", for_member
        )
        self.snapshot_sends_failed = self.per_member(
            self.counter,
            "etcd_network_snapshot_send_failures",
            "Snapshot transfers to a member that failed.",
            for_member,
        )
        self.snapshots_sending = self.per_member(
            self.gauge,
            "etcd_network_snapshot_send_inflights_total",
            "Snapshot transfers to a member that are in progress.",
            for_member,
        )
        self.snapshot_send_seconds = self.per_member(
            self._transfer_seconds,
            "etcd_network_snapshot_send_total_duration_seconds",
            "Time to send a snapshot to a member, in seconds.",
            for_member,
        )
        self.snapshots_received = self.per_member(
            self.counter,
            "etcd_network_snapshot_receive_success",
            "Snapshots received successfully from a member.",
            from_member,
        )
        self.snapshot_receives_failed = self.per_member(
            self.counter,
            "etcd_network_snapshot_receive_failures",
            "Snapshot transfers from a member that failed.",
            from_member,
        )
        self.snapshots_receiving = self.per_member(
            self.gauge,
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshot transfers from a member that are in progress.",
            from_member,
        )
        self.snapshot_receive_seconds = self.per_member(
            self._transfer_seconds,
            "etcd_network_snapshot_receive_total_duration_seconds",
            "Time to receive a snapshot from a member, in seconds.",
            from_member,
        )
        self.received_bytes = self.counter(
            "kvorum_client_received_bytes_total",
            "Bytes of requests that the apply process received from kvorum clients and gateways.",
        )
        self.sent_bytes = self.counter(
            "kvorum_client_sent_bytes_total",
            "Bytes of responses that the apply process sent to kvorum clients and gateways.",
        )
        self.responses_dropped = self.counter(
            "kvorum_client_replies_dropped_total",
            "Responses dropped because the client had disconnected.",
        )
        self.refused = self.counter(
            "kvorum_apply_too_many_requests_total", "Requests rejected because too many were in flight."
        )
        self.read_queue_seconds, self.write_queue_seconds = (
            self.histogram(
                "kvorum_apply_queue_seconds",
                "Time that the oldest of each group of requests waited for its client's share, in seconds.",
                _MILLISECONDS,
                (("kind", kind),),
            )
            for kind in ("read", "write")
        )
        self.read_delay_seconds = self.histogram(
            "kvorum_apply_read_delay_seconds",
            "Time before a Range could start, without its wait for the same user's or address's reads, in seconds.",
            _MILLISECONDS,
        )
        self.reads_abandoned = self.counter(
            "kvorum_apply_abandoned_reads_total", "Reads dropped because their client had cancelled or disconnected."
        )
        self.clients_dropped = self.counter(
            "kvorum_apply_dropped_clients_total", "Clients disconnected for holding the most unread responses."
        )
        self.held_bytes = self.gauge(
            "kvorum_apply_held_bytes", "Memory of queued requests and of unread responses, also those in gateways."
        )
        self.batch_entries = self.histogram(
            "kvorum_apply_batch_entries", "Raft entries applied per event loop turn.", exponential_buckets(1, 10)
        )
        self.batch_requests = self.histogram(
            "kvorum_apply_request_frames", "Client frames read per event loop turn.", exponential_buckets(1, 12)
        )
        self.malformed_frames = self.counter(
            "kvorum_apply_malformed_frames_total", "Malformed client frames received by the apply process."
        )
        self.audit_lines_dropped = self.counter(
            "kvorum_audit_lines_dropped_total", "Audit log records dropped because the disk was full or too slow."
        )
        self.logins_failed = self.counter(
            "kvorum_apply_logins_failed_total", "Logins that failed because of a wrong user name or password."
        )
        self.logins_refused = self.counter(
            "kvorum_apply_logins_refused_total", "Logins rejected without a password check, after too many failures."
        )
        self.refused_connections = self.counter(
            "kvorum_apply_refused_connections_total",
            "Connections to the native port that were rejected or exceeded the connection limit.",
        )

    def _declare_requests(self) -> None:
        self.request_seconds = {
            (type, success): self.sparse(
                self.histogram(
                    "etcd_server_request_duration_seconds",
                    "Time from the arrival of a request to its response, in seconds.",
                    _MILLISECONDS,
                    (("type", type), ("success", text)),
                )
            )
            for type in REQUEST_TYPES.values()
            for success, text in _SUCCESS.items()
        }
        self.apply_seconds = {
            (type, success): self.sparse(
                self.histogram(
                    "etcd_server_apply_duration_seconds",
                    "Time to apply a request, in seconds. The time of a batch is divided equally among its requests.",
                    exponential_buckets(0.0001, 20),
                    (("version", "v3"), ("op", type), ("success", text)),
                )
            )
            for type in APPLIED_TYPES.values()
            for success, text in _SUCCESS.items()
        }
        self.range_seconds = {
            success: self.sparse(
                self.histogram(
                    "etcd_server_range_duration_seconds",
                    "Time to read a range from the store, in seconds.",
                    exponential_buckets(0.0001, 20),
                    (("success", text),),
                )
            )
            for success, text in _SUCCESS.items()
        }
        self.promotions = self.counter(
            "etcd_server_learner_promote_successes", "Learner promotions requested through this member that succeeded."
        )
        self.promotions_failed = {
            reason: self.sparse(
                self.counter(
                    "etcd_server_learner_promote_failures",
                    "Learner promotions requested through this member that failed.",
                    (("Reason", reason),),
                )
            )
            for reason in PROMOTE_FAILURES.values()
        }

    def _declare_keyspace(self) -> None:
        self.revision = self.gauge("etcd_debugging_mvcc_current_revision", "Current revision of the store.")
        self.compact_revision = self.gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.")
        self.auth_revision = self.gauge(
            "etcd_debugging_auth_revision", "Current revision of the auth store (users and roles)."
        )
        self.password_mismatch = self.gauge(
            "kvorum_root_password_file_mismatch", "1 if root cannot log in with --root-password-file, otherwise 0."
        )
        self.keys = self.gauge("etcd_debugging_mvcc_keys_total", "Number of keys at the current revision.")
        self.puts = self.counter("etcd_mvcc_put_total", "Put operations, including those in transactions.")
        self.put_bytes = self.gauge(
            "etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values written by put operations."
        )
        self.deletes = self.counter("etcd_mvcc_delete_total", "Delete operations, plus keys deleted with their lease.")
        self.ranges = self.counter(
            "etcd_mvcc_range_total", "Range operations, including transaction comparisons and reads of previous values."
        )
        self.txns = self.counter("etcd_mvcc_txn_total", "Store transactions with more than one operation.")
        self.compiled = self.gauge("kvorum_compiled", "1 if the node runs compiled modules, 0 if it runs interpreted.")
        self.disk_headroom_bytes = self.gauge(
            "kvorum_disk_headroom_bytes",
            "Free bytes on the store's disk, less those kept for recovery. Below 0, this member refuses writes.",
        )
        self.open_reads = self.gauge(
            "etcd_mvcc_db_open_read_transactions", "Long-running reads and snapshots in progress."
        )
        self.leases_granted = self.counter("etcd_debugging_lease_granted_total", "Leases granted.")
        self.leases_revoked = self.counter("etcd_debugging_lease_revoked_total", "Leases revoked or expired.")
        self.leases_renewed = self.counter(
            "etcd_debugging_lease_renewed_total", "Lease renewals that this member handled as the leader."
        )
        self.leases_expired = self.counter(
            "etcd_debugging_server_lease_expired_total", "Leases that expired while this member was the leader."
        )
        self.lease_ttls = self.histogram(
            "etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", exponential_buckets(1, 24)
        )

    def _declare_maintenance(self) -> None:
        self.reclaimable_bytes = self.gauge(
            "kvorum_reclaim_available_bytes",
            "Bytes of history that --auto-reclaim frees when it needs them. Counted only near the quota.",
        )
        self.reclaim_compactions = self.counter(
            "kvorum_reclaim_compactions_total", "Compactions that --auto-reclaim made from this member."
        )
        self.reclaimed_bytes = self.counter(
            "kvorum_reclaim_freed_bytes_total",
            "Bytes that --auto-reclaim has freed. Members that propose a compaction at once each count it.",
        )
        self.reclaim_alarms = self.counter(
            "kvorum_reclaim_alarms_cleared_total", "NOSPACE alarms that this member's --auto-reclaim has cleared."
        )
        self.reclaim_live_data = self.gauge(
            "kvorum_reclaim_blocked_by_live_data", "1 while NOSPACE stays because live data fills the quota, else 0."
        )
        self.reclaim_too_young = self.gauge(
            "kvorum_reclaim_blocked_by_min_age", "1 while NOSPACE stays because of --auto-reclaim-min-age, else 0."
        )
        self.reclaim_foreign_alarm = self.gauge(
            "kvorum_reclaim_blocked_by_foreign_alarm",
            "1 while NOSPACE stays because an operator or an earlier release raised it, else 0.",
        )
        self.compaction_step_ms = self.histogram(
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
            "Duration of one compaction step, in milliseconds. Requests wait during a step.",
            exponential_buckets(1, 13),
        )
        self.compaction_ms = self.histogram(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Total duration of a compaction, in milliseconds.",
            exponential_buckets(100, 14),
        )
        self.compaction_last = self.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "Unix time at which the last compaction ended; 0 if there was none since startup.",
        )
        self.compacted_changes = self.counter(
            "etcd_debugging_mvcc_db_compaction_keys_total", "Key versions removed by compaction."
        )
        self.defragmenting = self.gauge("etcd_disk_defrag_inflight", "1 while a defragmentation is running, else 0.")
        self.defragment_seconds = self.histogram(
            "etcd_disk_backend_defrag_duration_seconds",
            "Duration of a defragmentation, in seconds.",
            exponential_buckets(0.1, 13),
        )
        self.hash_seconds = self.histogram(
            "etcd_mvcc_hash_duration_seconds",
            "Time to compute the hash for a Hash request, in seconds.",
            exponential_buckets(0.01, 15),
        )
        self.hash_kv_seconds = self.histogram(
            "etcd_mvcc_hash_rev_duration_seconds",
            "Time to compute the hash for a HashKV request, in seconds.",
            exponential_buckets(0.01, 15),
        )
        self.flush_seconds = self.histogram(
            "etcd_debugging_snap_save_total_duration_seconds",
            "Time to flush the store to disk, in seconds. A flush is kvorum's equivalent of saving a Raft snapshot.",
            _MILLISECONDS,
        )
        self.export_seconds = self.histogram(
            "etcd_disk_backend_snapshot_duration_seconds",
            "Time to read a snapshot of the store, in seconds.",
            exponential_buckets(0.01, 17),
        )
        self.snapshot_save_seconds = self._transfer_seconds(
            "etcd_snap_db_save_total_duration_seconds",
            "Time to receive and save a snapshot from another member, in seconds.",
            (),
        )
        self.snapshot_sync_seconds = self.histogram(
            "etcd_snap_db_fsync_duration_seconds",
            "Time to sync and verify a received snapshot, in seconds.",
            _MILLISECONDS,
        )
        self.installing_snapshot = self.gauge(
            "etcd_server_snapshot_apply_in_progress_total", "1 while a received snapshot is being installed, else 0."
        )

    def _transfer_seconds(self, name: str, help: str, labels: Labels) -> Histogram:
        return self.histogram(name, help, exponential_buckets(0.1, 10), labels)

    def set_cluster_version(self, version: str) -> None:
        """Publish the cluster version, such as "3.6.0"; "" if it is unknown."""
        major, minor = version.split(".")[:2] if version else ("0", "0")
        self._cells[self._version_at] = 1000.0 * int(major) + int(minor)
        self._has_version.set(float(version != ""))

    def cluster_version(self, path: str) -> str:
        """The cluster version published in the metrics file `path`; "" if it is unknown."""
        short = self._short_version(self.read(path))
        return f"{short}.0" if short else ""

    def _short_version(self, cells: Cells | None) -> str:
        """The major and minor version, such as "3.6"."""
        number = int(cells[self._version_at]) if cells else 0
        return f"{number // 1000}.{number % 1000}" if number else ""

    def labels(self, series: SeriesSpec, cells: Cells | None) -> Labels | None:
        if (_VERSION, "") not in series.labels:
            return super().labels(series, cells)
        short = self._short_version(cells)
        return ((_VERSION, short),) if short else None


class WatchMetrics(MetricSet):
    """The metrics of the watch process."""

    def __init__(self) -> None:
        super().__init__()
        self.last_turn = _last_turn(self, "watch")
        self.serving = _serving(self, "watch")
        self.watchers = self.gauge("etcd_debugging_mvcc_watcher_total", "Number of active watchers.")
        self.streams = self.gauge("etcd_debugging_mvcc_watch_stream_total", "Number of open watch streams.")
        self.slow_watchers = self.gauge(
            "etcd_debugging_mvcc_slow_watcher_total", "Number of watchers that lag behind the current revision."
        )
        self.events = self.counter("etcd_debugging_mvcc_events_total", "Watch events sent.")
        self.pending_events = self.gauge(
            "etcd_debugging_mvcc_pending_events_total", "Watch events that are encoded and waiting to be sent."
        )
        loop = "etcd_debugging_server_watch_send_loop"
        self.delivery_seconds = self.histogram(
            f"{loop}_watch_stream_duration_seconds",
            "Time to send a batch of events to its watchers, in seconds.",
            _MILLISECONDS,
        )
        self.event_seconds = self.histogram(
            f"{loop}_watch_stream_duration_per_event_seconds",
            "Time to send a batch of watch events divided by their number, in seconds.",
            _MILLISECONDS,
        )
        self.control_seconds = self.histogram(
            f"{loop}_control_stream_duration_seconds",
            "Time to handle a watch create, cancel or progress request, in seconds.",
            _MILLISECONDS,
        )
        self.progress_seconds = self.histogram(
            f"{loop}_progress_duration_seconds",
            "Time to send one round of watch progress notifications, in seconds.",
            _MILLISECONDS,
        )
        self.request_queue_seconds, self.event_queue_seconds = (
            self.histogram(
                "kvorum_watch_queue_seconds",
                "Time that the oldest of each turn's requests or events waited for its client's share, in seconds.",
                _MILLISECONDS,
                (("kind", kind),),
            )
            for kind in ("request", "event")
        )
        self.held_bytes = self.gauge("kvorum_watch_held_bytes", "Memory of queued requests, events and responses.")
        self.refused = self.counter(
            "kvorum_watch_too_many_requests_total", "Watch streams closed because their requests found no memory."
        )
        self.dropped_batches = self.counter(
            "kvorum_watch_dropped_batches_total",
            "Batches of events not kept for a slow client. Its watchers read them again later, and lose nothing.",
        )
        self.clients_dropped = self.counter(
            "kvorum_watch_dropped_clients_total", "Native clients disconnected for holding the most unread events."
        )
        self.malformed_frames = self.counter(
            "kvorum_watch_malformed_frames_total", "Malformed client frames received by the watch process."
        )
        self.refused_connections = self.counter(
            "kvorum_watch_refused_connections_total",
            "Connections to the watch and broadcast ports that were rejected or exceeded the connection limit.",
        )
        self.refused_subscriptions = self.counter(
            "kvorum_watch_refused_subscriptions_total", "Broadcast subscriptions rejected because they name no topic."
        )


class GatewayMetrics(MetricSet):
    """The metrics of one gateway process."""

    def __init__(self, name: str = "gateway") -> None:
        super().__init__()
        which = (("process", name),)
        self.last_turn = _last_turn(self, name)
        self.serving = _serving(self, name)
        self.calls = self.counter(
            "kvorum_gateway_calls_total", "Calls of etcd's API that the gateway process received.", which
        )
        self.streams = self.gauge(
            "kvorum_gateway_streams", "Watch, lease and range streams open in the gateway process.", which
        )
        self.refusing = self.gauge(
            "kvorum_gateway_refusing",
            "1 while the gateway process refuses clients because the member cannot serve.",
            which,
        )
        self.reads_abandoned = self.counter(
            "kvorum_gateway_abandoned_reads_total",
            "Reads and transactions that the gateway process cancelled because their client no longer waited.",
            which,
        )
        self.counter(
            "kvorum_gateway_repeated_reads_total",
            "Always 0: no response is dropped and read again.",
            which,
        )
        self.refused = self.counter(
            "kvorum_gateway_too_many_requests_total", "Requests that the gateway process rejected at a limit.", which
        )
        self.clients_dropped = self.counter(
            "kvorum_gateway_dropped_clients_total",
            "Clients that the gateway process disconnected for holding the most memory.",
            which,
        )
        self.queue_seconds = self.histogram(
            "kvorum_gateway_queue_seconds",
            "Time that work on HTTP/1.1, JSON, locks and elections waited for its client's share, in seconds.",
            _MILLISECONDS,
            which,
        )
        self.held_bytes = self.gauge(
            "kvorum_gateway_held_bytes",
            "Memory of the gateway process's queues and responses.",
            which,
        )


def metrics_directory(run_dir: str) -> str:
    """The directory with one metrics file per process, named after the process. The supervisor creates it."""
    return os.path.join(run_dir, "metrics")


def metrics_socket_path(run_dir: str) -> str:
    """The Unix socket at which the supervisor serves /metrics to the gateways."""
    return os.path.join(run_dir, "metrics.sock")


def metric_sets(gateways: Sequence[str] = ("gateway",)) -> dict[str, MetricSet]:
    """The metric set of each process, by process name, for reading the metrics files."""
    others = {"raft": RaftMetrics(), "apply": ApplyMetrics(), "watch": WatchMetrics()}
    return others | {name: GatewayMetrics(name) for name in gateways}
