"""One member with 20 GB of live data: memory, restarts, latency during a compaction, a second member, and a backup.

    fill, with a restart at each size ─▶ overwrite and compact under load ─▶ a member joins ─▶ backup ─▶ restore

The disk holds at most two copies at a time. Figures are printed as they are found, and the steps after the fill are all
tried even if one fails, because a run is long.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.members import KVORUM, PORTS, Member, run_load
from ops.bench.programs import program
from ops.bench.systems import Cluster, descendants, free_block, memory_mb, spawn

GB = 10**9
VALUE_BYTES, PUTS_IN_TXN, IN_FLIGHT = 4096, 100, 8
RATE, SAMPLES = 1000, 2000
OVERWRITTEN = 0.1
"""The share of the keys that get a second revision before the compaction."""
FREE_BYTES_MIN = 5 * GB
CALL_SECONDS, STEP_SECONDS = 60, 1200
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
    with ExitStack() as stack:
        data = Path(tempfile.mkdtemp(prefix="bench-large-", dir=options.directory))
        stack.callback(shutil.rmtree, data)
        trial = Trial(QUICK if options.quick else FULL, data, stack)
        failed = trial.attempt(trial.fill) or [
            name for step in (trial.compact, trial.join, trial.back_up) for name in trial.attempt(step)
        ]
    if failed:
        raise RuntimeError(f"failed steps, with their causes above: {', '.join(failed)}")
    return trial.tables()


class Node:
    """A member's processes, and a gRPC connection to them."""

    def __init__(self, member: Member, cluster: list[Member], settings: Mapping[str, object]) -> None:
        self.member = member
        self._command = member.command(cluster, {"quota-backend-bytes": 32 * GB, **settings})
        self.processes = Cluster([member.endpoint], [member.health], [], member.data.with_suffix(".log"), True)
        self._channel: grpc.Channel | None = None

    def start(self) -> None:
        self.processes.roots.append(spawn(self._command, self.processes.log))
        # By default, gRPC waits for a second and longer before it connects again.
        backoff = [(f"grpc.{which}_reconnect_backoff_ms", 100) for which in ("initial", "max")]
        self._channel = grpc.insecure_channel(self.member.endpoint, [*backoff, ("grpc.use_local_subchannel_pool", 1)])

    def stop(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self.processes.stop()
        self.processes.roots.clear()

    def remove(self) -> None:
        self.stop()
        if self.member.data.exists():
            shutil.rmtree(self.member.data)

    @property
    def pid(self) -> int:
        return self.processes.roots[0].pid

    def method(self, name: str) -> Any:
        """The RPC "Service/Method". It takes a message and returns bytes."""
        assert self._channel is not None
        return self._channel.unary_unary(f"/etcdserverpb.{name}", lambda request: request.SerializeToString(), bytes)

    def call(self, name: str, request: object, seconds: float = CALL_SECONDS) -> bytes:
        response: bytes = self.method(name)(request, timeout=seconds, wait_for_ready=True)
        return response

    def get(self, number: int, *, serializable: bool = False) -> pb.RangeResponse:
        request = pb.RangeRequest(key=_key(number), serializable=serializable)
        return pb.RangeResponse.FromString(self.call("KV/Range", request))

    def wait_for_revision(self, revision: int, *, serializable: bool = False) -> None:
        """Wait until a get shows this revision."""
        deadline, last = time.monotonic() + STEP_SECONDS, "it is behind"
        while time.monotonic() < deadline and self.processes.roots[0].poll() is None:
            try:
                if self.get(0, serializable=serializable).header.revision >= revision:
                    return
            except grpc.RpcError as error:
                last = str(error)
            time.sleep(0.1)
        raise RuntimeError(f"{self.member.name} has not reached revision {revision}: {last}")

    def fingerprint(self, keys: int) -> tuple[int, bytes]:
        """The number of keys, and a checksum of a sample with its revisions."""
        checksum = hashlib.sha256()
        for number in [0, keys - 1, *random.Random(0).sample(range(keys), SAMPLES)]:
            found = self.get(number, serializable=True).kvs
            if len(found) != 1 or len(found[0].value) != VALUE_BYTES or not found[0].value.startswith(_key(number)):
                raise RuntimeError(f"{self.member.name} has lost the value of {_key(number)!r}")
            checksum.update(found[0].SerializeToString())
        count = pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True, serializable=True)
        return pb.RangeResponse.FromString(self.call("KV/Range", count, STEP_SECONDS)).count, checksum.digest()


