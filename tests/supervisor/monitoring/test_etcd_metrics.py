"""/metrics has etcd's metrics (etcd_metrics.txt), with etcd's types, labels and buckets."""

from __future__ import annotations

import os
import struct
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from cluster.runtime import call_counts, health_checks
from cluster.runtime.metric_set import exponential_buckets
from cluster.runtime.metrics import metric_sets, metrics_directory
from cluster.serving import pages
from cluster.supervisor.monitoring.metrics_text import NodeMetrics

LINES = Path(__file__).with_name("etcd_metrics.txt").read_text().splitlines()
ROWS = [line.split(maxsplit=4) for line in LINES if not line.startswith("#")]
ADDED = {"etcd_debugging_mvcc_db_total_size_in_bytes"}
"""etcd 3.7 no longer has it, but older dashboards use it."""


def scrape(run_dir: Path) -> str:
    config: Any = SimpleNamespace(
        run_dir=str(run_dir),
        data_dir=str(run_dir),
        wal_dir=str(run_dir),
        gateways=("gateway",),
        member_id=1,
        name="n1",
        snapshot_id=0,
        quota_backend_bytes=1 << 30,
        corrupt_check_seconds=0,
        initial_corrupt_check=True,
        peer_source="",
        listen_metrics=(),
        extensive_metrics=False,
    )
    return NodeMetrics(config, lambda: {"supervisor": os.getpid()}, dict).text().decode()


@pytest.fixture
def run_dir(tmp_path: Path) -> Path:
    os.mkdir(metrics_directory(str(tmp_path)))
    return tmp_path


def use_everything(run_dir: Path) -> None:
    """Set every cell of every board to 1, because many series appear only after their first use."""
    directory = Path(metrics_directory(str(run_dir)))
    for name, metrics in (metric_sets() | {health_checks.FILE: health_checks.HealthMetrics()}).items():
        metrics.open(str(directory / name))
        with open(directory / name, "r+b") as file:
            size = len(file.read())
            file.seek(8)
            file.write(struct.pack("d", 1) * (size // 8 - 1))
    watch = ("method", "bidi_stream", "/etcdserverpb.Watch/Watch")
    counts = {("client", "unary", "3.7"): [1], watch: [1] * (call_counts.LASTED_MS + 1)}
    call_counts.CountsFile(call_counts.path(str(directory), "gateway")).write(counts)


def test_metrics_have_the_shape_of_etcd_s(run_dir: Path) -> None:
    use_everything(run_dir)
    text = scrape(run_dir)
    types = dict(line.split()[2:] for line in text.splitlines() if line.startswith("# TYPE etcd_"))
    assert types.keys() - ADDED == {row[0] for row in ROWS if len(row) == 4}
    samples: dict[str, list[dict[str, str]]] = {}
    for family in text_string_to_metric_families(text.replace(" counter\n", " untyped\n")):  # else it renames them
        for sample in family.samples:
            samples.setdefault(sample.name, []).append(sample.labels)
    for name, type, labels, buckets in (row for row in ROWS if len(row) == 4):
        assert types[name] == type, name
        sample_name = f"{name}_count" if type == "histogram" else name
        for sample_labels in samples[sample_name]:
            assert set(sample_labels) == set(labels.split(",")) - {"-"}, name
        if type == "histogram":
            first, count = buckets.split(",")
            bounds = sorted({float(found["le"]) for found in samples[f"{name}_bucket"]})
            assert bounds == [*exponential_buckets(float(first), int(count)), float("inf")], name


def test_labelled_series_appear_after_their_first_use(run_dir: Path) -> None:
    for name, metrics in metric_sets().items():
        metrics.open(os.path.join(metrics_directory(str(run_dir)), name))
    text = scrape(run_dir)
    assert "etcd_server_request_duration_seconds" not in text
    assert "etcd_server_healthcheck" not in text


def test_health_checks_of_all_processes_are_counted_together(run_dir: Path) -> None:
    for failure in ("", "", "timed out"):
        steps = pages.page("GET", "/livez/serializable_read", health_checks.HealthChecks(str(run_dir), (), 0.1))
        next(steps)
        with pytest.raises(StopIteration):
            steps.send(failure)
    assert [line for line in scrape(run_dir).splitlines() if line.startswith("etcd_server_healthcheck")] == [
        'etcd_server_healthchecks_total{name="serializable_read",status="success",type="livez"} 2.0',
        'etcd_server_healthchecks_total{name="serializable_read",status="error",type="livez"} 1.0',
        'etcd_server_healthcheck{name="serializable_read",type="livez"} 0.0',
    ]
