"""Measures what the processes of a cluster hold, and checks that a repeated operation does not make it grow."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from tests.system.harness.cluster import Cluster, eventually

MEMORY_BYTES_MAX = 4 << 20
"""Allowed growth of one process: the log's cache and the memtable hold what the operations have written."""
DESCRIPTORS_MAX = 2
"""At the first measurement, a process may not have reconnected to its two neighbours yet."""
EXPRESS_DESCRIPTORS, EXPRESS_THREADS = 7, 1
"""Nor may raft have its express connections with the other member, which stay closed for a while after a delay."""


class Usage(NamedTuple):
    """Without the files of the store and the WAL that still exist, RocksDB's pool of threads, and one thread for PONGs.
    That one starts when any client is connected for long enough to send a PING."""

    descriptors: int
    threads: int
    children: int
    memory_bytes: int

    def is_within(self, before: Usage, *, is_raft: bool = False) -> bool:
        allowed = Usage(DESCRIPTORS_MAX, 0, 0, MEMORY_BYTES_MAX)
        if is_raft:
            allowed = allowed._replace(descriptors=DESCRIPTORS_MAX + EXPRESS_DESCRIPTORS, threads=EXPRESS_THREADS)
        return all(now - first <= growth for now, first, growth in zip(self, before, allowed, strict=True))


def usage(pid: int) -> Usage:
    process, descriptors, names, children = Path(f"/proc/{pid}"), 0, list[str](), 0
    for fd in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed since it was listed
            descriptors += not os.readlink(fd).endswith((".sst", ".blob", ".wal"))
    for task in (process / "task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            names.append((task / "comm").read_text().strip())
            children += len((task / "children").read_text().split())
    threads = sum(not name.startswith("rocksdb") for name in names) - ("kvorum-pongs" in names)
    (kilobytes,) = re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())
    return Usage(descriptors, threads, children, int(kilobytes) << 10)


def expect_flat(cluster: Cluster, operation: Callable[[int], object], count: int, killed: Collection[int] = ()) -> None:
    """Call `operation` with the numbers up to `count`. After the first quarter, in which caches fill, no process may
    hold more. No process may end, except the `killed` ones, which are not measured."""
    nodes = range(len(cluster.places))
    pids = {(node, name): pid for node in nodes for name, pid in cluster.pids(node).items() if pid not in killed}
    for number in range(count // 4):
        operation(number)
    before = {process: usage(pid) for process, pid in pids.items()}
    for number in range(count // 4, count):
        operation(number)
    assert pids == {(node, name): cluster.pids(node)[name] for node, name in pids}
    grown: dict[tuple[int, str], tuple[Usage, Usage]] = {}

    def is_flat() -> bool:
        grown.clear()
        for process, pid in pids.items():
            if not (found := usage(pid)).is_within(before[process], is_raft=process[1] == "raft"):
                grown[process] = before[process], found
        return not grown

    try:
        eventually(is_flat, timeout=40)
    except AssertionError:
        raise AssertionError(f"before and after: {grown}") from None
