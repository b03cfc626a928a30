"""Reads the state of a node's processes for /health, /livez and /readyz, and counts the results.

A node is *ready* if apply reports that the member is (cluster/apply/readiness.py), and the watch process and each
gateway report that their ports serve. The probes, the log and systemd's notification all ask `is_unready`. The reports
are gauges, which the supervisor resets when their process ends.

The supervisor and the gateways serve these endpoints, and all write to the same metrics file. Checks are rare, so
concurrent updates are unlikely, and at worst lose one count.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from functools import cached_property

from cluster.runtime import crash_loops
from cluster.runtime.cells import Cells
from cluster.runtime.metric_set import Labels, MetricSet, SeriesSpec
from cluster.runtime.metrics import LAST_TURN, SERVING, ApplyMetrics, GatewayMetrics, WatchMetrics, metrics_directory

FILE = "health"
HANG_SECONDS = 5.0
PROBES = {
    "/livez": ("serializable_read", "processes"),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
"""The names of the checks that each Kubernetes probe runs. All but `processes` are etcd's."""


class HealthMetrics(MetricSet):
    def __init__(self) -> None:
        super().__init__()
        self.responses = {
            True: self.counter("etcd_server_health_success", 'Responses of /health with "health":"true".'),
            False: self.counter("etcd_server_health_failures", 'Responses of /health with "health":"false".'),
        }
        checks = {(probe, name): (("type", probe[1:]), ("name", name)) for probe in PROBES for name in PROBES[probe]}
        self.results = {
            (*check, passed): self.sparse(
                self.counter(
                    "etcd_server_healthchecks_total",
                    "Checks run by /livez and /readyz, by result.",
                    (*labels, ("status", status)),
                )
            )
            for check, labels in checks.items()
            for passed, status in ((True, "success"), (False, "error"))
        }
        self.last = {
            check: self.gauge(
                "etcd_server_healthcheck",
                "1 if this check of /livez or /readyz passed when it last ran, else 0.",
                labels,
            )
            for check, labels in checks.items()
        }

    def labels(self, series: SeriesSpec, cells: Cells | None) -> Labels | None:
        """The labels of a series; None hides it. The last result of a check is hidden until the check has run."""
        # A check has run if its gauge or one of its counters is not 0. They share their first two labels.
        if series.kind == "gauge" and not (
            cells and any(cells[one.at] for one in self.series if one.labels[:2] == series.labels)
        ):
            return None
        return super().labels(series, cells)


class HealthChecks:
    """Reads the state of the node's processes from their metrics, and publishes the results of health checks.

    The results go to the run directory, or nowhere if `run_dir` is "".

    gateways: the names of the node's gateway processes.
    tick_seconds: the heartbeat interval. An idle process runs only that often.
    """

    def __init__(self, run_dir: str, gateways: Sequence[str], tick_seconds: float) -> None:
        self._run_dir = run_dir
        self._hang_seconds = max(HANG_SECONDS, 3 * tick_seconds)
        self._port_owners: dict[str, MetricSet] = {"watch": WatchMetrics()}
        self._port_owners.update({name: GatewayMetrics(name) for name in gateways})

    @cached_property
    def _metrics(self) -> HealthMetrics:
        metrics = HealthMetrics()
        metrics.open(os.path.join(metrics_directory(self._run_dir), FILE) if self._run_dir else None)
        return metrics

    @cached_property
    def _apply(self) -> ApplyMetrics:
        return ApplyMetrics()

    def is_unready(self) -> bool:
        """Whether the apply process reports that the member is not ready, or another process does not serve its ports.

        The report of apply is read first, because the gateways serve or refuse clients according to its state.
        """
        if not self._run_dir:
            return False
        path = os.path.join(metrics_directory(self._run_dir), "apply")
        return not self._apply.value(path, "kvorum_member_ready") or bool(self.port_problem())

    def port_problem(self) -> str:
        """A message that names a process whose ports do not serve; "" if all do."""
        for name, metrics in self._port_owners.items():
            if not metrics.value(os.path.join(metrics_directory(self._run_dir), name), SERVING):
                return f"its {name} process does not serve clients"
        return ""

    def awaits_data(self) -> bool:
        """Whether the member is catching up with its leader or `is_waiting`, and the apply process does not hang."""
        path = os.path.join(metrics_directory(self._run_dir), "apply")
        is_catching_up = bool(self._apply.value(path, "kvorum_member_catching_up"))
        return (is_catching_up or self.is_waiting()) and not self.does_apply_hang()

    def is_waiting(self) -> bool:
        """Whether the apply process reports that this member is not yet admitted to its cluster, or lacks its data.

        Such a member serves no data (cluster/apply/readiness.py).
        """
        path = os.path.join(metrics_directory(self._run_dir), "apply")
        return bool(self._apply.value(path, "kvorum_member_waiting"))

    def does_apply_hang(self) -> bool:
        return 0 < self._apply_turned_at() < time.time() - self._hang_seconds

    def is_apply_down(self) -> bool:
        """Whether the apply process is in a crash loop, and is not running at the moment."""
        return "apply" in crash_loops.read(self._run_dir) and not self._apply_turned_at()

    def _apply_turned_at(self) -> float:
        return self._apply.value(os.path.join(metrics_directory(self._run_dir), "apply"), LAST_TURN)

    def health(self, healthy: bool) -> None:
        self._metrics.responses[healthy].add()

    def check(self, probe: str, name: str, passed: bool) -> None:
        self._metrics.last[probe, name].set(passed)
        self._metrics.results[probe, name, passed].add()
