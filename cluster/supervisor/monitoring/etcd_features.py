"""The metrics of etcd's feature gates, and of the parts of etcd that kvorum does not have."""

from __future__ import annotations

from prometheus_client.core import GaugeMetricFamily

from cluster.config.node import NodeConfig
from cluster.runtime.metric_set import MetricSet, exponential_buckets


def feature_gates(config: NodeConfig) -> GaugeMetricFamily:
    """The metric that says for each feature gate whether this node behaves like etcd with the gate enabled.

    Most values are fixed.
    """
    family = GaugeMetricFamily(
        "etcd_server_feature_enabled", "1 if the feature gate is enabled, otherwise 0.", labels=["name", "stage"]
    )
    for name, stage, enabled in (
        ("AllAlpha", "ALPHA", False),
        ("AllBeta", "BETA", False),
        ("CompactHashCheck", "ALPHA", config.corrupt_check_seconds > 0),
        ("FastLeaseKeepAlive", "BETA", True),
        ("InitialCorruptCheck", "ALPHA", config.initial_corrupt_check),
        ("LeaseCheckpoint", "ALPHA", True),
        ("LeaseCheckpointPersist", "ALPHA", True),
        ("PriorityRequest", "ALPHA", False),
        ("SetMemberLocalAddr", "ALPHA", bool(config.peer_source)),
        ("StopGRPCServiceOnDefrag", "ALPHA", False),
        ("TxnModeWriteWithSharedBuffer", "BETA", True),
    ):
        family.add_metric([name, stage], enabled)
    return family


class IdleMetrics(MetricSet):
    """etcd metrics for events that cannot occur in kvorum. They stay 0 and exist only for existing dashboards."""

    def __init__(self) -> None:
        super().__init__()
        help = "Always 0: a compaction has no in-memory index to process."
        self.histogram(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", help, exponential_buckets(0.5, 14)
        )
        help = "Always 0: there are no .snap files."
        self.histogram("etcd_debugging_snap_save_marshalling_duration_seconds", help, exponential_buckets(0.001, 14))
        self.histogram("etcd_snap_fsync_duration_seconds", help, exponential_buckets(0.001, 14))
        help = "Always 0: there is no v2 store."
        self.counter("etcd_debugging_store_expires_total", help)
        self.counter("etcd_debugging_store_watch_requests_total", help)
        self.gauge("etcd_debugging_store_watchers", help)
        help = "Always 0: a member is not a gRPC proxy."
        self.counter("etcd_grpc_proxy_events_coalescing_total", help)
        for name in ("cache_hits", "cache_keys", "cache_misses", "watchers_coalescing"):
            self.gauge(f"etcd_grpc_proxy_{name}_total", help)
