"""The section `disk`: the disk space of one member, with values that compress and with values that do not."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench import keyspace, pods
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import BOTH, Cluster, allocated_bytes, running

METHOD = (
    "One new member is filled in transactions of 100. The *Pods* are synthetic Kubernetes objects of 5.7 KB with "
    "`managedFields`; random values do not compress. Disk space is allocated bytes after a restart. The store is "
    "etcd's file `db`, and the data directory also holds the log."
)
STORES = {"etcd": "member/snap/db", "kvorum": "store"}
SMALL_BYTES = 192


class Content(NamedTuple):
    keys: int
    put: Callable[[random.Random, int], pb.PutRequest]
    goal: float


class Space(NamedTuple):
    """In MB."""

    store: float
    directory: float
    defragmented: float


def _pod(rng: random.Random, number: int) -> pb.PutRequest:
    key, value = pods.pod(rng)
    return pb.PutRequest(key=key, value=value)


def _small(rng: random.Random, number: int) -> pb.PutRequest:
    return pb.PutRequest(key=keyspace.key(number), value=rng.randbytes(SMALL_BYTES))


def _document(rng: random.Random, number: int) -> pb.PutRequest:
    """A JSON document like a service's registration."""
    document = {
        "name": f"web-{number:06}",
        "namespace": rng.choice(["default", "billing", "search"]),
        "address": f"10.{rng.randrange(4)}.{rng.randrange(256)}.{rng.randrange(256)}",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}, {"name": "metrics", "port": 9090}],
        "labels": {"app": "web", "tier": "frontend", "version": f"1.{rng.randrange(30)}.{rng.randrange(9)}"},
        "conditions": {"ready": True, "serving": True},
        "uid": rng.randbytes(16).hex(),
        "zone": f"eu-west-1{rng.choice('abc')}",
    }
    return pb.PutRequest(key=keyspace.key(number), value=json.dumps(document).encode())


CONTENTS = {
    "12,000 Pods": Content(12_000, _pod, goal=0.5),
    "50,000 JSON values of 350 bytes": Content(50_000, _document, goal=0.6),
    f"1,000,000 random values of {SMALL_BYTES} bytes": Content(1_000_000, _small, goal=1.0),
}


def run(options: Options) -> list[Table]:
    rows = []
    for name, full in CONTENTS.items():
        content = full._replace(keys=full.keys // 50) if options.quick else full
        etcd, kvorum = (measure(system, content, options.directory) for system in BOTH)
        goal = Goal(content.goal)
        rows += [
            Row(f"{name}: the store", "MB", [etcd.store], [kvorum.store], goal=goal),
            Row(f"{name}: the store, defragmented", "MB", [etcd.defragmented], [kvorum.defragmented], goal=goal),
            Row(f"{name}: the data directory", "MB", [etcd.directory], [kvorum.directory], goal=Goal(1.0)),
        ]
    return [Table("disk space", METHOD, rows)]


def measure(system: str, content: Content, under: Path) -> Space:
    with running(system, 1, under, keyspace.QUOTA_GIB) as cluster:
        [member] = cluster.members
        member.put_all(_puts(content), keyspace.IN_FLIGHT)
        member.restart()  # until then, kvorum's newest rows are only in memory and in the log
        store, directory = _megabytes(cluster, STORES[system]), _megabytes(cluster, ".")
        member.call("Maintenance/Defragment", pb.DefragmentRequest())
        defragmented = _megabytes(cluster, STORES[system])
        if (count := member.get(b"/", range_end=b"0", count_only=True).count) != content.keys:
            raise RuntimeError(f"{system} counts {count:,} of {content.keys:,} keys")
    return Space(store, directory, defragmented)


def _puts(content: Content) -> Iterator[pb.PutRequest]:
    rng = random.Random(0)
    return (content.put(rng, number) for number in range(content.keys))


def _megabytes(cluster: Cluster, part: str) -> float:
    cluster.wait_quiet()
    return allocated_bytes(cluster.members[0].data / part) / 1e6
