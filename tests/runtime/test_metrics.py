"""Boards: metrics that outlive their process."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from cluster.runtime.metric_set import MetricSet
from cluster.runtime.metrics import ApplyMetrics, RaftMetrics, WatchMetrics, metric_sets
from storage.log.configuration import MEMBERS_MAX


def values(metrics: MetricSet, path: Path) -> dict[str, float]:
    cells = metrics.read(str(path))
    assert cells is not None
    return {series.name: cells[series.at] for series in metrics.series if series.kind != "histogram"}


def test_a_reader_sees_what_a_writer_has_set(tmp_path: Path) -> None:
    metrics = RaftMetrics()
    metrics.open(str(tmp_path / "raft"))
    metrics.is_leader.set(1)
    metrics.leader_changes.add()
    metrics.leader_changes.add(2)
    metrics.peer_sent_bytes[7].add(100)
    seen = values(RaftMetrics(), tmp_path / "raft")
    assert (seen["etcd_server_is_leader"], seen["etcd_server_leader_changes_seen_total"]) == (1, 3)


BIG = 0xFEDC_BA98_7654_3210


def by_peer(path: Path) -> dict[str, float]:
    """What a reader finds in etcd_network_peer_sent_bytes_total."""
    metrics = RaftMetrics()
    cells = metrics.read(str(path))
    assert cells is not None
    found = {}
    for series in metrics.series:
        labels = metrics.labels(series, cells)
        if series.name == "etcd_network_peer_sent_bytes_total" and labels is not None:
            found[dict(labels)["To"]] = cells[series.at]
    return found


def test_each_member_of_the_largest_cluster_has_its_own_series(tmp_path: Path) -> None:
    metrics, members = RaftMetrics(), range(1, MEMBERS_MAX + 1)
    metrics.open(str(tmp_path / "raft"))
    for member in members:
        metrics.peer_sent_bytes[member].add(member)
    assert by_peer(tmp_path / "raft") == {f"{member:x}": member for member in members}


def test_members_come_and_go_while_a_board_is_written(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    metrics = RaftMetrics()
    metrics.open(str(path))
    metrics.peer_sent_bytes[BIG].add(100)
    metrics.peer_sent_bytes[5].add(1)
    assert by_peer(path) == {f"{BIG:x}": 100, "5": 1}
    successor = RaftMetrics()  # of a process that was restarted
    successor.open(str(path))
    successor.peer_sent_bytes[BIG].add(1)
    assert by_peer(path) == {f"{BIG:x}": 101, "5": 1}
    successor.keep([5])
    assert by_peer(path) == {"5": 1}
    successor.peer_sent_bytes[6].add(2)
    assert by_peer(path) == {"5": 1, "6": 2}, "the slot of the member that left begins at 0"


def test_an_observation_falls_into_the_bucket_whose_bound_is_not_below_it(tmp_path: Path) -> None:
    """Prometheus: le means less or equal."""
    metrics = RaftMetrics()
    metrics.open(str(tmp_path / "raft"))
    for seconds in (0.0005, 0.001, 0.0011, 0.5, 100.0):
        metrics.wal_fsync_seconds.observe(seconds)
    series = next(s for s in metrics.series if s.name == "etcd_disk_wal_fsync_duration_seconds")
    cells = metrics.read(str(tmp_path / "raft"))
    assert cells is not None
    counts = [cells[series.at + i] for i in range(len(series.bounds) + 1)]
    assert series.bounds[:3] == (0.001, 0.002, 0.004)
    assert counts == [2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1]
    assert cells[series.at + len(series.bounds) + 1] == pytest.approx(100.5026)


def test_the_next_process_continues_counters_and_gauges_are_reset(tmp_path: Path) -> None:
    first = RaftMetrics()
    first.open(str(tmp_path / "raft"))
    first.leader_changes.add(4)
    first.has_leader.set(1)
    del first
    RaftMetrics().reset_gauges(str(tmp_path / "raft"))
    second = RaftMetrics()
    second.open(str(tmp_path / "raft"))
    second.leader_changes.add()
    seen = values(second, tmp_path / "raft")
    assert (seen["etcd_server_leader_changes_seen_total"], seen["etcd_server_has_leader"]) == (5, 0)


def test_a_board_of_another_layout_is_skipped_by_readers_and_made_anew_by_its_writer(tmp_path: Path) -> None:
    RaftMetrics().open(str(tmp_path / "raft"))
    assert ApplyMetrics().read(str(tmp_path / "raft")) is None
    ApplyMetrics().reset_gauges(str(tmp_path / "raft"))  # changes nothing in a board of another layout
    other = WatchMetrics()
    other.open(str(tmp_path / "raft"))
    assert set(values(other, tmp_path / "raft").values()) == {0.0}


def test_without_a_file_or_without_space_metrics_are_kept_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A store into a mapped page without a disk block would kill the process (SIGBUS)."""

    def full(fd: int, offset: int, size: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "posix_fallocate", full)
    for path in (None, str(tmp_path / "raft")):
        metrics = RaftMetrics()
        metrics.open(path)
        metrics.term.set(3)
        metrics.wal_fsync_seconds.observe(1)
        assert metrics.path is None
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()
    assert RaftMetrics().read(str(tmp_path / "raft")) is None


def test_the_boards_of_a_node_name_each_series_once() -> None:
    series = [(s.name, s.labels) for metrics in metric_sets().values() for s in metrics.series]
    assert len(series) == len(set(series))


def test_the_cluster_s_version_is_a_label(tmp_path: Path) -> None:
    path = str(tmp_path / "apply")
    writer, reader = ApplyMetrics(), ApplyMetrics()
    writer.open(path)
    (series,) = [series for series in reader.series if series.name == "etcd_cluster_version"]
    writer.set_cluster_version("")
    assert (reader.labels(series, reader.read(path)), reader.cluster_version(path)) == (None, "")
    writer.set_cluster_version("3.10.0")
    assert reader.cluster_version(path) == "3.10.0"
    cells = reader.read(path)
    assert cells is not None
    assert (reader.labels(series, cells), cells[series.at]) == ((("cluster_version", "3.10"),), 1.0)
