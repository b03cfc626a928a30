"""The section `disk`: the disk space of one member, with values that compress and with values that do not.

`python -m ops.bench.disk [CONTENT ...]` measures some contents, prints their rows, and records nothing.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench import keyspace, page, pods, runs, section
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import BOTH, ROOT, Cluster, allocated_bytes, running

METHOD = (
    "One new member is filled in transactions of 100. The *Pods* are synthetic Kubernetes objects of 5.7 KB with "
    "`managedFields`; random values do not compress. Disk space is allocated bytes after a restart. The store is "
    "etcd's file `db`, and the data directory also holds the log and kvorum's reserve file."
)
STORES = {"etcd": "member/snap/db", "kvorum": "store"}
SMALL_BYTES = 192


class Content(NamedTuple):
    title: str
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
    "pods": Content("12,000 Pods", 12_000, _pod, goal=0.5),
    "json": Content("50,000 JSON values of 350 bytes", 50_000, _document, goal=0.45),
    "random": Content(f"1,000,000 random values of {SMALL_BYTES} bytes", 1_000_000, _small, goal=1.0),
}


def run(options: Options) -> list[Table]:
    return measure_all(list(CONTENTS.values()), options)


def measure_all(contents: Sequence[Content], options: Options) -> list[Table]:
    rows = []
    for full in contents:
        name = full.title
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


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.disk", description="Measure, and record nothing.")
    parser.add_argument("contents", nargs="*", choices=list(CONTENTS), help="default: all")
    contents = [CONTENTS[name] for name in parser.parse_args().contents or CONTENTS]
    os.environ.update(section.environment())
    section.interrupt_on_signals()
    (ROOT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="disk-", dir=ROOT / "build") as directory:
        for table in measure_all(contents, Options(Path(directory), False)):
            print(page.render(table.name, [runs.summarize(table)]))


if __name__ == "__main__":
    main()
