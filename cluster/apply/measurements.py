"""The metrics that a client can request with Status, for `kvorumctl top`, `check health` and the status page.

    metrics of the node's processes ─┐
    cluster/runtime/node_facts.py   ─┼─▶ read() ──▶ StatusResponse.metrics
    settings, leases, strain, clock ─┘

The supervisor serves all metrics, but only on its HTTP port. With Status, a client of the native port needs no second
address. Histogram buckets and most labelled metrics are left out, so a response has about 100 numbers. They are read on
demand, in less than a millisecond, and add no work to other requests.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from functools import cached_property

from cluster import version
from cluster.apply import store_format
from cluster.apply.setup_facts import SetupFacts
from cluster.apply.strain import LIMITS, Counts, Strain
from cluster.config.node import NodeConfig
from cluster.runtime import last_quorum, log, native_calls, node_facts
from cluster.runtime.metric_set import MetricSet, SeriesSpec
from cluster.runtime.metrics import metric_sets, metrics_directory
from cluster.runtime.node_facts import NodeFacts
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Method
from storage.keyspace import Keyspace

_FAILURES = (
    *(Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED),
    *(Code.INTERNAL, Code.UNAVAILABLE, Code.DATA_LOSS),
)
"""The status codes that count a call as failed by the server, as in the alert KvorumCallsFail."""
_PER_PEER = ("kvorum_raft_peer_lag_seconds", "etcd_network_active_peers", "kvorum_raft_peer_url_answers")
"""The metrics that are reported for each peer. Their only label here is the one with the peer's ID."""


class Measurements:
    def __init__(self, config: NodeConfig, keyspace: Keyspace) -> None:
        self._config = config
        self._keyspace = keyspace
        self._setup = SetupFacts(config)
        self._strain = Strain()

    def tick(self) -> None:
        now = time.monotonic()
        if self._strain.is_due(now):
            self._strain.sample(now, dict(self._limited()))

    def _limited(self) -> Iterator[tuple[str, Counts]]:
        """The name and the current counts of each metric that is watched for lasting overload (strain.LIMITS)."""
        wanted = {limit.metric for limit in LIMITS.values()}
        for path, metrics, series in self._metric_sets:
            if (limited := [spec for spec in series if spec.name in wanted]) and (cells := metrics.read(path)):
                for spec in limited:
                    yield spec.name, Counts(spec.bounds, list(cells[spec.at : spec.at + len(spec.bounds) + 1]))

    def read(self) -> list[pb.Metric]:
        return [pb.Metric(name=name, value=value) for name, value in self._all()]

    def _all(self) -> Iterator[tuple[str, float]]:
        yield "kvorum_time_seconds", time.time()
        yield f'kvorum_version{{version="{version.KVORUM}"}}', 1.0
        yield "kvorum_leases", float(len(self._keyspace.leases.granted))
        yield from store_format.facts(self._keyspace.state.format, self._config.compatible_with)
        yield from self._from_metric_sets()
        yield from self._from_native_calls()
        facts = node_facts.collect(self._pids(), self._config.run_dir, self._config.data_dir, self._config.wal_dir)
        yield from _process_totals(facts)
        for directory, disk in facts.disks.items():
            yield f'kvorum_disk_free_bytes{{directory="{directory}"}}', float(disk.free_bytes)
        for process in facts.crash_looping:
            yield f'kvorum_process_crash_looping{{process="{process}"}}', 1.0
        for member in last_quorum.second_cluster(self._config.run_dir):
            yield f"kvorum_second_cluster{{member={json.dumps(member)}}}", 1.0
        yield from self._setup.read(facts.loaded_files)
        yield from facts.daily_snapshots.items()
        yield from ((f'kvorum_strain{{cause="{cause}"}}', value) for cause, value in self._strain.findings())

    @cached_property
    def _metric_sets(self) -> list[tuple[str, MetricSet, list[SeriesSpec]]]:
        """For each process of the node: the path of its metrics file, the file's layout, and the series to report."""
        sets = []
        for process, metrics in metric_sets(self._config.gateways).items():
            path = os.path.join(metrics_directory(self._config.run_dir), process)
            own_labels = ((), (("process", process),))
            wanted = [spec for spec in metrics.series if spec.labels in own_labels or spec.name in _PER_PEER]
            sets.append((path, metrics, wanted))
        return sets

    def _from_metric_sets(self) -> Iterator[tuple[str, float]]:
        for path, metrics, series in self._metric_sets:
            cells = metrics.read(path)
            if not cells:
                continue
            for spec in series:
                name, kind, _, _, bounds, at = spec
                labels = metrics.labels(spec, cells)
                if labels is None:  # a series for one peer, which no current member uses
                    continue
                if kind == "histogram":
                    yield f"{name}_count", sum(cells[at : at + len(bounds) + 1])
                    yield f"{name}_sum", cells[at + len(bounds) + 1]
                else:
                    yield f'{name}{{{labels[0][0]}="{labels[0][1]}"}}' if labels else name, cells[at]

    def _from_native_calls(self) -> Iterator[tuple[str, float]]:
        """The metrics of native calls, summed over all methods.

        The duration omits streams, which last as long as their clients want. It also omits AuthStatus, which each idle
        client sends every 2 s, and which would hide the latency of the applications' calls.
        """
        rows = native_calls.read(metrics_directory(self._config.run_dir))
        untimed = (Method.WATCH, Method.RANGE_STREAM, Method.AUTH_STATUS)
        timed = [row for method, row in enumerate(rows) if method not in untimed]
        yield "kvorum_native_calls_started_total", sum(row[native_calls.STARTED] for row in rows)
        yield "kvorum_native_calls_failed_total", sum(row[native_calls.ENDED][n] for row in rows for n in _FAILURES)
        yield "kvorum_native_call_duration_seconds_count", sum(sum(row[native_calls.LASTED]) for row in timed)
        yield "kvorum_native_call_duration_seconds_sum", sum(row[native_calls.SECONDS] for row in timed)

    def _pids(self) -> dict[str, int]:
        """The IDs of the node's running processes, by name; empty if they are unknown."""
        try:
            with open(os.path.join(self._config.data_dir, "pids.json"), encoding="utf-8") as file:
                return {name: pid for name, pid in json.load(file).items() if isinstance(pid, int) and pid}
        except (OSError, ValueError) as error:
            log.debug(f"cannot read the node's process IDs: {error}")
            return {}


def _process_totals(facts: NodeFacts) -> Iterator[tuple[str, float]]:
    if not facts.usage:
        return
    yield "process_resident_memory_bytes", facts.resident_bytes
    starts = [process["start"] for process in facts.usage.values() if process["start"]]
    if starts:
        yield "process_start_time_seconds", min(starts)
    yield "process_cpu_seconds_total", facts.cpu_seconds
