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
import mmap, os, sys
with open({current!r}, "rb") as file:
    current = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
latest = {{}}
counts = {{}}
def count(frame, event, _):
    code = frame.f_code
    if event == "call" and latest.get(code) != current[0]:
        latest[code] = current[0]
        counts[code] = counts.get(code, 0) + 1
        if counts[code] % {sample} == 0:
            with open({log!r}, "a") as log:
                log.write(f"{{os.getpid()}} {{frame.f_globals.get('__name__')}} {{code.co_qualname}}\\n")
sys.setprofile(count)
"""
"""A sitecustomize.py that counts the updates during which each interpreted function runs, and logs every SAMPLE-th.

The byte in the file `current` changes with each update. Further calls during one update do not count, because a tick
calls some functions many times."""

SLOW_TICKS = {"heartbeat-interval": "500", "election-timeout": "2500"}
"""What runs at each tick must stay rarer than the updates, also on a busy machine."""

INTERPRETED = {"native.poller", "storage.engine.rocks"}
"""Thin wrappers of cffi and rocksdict."""


def frequent_modules(log):
    """kvorum's modules of which one process has called one function during most updates.

    A process that lags behind the client handles some updates together, so it does not reach all of them.
    """
    counts = Counter(tuple(line.split()) for line in log.splitlines())
    modules = {module for (_, module, _), count in counts.items() if count * SAMPLE >= UPDATES * 3 // 4}
    return {module for module in modules if (ROOT / compile.source(module)).is_file()}


def update(client):
    """As Kubernetes does."""
    _, meta = client.get("a")
    succeeded, _ = client.transaction([txn.mod("a") == meta.mod_revision], [txn.put("a", "new")], [])
    assert succeeded


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Its directory has the files `calls` and `current` of COUNTER."""
    directory = tmp_path_factory.mktemp("turns")
    (directory / "current").write_bytes(bytes(1))
    counter = COUNTER.format(sample=SAMPLE, log=str(directory / "calls"), current=str(directory / "current"))
    (directory / "sitecustomize.py").write_text(counter)
    with Cluster(directory, settings=SLOW_TICKS, environment={"PYTHONPATH": str(directory)}, shared=True) as cluster:
        users.enable(cluster)
        yield cluster


@pytest.mark.soak
@pytest.mark.parametrize("protocol", ["grpc", "native"])
def test_modules_that_run_for_every_update_are_compiled(cluster, protocol):
    log, current = cluster.directory / "calls", cluster.directory / "current"
    leader = cluster.leader()
    endpoint = cluster.gateway(leader) if protocol == "grpc" else cluster.endpoint(leader)
    with kvorum.client(endpoint, user="ada", password="secret", discover=False) as client:
        client.put("a", "old")
        events, _ = client.watch_prefix("a", prev_kv=True)
        log.write_text("")
        for number in range(UPDATES):
            with current.open("r+b") as file:  # a truncation would break the mappings
                file.write(bytes([number % 256]))
            update(client)
            next(events)
        found = frequent_modules(log.read_text())
    listed = {module for group in compile.MODULES.values() for module in group}
    assert "storage.engine.rocks" in found, "the calls were not counted"
    assert found - listed <= INTERPRETED
