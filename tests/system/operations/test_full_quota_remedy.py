"""The manual's remedy for a full quota ends the outage before any step that works through the whole store."""

from __future__ import annotations

import os
import subprocess

import pytest

import kvorum
from kvorum import errors
from tests.conftest import environment
from tests.support.manual import blocks, section
from tests.system.harness.cluster import Cluster, eventually
from tests.system.operations.runbook import PROGRAMS
from tests.timing import HANG_SECONDS

QUOTA = 2 << 20


def fill(client):
    while True:
        client.put("key", os.urandom(50_000))


def run(script, cluster):
    subprocess.run(
        ["sh", "-ec", script.replace("10.0.0.1:2381", cluster.endpoint(0))],
        env=environment(PATH=PROGRAMS),
        check=True,
        timeout=HANG_SECONDS,
    )


@pytest.mark.soak
def test_writes_resume_without_a_defragmentation(tmp_path):
    first, _ = blocks(section("Recover from a NOSPACE alarm"), "sh")
    assert "--physical" not in first, "it waits as long as a defragmentation"
    with (
        Cluster(tmp_path, settings={"quota-backend-bytes": str(QUOTA)}) as cluster,
        kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client,
    ):
        with pytest.raises(errors.NoSpace):
            fill(client)
        run(first, cluster)
        for node in range(3):
            eventually(lambda node=node: cluster.metric(node, "etcd_mvcc_db_total_size_in_use_in_bytes") < QUOTA / 2)
            assert cluster.metric(node, "etcd_disk_backend_defrag_duration_seconds_count") == 0
        client.put("key", os.urandom(50_000))
        assert not list(client.list_alarms())
