"""Runs members of etcd or kvorum in the same way, calls them through gRPC, and finds their processes in /proc.

    with running("etcd", 3, Path("/var/tmp")) as cluster:
        cluster.endpoints, cluster.leader().pids()

A section that changes its members' settings or starts them one by one uses `created` instead. Each member leads its own
session and may have children. It is stopped with SIGTERM, and any process of its tree that is left is then killed.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench.programs import program

ROOT = Path(__file__).resolve().parents[2]
BOTH = ("etcd", "kvorum")
KVORUM = (sys.executable, "-m", "cluster.cli.main")
PORTS = ("client", "peer", "native", "watch", "broadcast", "metrics", "relay")
"""The consecutive ports of a member."""
READY_SECONDS_MAX, STOP_SECONDS_MAX, CALL_SECONDS_MAX, STEP_SECONDS_MAX = 60.0, 15.0, 120.0, 1200.0
QUIET_CPUS, QUIET_SECONDS, QUIET_SECONDS_MAX = 0.15, 0.25, 120.0
QUIET_BYTES = 1 << 19
PUTS_IN_TXN = 100
_TICK = os.sysconf("SC_CLK_TCK")
_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
    # By default gRPC connects again after 1, 2.6, 5, 9, 16 and 26 s, and a restart would seem to take one of these.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 100),
)


class Member:
    """A member of one of BOTH. `settings` (flags without their dashes) and `peer_url` may change before it starts."""

    def __init__(self, system: str, data: Path, base_port: int, settings: Mapping[str, object]) -> None:
        self.system, self.name, self.data, self.log = system, data.name, data, data.with_suffix(".log")
        self.address = {name: f"127.0.0.1:{base_port + i}" for i, name in enumerate(PORTS)}
        self.endpoint, self.native = self.address["client"], f"tcp://{self.address['native']}"
        self.peer_url = f"http://{self.address['peer']}"
        self.load_url = ""
        """For etcdload, if it is not to use `endpoint`."""
        self.settings: dict[str, object] = {
            "listen-client-urls": f"http://{self.endpoint}",
            "advertise-client-urls": f"http://{self.endpoint}",
            "listen-peer-urls": self.peer_url,
            **settings,
        }
        if system == "kvorum":
            self.settings["listen-metrics-urls"] = f"http://{self.address['metrics']}"
            for name in "native", "watch", "broadcast":
                self.settings[f"listen-{name}-url"] = f"tcp://{self.address[name]}"
        self.process: subprocess.Popen[bytes] | None = None
        self._channel: grpc.Channel | None = None

    def identity(self, members: Sequence[Member]) -> list[str]:
        """The flags that a start and a restore have in common."""
        return [
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in members),
        ]

    def start(self, members: Sequence[Member], wrapper: Sequence[str] = ()) -> None:
        """Start as one of `members`. `wrapper` is a command that runs the member's command."""
        command = [*KVORUM, "node"] if self.system == "kvorum" else [str(program("etcd"))]
        flags = [f"--{name}={value}" for name, value in self.settings.items()]
        self.process = spawn([*wrapper, *command, *self.identity(members), *flags], self.log)

    def restart(self) -> float:
        """Restart the only member of a cluster. Returns the seconds from its start until it serves a get."""
        revision = self.revision()
        stop(self)
        os.sync()
        began = time.monotonic()
        self.start([self])
        self.wait_for_revision(revision)
        return time.monotonic() - began

    def pids(self) -> list[int]:
        """The started process, then its descendants. Empty unless it runs."""
        return [self.process.pid, *descendants(self.process.pid)] if self.process and self.alive else []

    def pid(self, name: str) -> int:
        """The process "raft", "apply", "watch" or "gateway" of a kvorum member."""
        return int(json.loads((self.data / "pids.json").read_text())[name])

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def channel(self) -> grpc.Channel:
        if self._channel is None:
            self._channel = grpc.insecure_channel(self.endpoint, _CHANNEL_OPTIONS)
        return self._channel

    def disconnect(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def call(self, name: str, request: Any, seconds: float = CALL_SECONDS_MAX) -> bytes:
        """Call the RPC "Service/Method". The response is not parsed."""
        method = self.channel.unary_unary(f"/etcdserverpb.{name}")
        response: bytes = method(request.SerializeToString(), timeout=seconds, wait_for_ready=True)
        return response

    def get(self, key: bytes, seconds: float = CALL_SECONDS_MAX, **fields: Any) -> pb.RangeResponse:
        return pb.RangeResponse.FromString(self.call("KV/Range", pb.RangeRequest(key=key, **fields), seconds))

    def status(self) -> pb.StatusResponse:
        return pb.StatusResponse.FromString(self.call("Maintenance/Status", pb.StatusRequest()))

    def revision(self, *, serializable: bool = False) -> int:
        return self.get(b"any", serializable=serializable).header.revision

    def wait_for_revision(self, revision: int, *, serializable: bool = False) -> None:
        deadline, last = time.monotonic() + STEP_SECONDS_MAX, "it is behind"
        while time.monotonic() < deadline and self.alive:
            try:
                if self.revision(serializable=serializable) >= revision:
                    return
            except grpc.RpcError as error:
                last = str(error)
            time.sleep(0.1)
        raise RuntimeError(f"{self.name} has not reached revision {revision}: {last}")

    def put_all(self, puts: Iterator[pb.PutRequest], in_flight: int, in_txn: int = PUTS_IN_TXN) -> None:
        """Send the puts in transactions of `in_txn`."""
        txn, pending = self.channel.unary_unary("/etcdserverpb.KV/Txn"), deque[Any]()
        while some := [pb.RequestOp(request_put=put) for put in itertools.islice(puts, in_txn)]:
            if len(pending) == in_flight:
                pending.popleft().result()
            pending.append(txn.future(pb.TxnRequest(success=some).SerializeToString(), timeout=CALL_SECONDS_MAX))
        for call in pending:
            call.result()


@dataclass
class Cluster:
    system: str
    members: list[Member]
    certificates: Path | None = None
    """Those of etcdload."""

    @property
    def endpoints(self) -> list[str]:
        return [member.endpoint for member in self.members]

    @property
    def native(self) -> list[str]:
        """The endpoints of kvorum's native protocol."""
        return [member.native for member in self.members]

    def pids(self) -> list[int]:
        return [pid for member in self.members for pid in member.pids()]

    def member_memory_mb(self) -> float:
        if not all(member.alive for member in self.members):
            raise RuntimeError(f"a member of {self.system} has ended, so its memory is unknown")
        return memory_mb(self.pids()) / len(self.members)

    def leader(self) -> Member:
        for member in self.members:
            if (status := member.status()).leader == status.header.member_id:
                return member
        raise RuntimeError("the cluster has no leader")

    def start(self, wrapper: Sequence[str] = ()) -> None:
        """Start all members, and wait until they are healthy."""
        for member in self.members:
            member.start(self.members, wrapper)
        self.wait_healthy()

    def wait_healthy(self) -> None:
        deadline = time.monotonic() + READY_SECONDS_MAX
        while not all(map(_healthy, self.endpoints)):
            if not all(member.alive for member in self.members):
                raise RuntimeError(f"a member of {self.system} ended while starting")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.system} is not healthy after {READY_SECONDS_MAX:.0f} s")
            time.sleep(0.05)

    def wait_quiet(self, seconds_max: float = QUIET_SECONDS_MAX) -> None:
        """Wait until the work that a load has left is done: the nodes take less than QUIET_CPUS together, and
        write less than QUIET_BYTES in QUIET_SECONDS. Raises RuntimeError if they never do."""
        pids = self.pids()
        deadline = time.monotonic() + seconds_max
        while time.monotonic() < deadline:
            cpu, written = cpu_seconds(pids), written_bytes(pids)
            time.sleep(QUIET_SECONDS)
            if cpu_seconds(pids) - cpu < QUIET_CPUS * QUIET_SECONDS and written_bytes(pids) - written < QUIET_BYTES:
                return
        raise RuntimeError(f"still busy {seconds_max:.0f} s after the load")

    def print_logs(self) -> None:
        for member in self.members:
            if member.log.exists():
                print(f"  the log of {member.name} ends with:\n{member.log.read_text(errors='replace')[-2000:]}")


