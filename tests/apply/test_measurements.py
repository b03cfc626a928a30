"""The metrics in the answer to Status, from the files that a node has."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path
from types import SimpleNamespace

from cluster.apply.measurements import Measurements
from cluster.config import node
from cluster.runtime import loaded_files
from cluster.runtime.loaded_files import Loaded
from cluster.runtime.metrics import ApplyMetrics, GatewayMetrics, RaftMetrics, metric_sets


def test_they_come_from_the_processes_the_disk_and_the_certificates(tmp_path: Path) -> None:
    (tmp_path / "metrics").mkdir()
    sets = metric_sets(("gateway",))
    for name, metrics in sets.items():
        metrics.open(str(tmp_path / "metrics" / name))
    apply, raft, gateway = sets["apply"], sets["raft"], sets["gateway"]
    assert isinstance(apply, ApplyMetrics)
    assert isinstance(raft, RaftMetrics)
    assert isinstance(gateway, GatewayMetrics)
    apply.puts.add(5)
    raft.peer_sent_bytes[7].add(1)
    raft.peer_lag_seconds[0x1A].set(22)
    raft.peer_active[0x1A].set(1)
    raft.wal_fsync_seconds.observe(0.002)
    raft.wal_fsync_seconds.observe(0.004)
    gateway.calls.add(3)
    (tmp_path / "pids.json").write_text(json.dumps({"apply": os.getpid(), "watch": 0, "run_dir": str(tmp_path)}))
    loaded_files.Publisher(str(tmp_path), "gateway").publish([Loaded("server.pem", 1, 2), Loaded("server.key")])
    config = node.resolve({"data-dir": str(tmp_path)}, str(tmp_path))
    os.mkdir(config.wal_dir)
    keyspace = SimpleNamespace(leases=SimpleNamespace(granted={1: None, 2: None}), state=SimpleNamespace(format=7))
    found = {one.name: one.value for one in Measurements(config, keyspace).read()}  # type: ignore[arg-type]
    assert found["etcd_mvcc_put_total"] == 5
    assert found['kvorum_gateway_calls_total{process="gateway"}'] == 3
    assert found["etcd_disk_wal_fsync_duration_seconds_count"] == 2
    assert round(found["etcd_disk_wal_fsync_duration_seconds_sum"], 6) == 0.006
    assert found["kvorum_leases"] == 2
    lags = {name: value for name, value in found.items() if "peer_lag" in name and value}
    assert lags == {'kvorum_raft_peer_lag_seconds{server_id="1a"}': 22}
    assert found['etcd_network_active_peers{Remote="1a"}'] == 1
    assert found['etcd_network_active_peers{Remote="7"}'] == 0
    assert found["process_resident_memory_bytes"] > 1 << 20
    assert found['kvorum_disk_free_bytes{directory="data"}'] > 0
    assert abs(found["kvorum_time_seconds"] - time.time()) < 60
    assert found['kvorum_certificate_ends_seconds{file="server.pem"}'] == 2
    assert not [name for name in found if "server.key" in name or "peer_sent" in name or "bucket" in name]
