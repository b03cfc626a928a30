"""/metrics: all metrics of a node, in Prometheus's text format.

The values come from the processes' metric sets (cluster/runtime/metrics.py), from cluster/runtime/node_facts.py, and
from the supervisor itself.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster import version
from cluster.config.node import NodeConfig
from cluster.datadir import origin
from cluster.runtime import (
    call_counts,
    daily_snapshots,
    health_checks,
    loaded_files,
    member_list,
    native_calls,
    node_facts,
)
from cluster.runtime.metric_set import OWN, MetricSet
from cluster.runtime.metrics import metric_sets, metrics_directory
from cluster.runtime.node_facts import NodeFacts
from cluster.supervisor.monitoring import call_metrics, tls
from cluster.supervisor.monitoring.etcd_features import IdleMetrics, feature_gates


class _Families(list[Metric], Collector):
    def collect(self) -> Iterable[Metric]:
        return self


def served_sets(gateways: Sequence[str]) -> dict[str, MetricSet]:
    """All metric sets that /metrics serves, by the name of their file."""
    return metric_sets(gateways) | {health_checks.FILE: health_checks.HealthMetrics(), "idle": IdleMetrics()}


class NodeMetrics:
    """Collects the metrics on each scrape.

    Args:
      pids, restarts: return the pid and the restart count of each of the node's processes, by name.
    """

    def __init__(
        self,
        config: NodeConfig,
        pids: Callable[[], Mapping[str, int]],
        restarts: Callable[[], Mapping[str, int]],
    ) -> None:
        self._config = config
        self._pids = pids
        self._restarts = restarts
        self._directory = metrics_directory(config.run_dir)
        self._metric_sets = served_sets(config.gateways)
        self._own_id = f"{config.member_id:x}"

    def text(self) -> bytes:
        counts: call_counts.Counts = {}
        for gateway in self._config.gateways:
            call_counts.add(counts, call_counts.read(call_counts.path(self._directory, gateway)))
        pids = self._pids()
        facts = node_facts.collect(pids, self._config.run_dir, self._config.data_dir, self._config.wal_dir)
        families = _Families()
        families += self._from_metric_sets()
        families += self._from_processes(pids, facts)
        families += self._crashes(facts)
        families += self._disks(facts)
        families += self._certificates(facts)
        families += self._own(facts)
        families += call_metrics.families(counts)
        # The library appends _total to counter names. etcd's counters without it are declared untyped and fixed here.
        text = generate_latest(families).replace(b" untyped\n", b" counter\n")
        native = call_metrics.native_by_method(native_calls.read(self._directory))
        by_method = call_metrics.by_method(counts, is_extensive=self._config.extensive_metrics)
        return text + (by_method + native).encode()

    def _from_metric_sets(self) -> Iterator[Metric]:
        """Yield the metrics that the processes write to their files. A series that cannot be read has the value 0."""
        families: dict[str, Metric] = {}
        for process, metrics in self._metric_sets.items():
            cells = metrics.read(os.path.join(self._directory, process))
            for series in metrics.series:
                name, kind, help, _, bounds, at = series
                labels = metrics.labels(series, cells)
                if labels is None:
                    continue
                label_values = {label: self._own_id if value == OWN else value for label, value in labels}
                if name not in families:
                    # The library would append _total to such a name. `text` restores the type "counter".
                    lacks_suffix = kind == "counter" and not name.endswith("_total")
                    base = name.removesuffix("_total") if kind == "counter" else name
                    families[name] = Metric(base, help, "unknown" if lacks_suffix else kind)
                family = families[name]
                if kind != "histogram":
                    family.add_sample(name, label_values, cells[at] if cells else 0.0)
                    continue
                # The cells hold a count for each bucket, and then the sum. Prometheus needs cumulative counts.
                count = 0.0
                for i, bound in enumerate((*bounds, float("inf"))):
                    count += cells[at + i] if cells else 0.0
                    le = repr(bound) if bound < float("inf") else "+Inf"
                    family.add_sample(f"{name}_bucket", {**label_values, "le": le}, count)
                family.add_sample(f"{name}_count", label_values, count)
                family.add_sample(f"{name}_sum", label_values, cells[at + len(bounds) + 1] if cells else 0.0)
        yield from families.values()

    def _from_processes(self, pids: Mapping[str, int], facts: NodeFacts) -> Iterator[Metric]:
        usage = facts.usage
        up = GaugeMetricFamily("kvorum_process_up", "1 if the process is running, otherwise 0.", labels=["process"])
        memory = GaugeMetricFamily(
            "kvorum_process_resident_memory_bytes",
            "Resident memory of the process in bytes, with shared pages divided among their users (PSS).",
            labels=["process"],
        )
        cpu = CounterMetricFamily(
            "kvorum_process_cpu_seconds",
            "CPU time of the process since its last start, in seconds.",
            labels=["process"],
        )
        for name, pid in pids.items():
            up.add_metric([name], float(pid > 0))
            memory.add_metric([name], usage[name]["memory"])
            cpu.add_metric([name], usage[name]["cpu"])
        yield from (up, memory, cpu)
        yield GaugeMetricFamily(
            "process_resident_memory_bytes",
            "Resident memory of all processes of the node, in bytes.",
            facts.resident_bytes,
        )
        yield GaugeMetricFamily(
            "process_virtual_memory_bytes",
            "Virtual memory of all processes of the node, in bytes.",
            facts.virtual_bytes,
        )
        yield GaugeMetricFamily(
            "process_virtual_memory_max_bytes",
            "Limit on the virtual memory of each process of the node, in bytes.",
            usage["supervisor"]["virtual_max"],
        )
        yield CounterMetricFamily(
            "process_cpu_seconds",
            "CPU time of all processes of the node, including exited ones, in seconds.",
            facts.cpu_seconds,
        )
        fullest = max(usage.values(), key=lambda each: each["fds"] / max(each["fds_max"], 1.0))
        for prefix, used, limit in (("process", "open_fds", "max_fds"), ("os", "fd_used", "fd_limit")):
            text = "of the node's process that is closest to its limit"
            yield GaugeMetricFamily(f"{prefix}_{used}", f"Open file descriptors {text}.", fullest["fds"])
            yield GaugeMetricFamily(
                f"{prefix}_{limit}", f"Maximum number of file descriptors {text}.", fullest["fds_max"]
            )
        yield GaugeMetricFamily(
            "process_start_time_seconds",
            "Start time of the node's supervisor, in seconds since the Unix epoch.",
            usage["supervisor"]["start"],
        )
        named = GaugeMetricFamily(
            "kvorum_member_start_time_seconds",
            "Start time of the node, with its name. Of several names at one address, the latest has the highest value.",
            labels=["name"],
        )
        named.add_metric([self._config.name], usage["supervisor"]["start"])
        yield named

    def _crashes(self, facts: NodeFacts) -> Iterator[Metric]:
        restarts = CounterMetricFamily(
            "kvorum_supervisor_restarts",
            "Number of times that the supervisor has restarted the process.",
            labels=["process"],
        )
        looping = GaugeMetricFamily(
            "kvorum_process_crash_looping", "1 if the process is in a crash loop, otherwise 0.", labels=["process"]
        )
        for name, count in self._restarts().items():
            restarts.add_metric([name], count)
            looping.add_metric([name], float(name in facts.crash_looping))
        yield from (restarts, looping)

    def _disks(self, facts: NodeFacts) -> Iterator[Metric]:
        free = GaugeMetricFamily(
            "kvorum_disk_free_bytes", "Free bytes on the file system that holds the directory.", labels=["directory"]
        )
        size = GaugeMetricFamily(
            "kvorum_disk_size_bytes", "Size in bytes of the file system that holds the directory.", labels=["directory"]
        )
        for directory, disk in facts.distinct_disks.items():
            free.add_metric([directory], disk.free_bytes)
            size.add_metric([directory], disk.size_bytes)
        yield from (free, size)

    def _certificates(self, facts: NodeFacts) -> Iterator[Metric]:
        begins = GaugeMetricFamily(
            "kvorum_certificate_begins_seconds",
            "Start of the validity of the file's certificate that expires first, in seconds since the Unix epoch.",
            labels=["file"],
        )
        ends = GaugeMetricFamily(
            "kvorum_certificate_ends_seconds",
            "Earliest expiry among the certificates that are loaded from the file, in seconds since the Unix epoch.",
            labels=["file"],
        )
        failed = GaugeMetricFamily(
            "kvorum_reload_failed",
            "1 if a file with certificates, keys or revocations cannot be loaded as it is now, otherwise 0.",
            labels=["file"],
        )
        for loaded in loaded_files.merged([*facts.loaded_files, *tls.loaded(self._config)]):
            failed.add_metric([loaded.path], float(bool(loaded.error)))
            if loaded.begins is not None and loaded.ends is not None:
                begins.add_metric([loaded.path], loaded.begins)
                ends.add_metric([loaded.path], loaded.ends)
        yield from (begins, ends, failed)

    def _own(self, facts: NodeFacts) -> Iterator[Metric]:
        daily = facts.daily_snapshots
        for name, help in daily_snapshots.HELP.items():
            yield GaugeMetricFamily(name, f"{help} Absent unless kvorum-backup.timer is enabled.", daily.get(name))
        members = GaugeMetricFamily(
            "kvorum_cluster_member",
            "1 for each member in this member's list, also if it is down. The role is voter or learner.",
            labels=["server_id", "name", "role"],
        )
        for listed in member_list.read(self._config.run_dir):
            members.add_metric([listed.id, listed.name, "learner" if listed.is_learner else "voter"], 1)
        yield members
        restored = GaugeMetricFamily(
            "kvorum_initial_backup_info",
            "Always 1. The label is a digest of --initial-backup and its point if the data is from them, else empty.",
            labels=["restored"],
        )
        restored.add_metric([origin.restored_request(self._config)], 1)
        yield restored
        yield feature_gates(self._config)
        quota = self._config.quota_backend_bytes
        yield GaugeMetricFamily(
            "etcd_server_quota_backend_bytes",
            "Storage quota in bytes. Writes are rejected once the store reaches it.",
            quota,
        )
        for name, label, value in (
            ("etcd_server_id", "server_id", self._own_id),
            ("etcd_server_version", "server_version", version.ETCD),
            ("kvorum_version", "version", version.KVORUM),
        ):
            family = GaugeMetricFamily(name, "Always 1; the label holds the value.", labels=[label])
            family.add_metric([value], 1)
            yield family
