"""What runs for every request is compiled. A module that is missing from native/compile.py would only be slower."""

from collections import Counter

import pytest

import kvorum
from kvorum import txn
from native import compile
from tests.system.harness import users
from tests.system.harness.cluster import ROOT, Cluster

UPDATES, SAMPLE = 400, 20

COUNTER = """
import os, sys
calls = {{}}
def count(frame, event, _):
    if event == "call":
        code = frame.f_code
        calls[code] = calls.get(code, 0) + 1
        if calls[code] % {sample} == 0:
            with open({log!r}, "a") as log:
                log.write(f"{{os.getpid()}} {{frame.f_globals.get('__name__')}} {{code.co_qualname}}\\n")
sys.setprofile(count)
"""
"""A sitecustomize.py that logs every SAMPLE-th call of each interpreted function."""

SLOW_TICKS = {"heartbeat-interval": "500", "election-timeout": "2500"}
"""What runs at each tick must stay rarer than the updates, also on a busy machine."""

INTERPRETED = {"native.poller", "storage.engine.rocks"}
"""Thin wrappers of cffi and rocksdict."""


def frequent_modules(log):
    """kvorum's modules of which one process has called one function about once for each update, or more often."""
    counts = Counter(tuple(line.split()) for line in log.splitlines())
    modules = {module for (_, module, _), count in counts.items() if count * SAMPLE >= UPDATES - 2 * SAMPLE}
    return {module for module in modules if (ROOT / compile.source(module)).is_file()}


def update(client):
    """As Kubernetes does."""
    _, meta = client.get("a")
    succeeded, _ = client.transaction([txn.mod("a") == meta.mod_revision], [txn.put("a", "new")], [])
    assert succeeded


@pytest.mark.parametrize("protocol", ["grpc", "native"])
def test_modules_that_run_for_every_update_are_compiled(tmp_path, protocol):
    log = tmp_path / "calls"
    (tmp_path / "sitecustomize.py").write_text(COUNTER.format(sample=SAMPLE, log=str(log)))
    with Cluster(tmp_path / "cluster", settings=SLOW_TICKS, environment={"PYTHONPATH": str(tmp_path)}) as cluster:
        users.enable(cluster)
        leader = cluster.leader()
        endpoint = cluster.gateway(leader) if protocol == "grpc" else cluster.endpoint(leader)
        with kvorum.client(endpoint, user="ada", password="secret", discover=False) as client:
            client.put("a", "old")
            events, _ = client.watch_prefix("a", prev_kv=True)
            log.write_text("")
            for _ in range(UPDATES):
                update(client)
                next(events)
            found = frequent_modules(log.read_text())
    listed = {module for group in compile.MODULES.values() for module in group}
    assert "storage.engine.rocks" in found, "the calls were not counted"
    assert found - listed <= INTERPRETED
