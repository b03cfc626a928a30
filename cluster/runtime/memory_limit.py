"""Finds how much memory this node may use, and fits the sizes of a process to it (storage/sizes/memory.py).

The limit is the lowest of the machine's memory and the limits of the process's cgroup and its ancestors. memory.high
counts too: beyond it the kernel stalls the processes, and a stalled member loses its leadership. Swap does not count.

/proc/self/cgroup names the cgroup, relative to the root of the cgroup namespace. /proc/self/mountinfo tells which part
of that tree is mounted where:

    a host, or systemd               /system.slice/kvorum.service    / at /sys/fs/cgroup
    a container with a namespace     /                               / at /sys/fs/cgroup
    a container without one          /docker/1f3a                    /docker/1f3a at /sys/fs/cgroup/memory

Ancestors above the mount are invisible. Only cgroup v1 reports their lowest limit, in memory.stat.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple, Protocol

from kvorum._shared.filesystem import is_in_memory
from storage.sizes import memory
from storage.sizes.memory import MIB, MINIMUM_BYTES

_LIMIT_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")


class Limit(NamedTuple):
    bytes: int
    source: str


class Settings(Protocol):
    """The part of NodeConfig that affects the sizes of a process's caches and buffers."""

    @property
    def cache_bytes(self) -> int | None: ...
    @property
    def value_cache_bytes(self) -> int | None: ...
    @property
    def max_request_bytes(self) -> int: ...
    @property
    def gateway_processes(self) -> int: ...
    @property
    def data_dir(self) -> str: ...
    @property
    def wal_dir(self) -> str: ...


def fit(settings: Settings | None = None) -> Limit:
    """Size this process's caches and buffers (storage.sizes.memory.SIZES) for the memory limit, and return that limit.

    The limit is halved if the data or the WAL is on a tmpfs. Call it at the start of a process that opens a store or
    serves clients.
    """
    limit = read()
    if settings is None:
        sizes = memory.derive(limit.bytes)
    else:
        if is_in_memory(settings.data_dir) or is_in_memory(settings.wal_dir):
            limit = Limit(limit.bytes // 2, f"half of {limit.source}, because a tmpfs takes memory too")
        sizes = memory.derive(
            limit.bytes,
            block_cache=settings.cache_bytes,
            value_cache=settings.value_cache_bytes,
            request_bytes=settings.max_request_bytes,
            gateways=settings.gateway_processes,
        )
    memory.adopt(sizes)
    return limit


def describe(limit: Limit) -> str:
    """A text for the log with the memory limit and the sizes that `fit` has derived from it."""
    return f"memory {limit.bytes // MIB} MiB ({limit.source}): {memory.SIZES.describe()}"


def shortage(limit: Limit) -> str:
    """A warning if the node cannot work reliably within the limit, or else ""."""
    if limit.bytes >= MINIMUM_BYTES:
        return ""
    return (
        f"{limit.bytes // MIB} MiB of memory ({limit.source}) is below the minimum of {MINIMUM_BYTES // MIB} MiB: "
        "the kernel may kill this node's processes under load or during a backup; raise the limit"
    )


def read(root: Path = Path("/")) -> Limit:
    """The lowest memory limit of the machine and of this process's cgroups.

    A file that is missing or unreadable sets no limit. `root` is the directory that contains proc and sys.
    """
    limits = [Limit(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), "the machine's")]
    if total := re.search(r"^MemTotal: *(\d+) kB", _text(root / "proc/meminfo"), re.MULTILINE):
        limits.append(Limit(int(total[1]) << 10, "the machine's"))  # LXC shows a container's limit only here
    for directory in _cgroups(root):
        for name in _LIMIT_FILES:
            if (text := _text(directory / name).strip()).isdecimal():  # or "max"
                limits.append(Limit(int(text), f"the cgroup's {name}"))
        if inherited := re.search(r"^hierarchical_memory_limit (\d+)", _text(directory / "memory.stat"), re.MULTILINE):
            limits.append(Limit(int(inherited[1]), "the cgroup's memory.limit_in_bytes"))
    return min((limit for limit in limits if limit.bytes), key=lambda limit: limit.bytes)


def _cgroups(root: Path) -> Iterator[Path]:
    """The directories of this process's memory cgroup and of its visible ancestors."""
    own: dict[str, PurePosixPath] = {}  # by the type of the file system
    # A line is ID:CONTROLLERS:PATH. That of cgroup v2 has no controllers.
    for controllers, path in re.findall(r"^\d+:([^:]*):(.*)$", _text(root / "proc/self/cgroup"), re.MULTILINE):
        if not controllers or "memory" in controllers.split(","):
            own["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    # Of each mount: the part of the tree that is mounted, the mount point, the type of file system, and its options.
    mounts = re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (\S+) \S* (\S+)$", _text(root / "proc/self/mountinfo"), re.M)
    for mounted, mount_point, kind, options in mounts:
        if kind not in own or (kind == "cgroup" and "memory" not in options.split(",")):
            continue
        if own[kind].is_relative_to(_unescaped(mounted)):
            below = own[kind].relative_to(_unescaped(mounted))
            if ".." not in below.parts:  # otherwise the process is outside of its namespace
                yield from (root / _unescaped(mount_point).lstrip("/") / each for each in (below, *below.parents))


def _unescaped(path: str) -> str:
    """Decode a path from mountinfo, which writes spaces and backslashes as octal escapes."""
    return re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), path)


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