@contextlib.contextmanager
def created(system: str, count: int, under: Path, quota_gib: int = 0) -> Iterator[Cluster]:
    """Members that are not started yet, in an empty directory below `under`. Afterwards stop them and remove it."""
    base, settings = free_block(count * len(PORTS)), {"quota-backend-bytes": quota_gib << 30} if quota_gib else {}
    with tempfile.TemporaryDirectory(prefix=f"bench-{system}-", dir=under) as data:
        members = [Member(system, Path(data, f"{system}{i}"), base + i * len(PORTS), settings) for i in range(count)]
        cluster = Cluster(system, members)
        try:
            yield cluster
        except (RuntimeError, grpc.RpcError):
            cluster.print_logs()
            raise
        finally:
            stop(*members)
    os.sync()  # otherwise the next system waits for these pages to be written


@contextlib.contextmanager
def running(system: str, count: int, under: Path, quota_gib: int = 0) -> Iterator[Cluster]:
    """A healthy cluster with default settings, except for a quota other than 0."""
    with created(system, count, under, quota_gib) as cluster:
        cluster.start()
        yield cluster


def spawn(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    """Start a process that imports from this clone. It gets none of the tests' settings, which the shell or an import
    from tests/ may have put into the environment."""
    inherited = {name: text for name, text in os.environ.items() if not name.startswith("TEST_KVORUM_")}
    environment = {**inherited, "PYTHONPATH": str(ROOT)}
    with log.open("ab") as out:
        return subprocess.Popen(
            command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True
        )


def run_command(words: list[str], log: Path, sample_seconds: float = 0.5) -> tuple[float, float]:
    """Returns its seconds and its peak memory in MB. Raises RuntimeError if it fails."""
    began = time.monotonic()
    process = spawn(words, log)
    try:
        with peak_memory(process, sample_seconds) as memory:
            code = process.wait(STEP_SECONDS_MAX)
    finally:
        process.kill()
        process.wait()
    if code:
        raise RuntimeError(f"{' '.join(words)} exited with {code}:\n{log.read_text(errors='replace')[-2000:]}")
    return time.monotonic() - began, max(memory)


def stop(*members: Member) -> None:
    tree = [pid for member in members for pid in member.pids()]
    roots = [member.process for member in members if member.process]
    for member in members:
        member.disconnect()
    for root in roots:
        root.terminate()
    deadline = time.monotonic() + STOP_SECONDS_MAX
    for root in roots:
        try:
            root.wait(max(0.1, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            print(f"  (process {root.pid} did not stop in {STOP_SECONDS_MAX} s and was killed)", flush=True)
            root.kill()
            root.wait()
    kill(tree)


def kill(pids: list[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):  # a process may end with the one before it
            os.kill(pid, signal.SIGKILL)


def free_block(count: int) -> int:
    """The first of `count` consecutive free ports, below the range that the kernel gives to outgoing connections."""
    ephemeral = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    top = min(ephemeral, 32768)
    # At random: the members' ids follow from the ports, and their first election timeouts from the ids.
    for base in range(top - count - random.randrange(10_000), 1024, -count):
        with contextlib.ExitStack() as stack:
            try:
                for port in range(base, base + count):
                    stack.enter_context(socket.create_server(("127.0.0.1", port)))
            except OSError:
                continue
        return base
    raise RuntimeError(f"no {count} consecutive free ports")


def _healthy(endpoint: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{endpoint}/health", timeout=2) as answer:
            body = answer.read()
            return answer.status == 200 and json.loads(body or b"{}").get("health", "true") in ("true", True)
    except (OSError, ValueError):
        return False


def allocated_bytes(path: Path) -> int:
    """The disk space of a file or a directory tree. A file with several links counts once."""
    blocks = {}
    for one in path, *(Path(folder, name) for folder, _, names in os.walk(path) for name in names):
        with contextlib.suppress(FileNotFoundError):  # a running member has deleted it
            file = one.lstat()
            blocks[file.st_ino] = file.st_blocks
    return 512 * sum(blocks.values())


# ---- /proc


def parent(pid: int) -> int | None:
    """The parent's process id. None if the process has ended, also if it is a zombie."""
    try:
        state, ppid = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
    except OSError:
        return None
    return None if state == "Z" else int(ppid)


def _children() -> dict[int, list[int]]:
    found: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit() and (above := parent(int(name))) is not None:
            found.setdefault(above, []).append(int(name))
    return found


def descendants(pid: int) -> list[int]:
    tree, found = _children(), list[int]()
    waiting = list(tree.get(pid, []))
    while waiting:
        found.append(pid := waiting.pop())
        waiting += tree.get(pid, [])
    return sorted(found)


def cpu_seconds(pids: list[int]) -> float:
    """User and system time that the processes have used so far. Processes that have ended are not counted."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            # The clock of clock_getcpuclockid(3), which Python lacks. /proc/PID/stat counts in steps of 10 ms.
            total += time.clock_gettime(~pid << 3 | 2)
    return total


def cpu_seconds_with_ended_children(pids: list[int]) -> float:
    """Like cpu_seconds(), plus the time of their children that have ended, such as the export of a snapshot."""
    ticks = 0
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]))
    return cpu_seconds(pids) + ticks / _TICK


def main_thread_seconds(pid: int) -> float:
    """The CPU time that the first thread of a process has used so far."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def written_bytes(pids: list[int]) -> int:
    """Bytes that the processes have written to disk so far, or have left for the kernel to write. Pages that were
    deleted before they reached the disk, and processes that have ended, are not counted."""
    total = 0
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
            total += int(counters["write_bytes"]) - int(counters["cancelled_write_bytes"])
    return total


def machine_cpu_seconds() -> float:
    """Time that the CPUs of the machine were not idle, with the time stolen by its host."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = (
        int(n) for n in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]
    )
    return (user + nice + system + irq + softirq + steal) / _TICK


def memory_mb(pids: list[int]) -> float:
    """PSS (shared pages divided among the processes that share them), in 10^6 bytes."""
    lines = [line for pid in pids for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) * 1024 / 1e6


@contextlib.contextmanager
def peak_memory(process: subprocess.Popen[bytes] | None, sample_seconds: float = 0.5) -> Iterator[list[float]]:
    """Yields a growing list of samples: the PSS of a process and its descendants, in MB."""
    assert process is not None
    root, samples, done = process.pid, [0.0], threading.Event()

    def sample() -> None:
        while True:
            total = 0.0
            for pid in [root, *descendants(root)]:
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                    total += memory_mb([pid])
            samples.append(total)
            if done.wait(sample_seconds):
                return

    with ThreadPoolExecutor(1) as pool:
        sampling = pool.submit(sample)
        try:
            yield samples
        finally:
            done.set()
    sampling.result()
