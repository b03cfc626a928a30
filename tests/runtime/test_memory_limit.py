"""Finding the memory limit, in copies of /proc and /sys as hosts and container runtimes arrange them."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.runtime import memory_limit
from cluster.runtime.memory_limit import Limit
from storage.sizes.memory import MIB, MINIMUM_BYTES, SIZES, derive

V2 = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
V1 = "40 36 0:36 {} /sys/fs/cgroup/memory rw,relatime master:9 - cgroup cgroup rw,memory\n"
OTHERS = (
    "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n"
    "46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
)
UNLIMITED = 9223372036854771712
MACHINE, LIMIT = 400 * MIB, 300 * MIB
SERVICE = "0::/a.slice/k.service\n"

LIMITED = {
    "container": ("0::/\n", V2, {"memory.max": LIMIT, "memory.high": "max"}),
    "container in the host's namespace": ("0::/pods/p/c\n", V2, {"pods/p/c/memory.max": LIMIT}),
    "only its own cgroup is mounted": ("0::/pods/c\n", V2.replace(" / ", " /pods/c "), {"memory.max": LIMIT}),
    "service": (SERVICE, V2, {"a.slice/k.service/memory.max": LIMIT + 1, "a.slice/k.service/memory.high": LIMIT}),
    "slice": (SERVICE, V2, {"a.slice/k.service/memory.max": "max", "a.slice/memory.max": LIMIT}),
    "v1 host": (
        "5:cpu:/b\n4:memory:/a/k:1\n0::/c\n",
        OTHERS + V1.format("/"),
        {"memory/a/k:1/memory.limit_in_bytes": UNLIMITED, "memory/a/memory.limit_in_bytes": LIMIT},
    ),
    "v1 container": ("4:memory:/docker/1f\n", V1.format("/docker/1f"), {"memory/memory.limit_in_bytes": LIMIT}),
    "v1 with an escaped name": (
        "4:memory:/a\\x2db.scope\n",
        V1.format("/a\\134x2db.scope"),
        {"memory/memory.limit_in_bytes": LIMIT},
    ),
    "v1 with an invisible ancestor": (
        "4:memory:/\n",
        V1.format("/"),
        {"memory/memory.limit_in_bytes": UNLIMITED, "memory/memory.stat": f"rss 1\nhierarchical_memory_limit {LIMIT}"},
    ),
}
NOT_LIMITED = {
    "no cgroups": ("", "", {}),
    "not mounted": (SERVICE, "", {}),
    "no limit": (SERVICE, V2, {"a.slice/memory.max": "max", "b.slice/memory.max": LIMIT}),
    "above the machine's memory": ("0::/\n", V2, {"memory.max": 2 * MACHINE}),
    "outside of the namespace": ("0::/../b\n", V2, {"memory.max": LIMIT}),
    "another cgroup is mounted": ("4:memory:/a\n", V1.format("/b"), {"memory/memory.limit_in_bytes": LIMIT}),
}


@pytest.mark.parametrize("case", LIMITED | NOT_LIMITED)
def test_the_lowest_limit_is_found(tmp_path: Path, case: str) -> None:
    cgroup, mounts, limits = (LIMITED | NOT_LIMITED)[case]
    files = {"proc/self/cgroup": cgroup, "proc/self/mountinfo": mounts, "proc/meminfo": f"MemTotal: {MACHINE >> 10} kB"}
    for name, text in (files | {f"sys/fs/cgroup/{name}": f"{value}\n" for name, value in limits.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    found = memory_limit.read(tmp_path)
    assert (found.bytes, "cgroup" in found.source) == ((LIMIT, True) if case in LIMITED else (MACHINE, False))


def test_without_proc_the_machines_memory_counts(tmp_path: Path) -> None:
    assert memory_limit.read(tmp_path).bytes >= memory_limit.read().bytes > 0


def test_a_setting_wins_even_if_it_is_the_default_of_a_large_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, size in vars(SIZES).items():
        monkeypatch.setattr(SIZES, name, size)  # restores it afterwards
    monkeypatch.setattr(memory_limit, "read", lambda: Limit(LIMIT, "a test's"))
    monkeypatch.setattr(memory_limit, "is_in_memory", lambda directory: False)
    limit = memory_limit.fit(resolve({"cache-bytes": str(16 * MIB)}))
    assert (SIZES.block_cache, SIZES.value_cache) == (16 * MIB, derive(LIMIT).value_cache)
    assert memory_limit.describe(limit).startswith("memory 300 MiB (a test's): caches ")


def test_a_limit_below_the_minimum_is_reported() -> None:
    assert not memory_limit.shortage(Limit(MINIMUM_BYTES, "x"))
    assert "128 MiB of memory (x) is below the minimum" in memory_limit.shortage(Limit(128 * MIB, "x"))