class Trial:
    def __init__(self, plan: Plan, data: Path, stack: ExitStack) -> None:
        self._plan, self._data = plan, data
        base = free_block(3 * PORTS)
        first, second, restored = (
            Member("kvorum", name, data / name, base + i * PORTS)
            for i, name in enumerate(("first", "second", "restored"))
        )
        self._first = Node(first, [first], plan.settings)
        self._second = Node(second, [first, second], {"initial-cluster-state": "existing"})
        self._restored = Node(restored, [restored], {})
        self._nodes = (self._first, self._second, self._restored)
        for node in self._nodes:
            stack.callback(node.stop)
        self._began = time.monotonic()
        self._keys = self._live = 0
        self._sizes: dict[int, Size] = {}
        self._rows: list[Row] = []

    def attempt(self, step: Callable[[], None]) -> list[str]:
        """Run a step. If it fails, print the cause and return its name."""
        try:
            step()
        except (RuntimeError, OSError, grpc.RpcError, subprocess.TimeoutExpired):
            traceback.print_exc(file=sys.stdout)
            for node in self._nodes:
                self._say(f"the log of {node.member.name} ends with:\n{node.processes.log_end()}")
            return [step.__name__]
        return []

    def fill(self) -> None:
        plan, node = self._plan, self._first
        node.start()
        node.wait_for_revision(1)
        seconds = 0.0
        for size in plan.sizes:
            began = time.monotonic()
            with _peak_memory(node.pid) as memory:
                while self._live < size and self._has_room():
                    keys = (self._live + plan.step) // VALUE_BYTES
                    self._put(random.sample(range(self._keys, keys), keys - self._keys))
                    self._keys, self._live = keys, self._live + plan.step
                    self._say(f"{self._live / GB:g} GB written, peak memory {max(memory):.0f} MB")
            seconds += time.monotonic() - began
            if not self._live:
                raise RuntimeError(f"{self._data} has too little free space")
            if self._live not in self._sizes:
                self._sizes[self._live] = Size(max(memory), _disk_bytes(node.member.data) / GB, self._restart())
                self._say(f"at {self._live / GB:g} GB: {self._sizes[self._live]}")
        self._note("filling", "MB/s", self._live / 1e6 / seconds, more_is_better=True)

    def compact(self) -> None:
        node, windows = self._first, list[list[dict[str, Any]]]()
        with _peak_memory(node.pid) as memory, ThreadPoolExecutor(3) as pool:
            self._put(random.sample(range(self._keys), int(OVERWRITTEN * self._keys)))
            self._say("history written")
            compaction = pool.submit(self._compact_all)
            while not compaction.done() or len(windows) < 2:  # RocksDB's compactions follow that of the history
                windows.append(list(pool.map(self._load, ("get", "put"))))
                self._say("p99 of gets and puts: " + ", ".join(f"{each['p99_ms']:.1f} ms" for each in windows[-1]))
        self._note("compaction: time", "s", compaction.result())
        for title, results in zip(("gets", "puts"), zip(*windows, strict=True), strict=True):
            worst = max(result["p99_ms"] for result in results)
            self._note(f"compaction: p99 of {title}", "ms", worst, Goal(50, absolute=True))
        self._note("compaction: peak memory", "MB", max(memory), MEMORY_GOAL)

    def join(self) -> None:
        first, second = self._first, self._second
        expected, revision = first.fingerprint(self._keys), first.get(0).header.revision
        request = pb.MemberAddRequest(peerURLs=[second.member.peer_url], isLearner=True)
        added = pb.MemberAddResponse.FromString(first.call("Cluster/MemberAdd", request)).member
        try:
            began = time.monotonic()
            second.start()
            with _peak_memory(first.pid) as sending, _peak_memory(second.pid) as receiving:
                second.wait_for_revision(revision, serializable=True)
            self._note("a second member joins: time", "s", time.monotonic() - began)
            self._note("a second member joins: peak memory of the first", "MB", max(sending), MEMORY_GOAL)
            self._note("a second member joins: its own peak memory", "MB", max(receiving), MEMORY_GOAL)
            if "got the snapshot" in second.processes.log.read_text(errors="replace"):
                self._say("it has received a snapshot")
            self._verify(second, expected)
        finally:
            second.remove()
            first.call("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=added.ID))

    def back_up(self) -> None:
        first, restored, file = self._first, self._restored, self._data / "backup.db"
        expected, revision = first.fingerprint(self._keys), first.get(0).header.revision
        control = [sys.executable, "-m", "kvorum.ctl.main", "--endpoints", first.member.address(2)]
        with _peak_memory(first.pid) as memory:
            seconds, _ = self._command([*control, "--command-timeout", "60s", "snapshot", "save", str(file)])
        self._note("backup: time", "s", seconds)
        self._note("backup: size", "GB", file.stat().st_size / GB)
        self._note("backup: peak memory of the member", "MB", max(memory), MEMORY_GOAL)
        first.remove()
        identity = restored.member.identity([restored.member])
        seconds, peak = self._command([*KVORUM, "snapshot", "restore", str(file), *identity])
        self._note("restore: time", "s", seconds)
        self._note("restore: peak memory", "MB", peak)
        file.unlink()
        began = time.monotonic()
        restored.start()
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
        used, live = _disk_bytes(self._first.member.data), self._live + self._plan.step
        store = (1 + OVERWRITTEN) * live * (max(1.0, used / self._live) if self._live >= 2 * GB else 1)
        return shutil.disk_usage(self._data).free + used - 2 * store >= FREE_BYTES_MIN

    def _put(self, numbers: Sequence[int]) -> None:
        txn, pending = self._first.method("KV/Txn"), deque[Any]()
        keys = map(_key, numbers)
        while some := list(itertools.islice(keys, PUTS_IN_TXN)):
            request = pb.TxnRequest()
            for key in some:
                put = request.success.add().request_put
                put.key, put.value = key, key + os.urandom(VALUE_BYTES - len(key))
            if len(pending) == IN_FLIGHT:
                pending.popleft().result()
            pending.append(txn.future(request, timeout=CALL_SECONDS))
        for call in pending:
            call.result()

    def _restart(self) -> float:
        node = self._first
        revision = node.get(0).header.revision
        node.stop()
        began = time.monotonic()
        node.start()
        node.wait_for_revision(revision)
        return time.monotonic() - began

    def _compact_all(self) -> float:
        request = pb.CompactionRequest(revision=self._first.get(0).header.revision, physical=True)
        time.sleep(1)  # for the load to begin
        began = time.monotonic()
        self._first.call("KV/Compact", request, STEP_SECONDS)
        return time.monotonic() - began

    def _load(self, workload: str) -> dict[str, Any]:
        """Each client sends one request a second, so a stall does not reduce the load."""
        endpoints, rate = [self._first.member.endpoint], RATE // 2
        shape = {"keys": self._keys, "value_bytes": VALUE_BYTES, "rate": rate, "clients": rate}
        result = run_load(endpoints, workload, self._plan.window_seconds, **shape)
        if result["errors"]:
            raise RuntimeError(f"{result['errors']} requests failed: {result['first_errors']}")
        return result | {"p99_ms": p99_with_late(result, rate)}

    def _command(self, words: list[str]) -> tuple[float, float]:
        """Run a command. Returns its seconds and its peak memory in MB."""
        log, began = self._data / "commands.log", time.monotonic()
        process = spawn(words, log)
        try:
            with _peak_memory(process.pid) as memory:
                code = process.wait(STEP_SECONDS)
        finally:
            process.kill()
            process.wait()
        if code:
            raise RuntimeError(f"{' '.join(words)} exited with {code}:\n{log.read_text(errors='replace')[-2000:]}")
        return time.monotonic() - began, max(memory)

    def _verify(self, node: Node, expected: tuple[int, bytes]) -> None:
        found = node.fingerprint(self._keys)
        if found != expected or found[0] != self._keys:
            raise RuntimeError(f"{node.member.name} has {found}, and the original {expected}, of {self._keys} keys")
        self._say(f"{node.member.name} has the same keys")

    def _note(
        self, title: str, unit: str, value: float, goal: Goal | None = None, *, more_is_better: bool = False
    ) -> None:
        self._rows.append(Row(title, unit, kvorum=[value], more_is_better=more_is_better, goal=goal))
        self._say(f"{title}: {value:.2f} {unit}")

    def _say(self, text: str) -> None:
        print(f"  [{time.monotonic() - self._began:4.0f} s] {text}", flush=True)


def p99_with_late(result: Mapping[str, Any], rate: float) -> float:
    """The p99 of a load at a fixed rate, in ms. The generator omits requests that are answered after its window, so it
    misses a stall that lasts until then. Of n such requests, the oldest has been due for at least n / rate seconds."""
    due = rate * result["seconds"]
    late = due - result["operations"]
    return float(max(result["p99_ms"], 1000 * (late - 0.01 * due) / rate))


def _key(number: int) -> bytes:
    """As in ops/bench/etcdload, which also expects that a value begins with its key."""
    return b"key-%08d" % number


def _disk_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += 512 * Path(parent, name).stat().st_blocks
    return total


@contextmanager
def _peak_memory(root: int) -> Iterator[list[float]]:
    """Yields a growing list of samples: the PSS of a process and its descendants, in MB."""
    samples, done = [0.0], threading.Event()

    def sample() -> None:
        while True:
            total = 0.0
            for pid in [root, *descendants(root)]:
                with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                    total += memory_mb([pid])["pss"]
            samples.append(total)
            if done.wait(0.5):
                return

    with ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(sample)
        try:
            yield samples
        finally:
            done.set()
    sampling.result()
