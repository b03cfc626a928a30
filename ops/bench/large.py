"""One member with 20 GB of live data: memory, restarts, latency during a compaction, a second member, and a backup.

    fill, with a restart at each size ─▶ overwrite and compact under load ─▶ a member joins ─▶ backup ─▶ restore

The disk holds at most two copies at a time. Figures are printed as they are found, and the steps after the fill are all
tried even if one fails, because a run is long.
"""

from __future__ import annotations

import hashlib
import os
import random
import shutil
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench import loads, systems, workloads
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.programs import program
from ops.bench.systems import KVORUM, STEP_SECONDS_MAX, Cluster, Member, allocated_bytes, peak_memory

GB = 10**9
VALUE_BYTES, IN_FLIGHT, QUOTA_GIB = 4096, 8, 30
RATE, SAMPLES = 1000, 2000
OVERWRITTEN = 0.1
"""The share of the keys that get a second revision before the compaction."""
FREE_BYTES_MIN = 5 * GB
MEMORY_GOAL = Goal(500, absolute=True)


class Plan(NamedTuple):
    sizes: tuple[int, ...]
    """The bytes of values at which a restart is measured. Each is a multiple of `step`."""
    step: int
    window_seconds: float
    settings: Mapping[str, object]


FULL = Plan((GB, 5 * GB, 20 * GB), GB, 15, {})
QUICK = Plan((GB // 20, GB // 5), GB // 20, 2, {"snapshot-catchup-entries": 10})  # to join by a snapshot


class Size(NamedTuple):
    """The figures at one size of the data."""

    memory_mb: float
    disk_gb: float
    restart_seconds: float


def run(options: Options) -> list[Table]:
    program("etcdload")
    with systems.created("kvorum", 3, options.directory, QUOTA_GIB) as cluster:
        trial = Trial(QUICK if options.quick else FULL, cluster)
        failed = trial.attempt(trial.fill) or [
            name for step in (trial.compact, trial.join, trial.back_up) for name in trial.attempt(step)
        ]
    if failed:
        raise RuntimeError(f"failed steps, with their causes above: {', '.join(failed)}")
    return trial.tables()


def fingerprint(member: Member, keys: int) -> tuple[int, bytes]:
    """The number of keys, and a checksum of a sample with its revisions."""
    checksum = hashlib.sha256()
    for key in map(_key, [0, keys - 1, *random.Random(0).sample(range(keys), SAMPLES)]):
        found = member.get(key, serializable=True).kvs
        if len(found) != 1 or len(found[0].value) != VALUE_BYTES or not found[0].value.startswith(key):
            raise RuntimeError(f"{member.name} has lost the value of {key!r}")
        checksum.update(found[0].SerializeToString())
    count = member.get(b"\0", STEP_SECONDS_MAX, range_end=b"\0", count_only=True, serializable=True).count
    return count, checksum.digest()


def remove(member: Member) -> None:
    systems.stop(member)
    if member.data.exists():
        shutil.rmtree(member.data)


class Trial:
    def __init__(self, plan: Plan, cluster: Cluster) -> None:
        self._first, self._second, self._restored = cluster.members
        self._plan, self._cluster, self._data = plan, cluster, self._first.data.parent
        self._first.settings |= plan.settings
        self._second.settings["initial-cluster-state"] = "existing"
        self._began = time.monotonic()
        self._keys = self._live = 0
        self._sizes: dict[int, Size] = {}
        self._rows: list[Row] = []

    def attempt(self, step: Callable[[], None]) -> list[str]:
        """Run a step. If it fails, print the cause and return its name."""
        try:
            step()
        except RuntimeError, OSError, grpc.RpcError, subprocess.TimeoutExpired:
            traceback.print_exc(file=sys.stdout)
            self._cluster.print_logs()
            return [step.__name__]
        return []

    def fill(self) -> None:
        plan, node = self._plan, self._first
        node.start([node])
        node.wait_for_revision(1)
        seconds = 0.0
        for size in plan.sizes:
            began = time.monotonic()
            with peak_memory(node.process) as memory:
                while self._live < size and self._has_room():
                    keys = (self._live + plan.step) // VALUE_BYTES
                    self._put(random.sample(range(self._keys, keys), keys - self._keys))
                    self._keys, self._live = keys, self._live + plan.step
                    self._say(f"{self._live / GB:g} GB written, peak memory {max(memory):.0f} MB")
            seconds += time.monotonic() - began
            if not self._live:
                raise RuntimeError(f"{self._data} has too little free space")
            if self._live not in self._sizes:
                self._sizes[self._live] = Size(max(memory), allocated_bytes(node.data) / GB, node.restart())
                self._say(f"at {self._live / GB:g} GB: {self._sizes[self._live]}")
        self._note("filling", "MB/s", self._live / 1e6 / seconds, more_is_better=True)

    def compact(self) -> None:
        node, windows = self._first, list[list[float]]()
        with peak_memory(node.process) as memory, ThreadPoolExecutor(3) as pool:
            self._put(random.sample(range(self._keys), int(OVERWRITTEN * self._keys)))
            self._say("history written")
            compaction = pool.submit(self._compact_all)
            while not compaction.done() or len(windows) < 2:  # RocksDB's compactions follow that of the history
                windows.append(list(pool.map(self._load, ("get", "put"))))
                self._say("p99 of gets and puts: " + ", ".join(f"{each:.1f} ms" for each in windows[-1]))
        self._note("compaction: time", "s", compaction.result())
        for title, results in zip(("gets", "puts"), zip(*windows, strict=True), strict=True):
            self._note(f"compaction: p99 of {title}", "ms", max(results), Goal(50, absolute=True))
        self._note("compaction: peak memory", "MB", max(memory), MEMORY_GOAL)

    def join(self) -> None:
        first, second = self._first, self._second
        expected, revision = fingerprint(first, self._keys), first.revision()
        request = pb.MemberAddRequest(peerURLs=[second.peer_url], isLearner=True)
        added = pb.MemberAddResponse.FromString(first.call("Cluster/MemberAdd", request)).member
        try:
            began = time.monotonic()
            second.start([first, second])
            with peak_memory(first.process) as sending, peak_memory(second.process) as receiving:
                second.wait_for_revision(revision, serializable=True)
            self._note("a second member joins: time", "s", time.monotonic() - began)
            self._note("a second member joins: peak memory of the first", "MB", max(sending), MEMORY_GOAL)
            self._note("a second member joins: its own peak memory", "MB", max(receiving), MEMORY_GOAL)
            if "got the snapshot" in second.log.read_text(errors="replace"):
                self._say("it has received a snapshot")
            self._verify(second, expected)
        finally:
            remove(second)
            first.call("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=added.ID))

    def back_up(self) -> None:
        first, restored, file = self._first, self._restored, self._data / "backup.db"
        expected, revision = fingerprint(first, self._keys), first.revision()
        control = [sys.executable, "-m", "kvorum.ctl.main", "--endpoints", first.native]
        with peak_memory(first.process) as memory:
            seconds, _ = self._command([*control, "--command-timeout", "60s", "snapshot", "save", str(file)])
        self._note("backup: time", "s", seconds)
        self._note("backup: size", "GB", file.stat().st_size / GB)
        self._note("backup: peak memory of the member", "MB", max(memory), MEMORY_GOAL)
        remove(first)
        identity = restored.identity([restored])
        seconds, peak = self._command([*KVORUM, "snapshot", "restore", str(file), *identity])
        self._note("restore: time", "s", seconds)
        self._note("restore: peak memory", "MB", peak)
        file.unlink()
        began = time.monotonic()
        restored.start([restored])
        restored.wait_for_revision(revision)
        self._note("restore: first start, until a get is served", "s", time.monotonic() - began)
        self._verify(restored, expected)

    def tables(self) -> list[Table]:
        sizing = []
        for live, size in self._sizes.items():
            title = f"{live / GB:g} GB"
            sizing += [
                Row(f"{title}: peak memory while filling", "MB", kvorum=[size.memory_mb], goal=MEMORY_GOAL),
                Row(f"{title}: disk, with the WAL", "GB", kvorum=[size.disk_gb]),
                Row(f"{title}: restart, until a get is served", "s", kvorum=[size.restart_seconds], goal=Goal(2, True)),
            ]
        limited = ", until the disk had room for only one more copy" if self._live < self._plan.sizes[-1] else ""
        filling = (
            f"One member with the default cache is filled with {self._keys:,} random values of 4 KB{limited}. Memory "
            "is the PSS of all its processes, without the kernel's page cache."
        )
        operating = (
            f"The member compacts {int(OVERWRITTEN * self._keys):,} old values while it serves {RATE // 2} gets and "
            f"{RATE // 2} puts of random keys a second; p99 is that of the worst {self._plan.window_seconds:g} s. Both "
            f"copies are checked by their number of keys and {SAMPLES:,} sampled keys."
        )
        return [Table("sizing", filling, sizing), Table(f"a member with {self._live / GB:g} GB", operating, self._rows)]

    def _has_room(self) -> bool:
        """Whether the disk holds another step, its history, and then a second copy of the store or a backup."""
        used, live = allocated_bytes(self._first.data), self._live + self._plan.step
        store = (1 + OVERWRITTEN) * live * (max(1.0, used / self._live) if self._live >= 2 * GB else 1)
        return shutil.disk_usage(self._data).free + used - 2 * store >= FREE_BYTES_MIN

    def _put(self, numbers: Sequence[int]) -> None:
        puts = (pb.PutRequest(key=key, value=key + os.urandom(VALUE_BYTES - len(key))) for key in map(_key, numbers))
        self._first.put_all(puts, IN_FLIGHT)

    def _compact_all(self) -> float:
        request = pb.CompactionRequest(revision=self._first.revision(), physical=True)
        time.sleep(1)  # for the load to begin
        began = time.monotonic()
        self._first.call("KV/Compact", request, STEP_SECONDS_MAX)
        return time.monotonic() - began

    def _load(self, name: str) -> float:
        """Returns the p99 in ms. Each client sends one request a second, so a stall does not reduce the load."""
        seconds, rate = self._plan.window_seconds, RATE // 2
        plan = workloads.Plan(1, 0, seconds, self._keys, VALUE_BYTES, timeout_seconds=30, seed=random.getrandbits(48))
        workload = workloads.Workload(name, rate, name, rate=rate)
        return p99_with_late(loads.measure(plan, workload, Cluster("kvorum", [self._first])), rate, seconds)

    def _command(self, words: list[str]) -> tuple[float, float]:
        """Run a command. Returns its seconds and its peak memory in MB."""
        return systems.run_command(words, self._data / "commands.log")

    def _verify(self, node: Member, expected: tuple[int, bytes]) -> None:
        found = fingerprint(node, self._keys)
        if found != expected or found[0] != self._keys:
            raise RuntimeError(f"{node.name} has {found}, and the original {expected}, of {self._keys} keys")
        self._say(f"{node.name} has the same keys")

    def _note(
        self, title: str, unit: str, value: float, goal: Goal | None = None, *, more_is_better: bool = False
    ) -> None:
        self._rows.append(Row(title, unit, kvorum=[value], more_is_better=more_is_better, goal=goal))
        self._say(f"{title}: {value:.2f} {unit}")

    def _say(self, text: str) -> None:
        print(f"  [{time.monotonic() - self._began:4.0f} s] {text}", flush=True)


def p99_with_late(measured: loads.Measured, rate: float, seconds: float) -> float:
    """The p99 of a load at a fixed rate, in ms. The generator omits requests that are answered after its window, so it
    misses a stall that lasts until then. Of n such requests, the oldest has been due for at least n / rate seconds."""
    due = rate * seconds
    late = due - measured.operations_per_second * seconds
    return max(measured.p99_ms, 1000 * (late - 0.01 * due) / rate)


def _key(number: int) -> bytes:
    """As in ops/bench/etcdload, which also expects that a value begins with its key."""
    return b"key-%08d" % number
