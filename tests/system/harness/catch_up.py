"""Leaves a member so far behind that it needs a snapshot, and checks that it has caught up."""

from __future__ import annotations

import io
import os
import re

import kvorum
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.verdict import head, retry
from tests.timing import HANG_SECONDS

SETTINGS = {"snapshot-catchup-entries": "10"}


def fill(cluster: Cluster, word: str, count: int = 50, size: int = 1000, *, compressible: bool = False) -> None:
    """By default the values do not compress, so they keep their size in the store and in a snapshot."""
    with kvorum.client(cluster.endpoints, timeout=20.0) as client:
        for number in range(count):
            label = f"{word}{number}"
            padding = "." * size if compressible else os.urandom(size).hex()
            value = label + padding[len(label) : size]
            retry(lambda number=number, value=value: client.put(f"{word}/{number}", value))


def shorten_logs(cluster: Cluster, *nodes: int) -> None:
    """A snapshot for a client has the store flushed. Then the log releases its entries, unless an active member lacks
    them. So all stores are flushed before any log can be short."""
    committed = {}
    for node in nodes:
        committed[node] = cluster.raft_metric(node, "etcd_server_proposals_committed_total")
        with kvorum.client([cluster.endpoint(node)], discover=False, timeout=30.0) as client:
            client.snapshot(io.BytesIO())
    for node in nodes:
        released = committed[node] - int(SETTINGS["snapshot-catchup-entries"])
        eventually(
            lambda node=node, released=released: cluster.raft_metric(node, "kvorum_raft_log_first_index") > released,
            what="a shorter log",
        )


def expect_same_contents(cluster: Cluster) -> None:
    """A large store's hash can take long. The client repeats the request if apply restarts to install a snapshot."""
    revision = head(cluster)

    def contents(endpoint: str) -> tuple[int, int]:
        with kvorum.client([endpoint], discover=False, timeout=HANG_SECONDS) as client:
            found = retry(lambda: client.hash_kv(revision), HANG_SECONDS)
        return found.hash, found.compact_revision

    eventually(lambda: len(set(map(contents, cluster.endpoints))) == 1, what="the same contents on all nodes")


def received(cluster: Cluster, node: int) -> int:
    """How many snapshots the node has got from others."""
    page = cluster.http(node, "/metrics")[1]
    return sum(int(float(count)) for count in re.findall(r"etcd_network_snapshot_receive_success{.*} (\S+)", page))


def leave_behind(cluster: Cluster, size: int = 1000, count: int = 50) -> int:
    """Stop a follower, and write more than the others' logs keep. Returns the follower."""
    fill(cluster, "before", count, size)
    away = (cluster.leader() + 1) % 3
    cluster.stop(away)
    fill(cluster, "meanwhile", count, size)
    shorten_logs(cluster, *{0, 1, 2} - {away})
    fill(cluster, "later", 5)
    return away
