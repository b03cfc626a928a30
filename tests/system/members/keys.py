"""Writes and reads one key at a chosen member."""

from __future__ import annotations

from kvorum import etcd_pb2 as pb
from kvorum import wire
from tests.system.harness.cluster import Cluster


def put(cluster: Cluster, node: int, key: str, value: str) -> None:
    cluster.request(node, wire.Method.PUT, pb.PutRequest(key=key.encode(), value=value.encode()))


def get(cluster: Cluster, node: int, key: str) -> str | None:
    found = cluster.request(node, wire.Method.RANGE, pb.RangeRequest(key=key.encode()))
    return found.kvs[0].value.decode() if found.kvs else None
