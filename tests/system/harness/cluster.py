"""A real cluster on this machine for tests: real processes on free ports, with data in a directory of the test.

    with Cluster(tmp_path, nodes=3) as cluster:
        cluster.kill(0, "raft")            # SIGKILL one process of a node; its supervisor restarts it
        cluster.pause(1, "apply")          # SIGSTOP, until resume()
        cluster.stop(2); cluster.start(2)  # stop a whole node cleanly; kill(2, "supervisor") does it by force
        cluster.request(0, wire.Method.PUT, pb.PutRequest(...))

Nodes are numbered from 0. Their ports are those of `kvorum local --base-port`. Each node is a separate `kvorum node`,
which only the test starts and stops, so a dead node stays dead until the test restarts it. All processes end with the
block.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path
from types import TracebackType

import zmq
from google.protobuf.message import Message

from cluster.cli import local
from cluster.runtime.metrics import RaftMetrics, metrics_directory
from kvorum import wire
from kvorum.errors import from_wire
from tests.conftest import OUTLIVING, PortBlock
from tests.conftest import environment as clean_environment
from tests.system.harness.batches import next_batch
from tests.timing import HANG_SECONDS, eventually, slowness

ROOT = Path(__file__).parents[3]
PROCESSES = ("supervisor", "forkserver", "raft", "apply", "watch", "gateway")
HEARTBEAT_MS, ELECTION_MS = 100, 500
"""Elections come sooner than by default, because tests wait for them. More heartbeats would cost CPU time, because a
dozen nodes are idle at any moment."""
REAL_SEGMENTS = {"TEST_KVORUM_SEGMENT_BYTES": ""}
"""The environment of a node whose disk fills up, or whose entries can exceed the tests' WAL segments of 4 MiB."""
SMALL_SEGMENTS = {"TEST_KVORUM_SEGMENT_BYTES": str(4 << 20)}
"""For a soak test that must fill a segment, whatever its size."""
_RAFT_METRICS = RaftMetrics()


def alive(pid: int) -> bool:
    """Whether the process runs. A zombie does not."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            return file.read().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class Cluster:
    """A cluster, as the module describes. All nodes get `settings` and the variables of `environment`.

    `shared`: it belongs to a fixture of several tests, so its processes may outlive a test.
    """

    def __init__(
        self,
        directory: Path,
        nodes: int = 3,
        settings: dict[str, str] | None = None,
        environment: dict[str, str] | None = None,
        *,
        shared: bool = False,
    ) -> None:
        self.directory = directory
        self.shared = shared
        self.settings = {
            "heartbeat-interval": str(HEARTBEAT_MS),
            "election-timeout": str(ELECTION_MS),
            "bcrypt-cost": "4",
            **(settings or {}),
        }
        self.environment = (REAL_SEGMENTS if "max-request-bytes" in self.settings else {}) | (environment or {})
        self._block = PortBlock(200)
        self.places = local.layout(nodes, str(directory), self._block.base)
        self._runtime = tempfile.mkdtemp(prefix="run-")
        self._processes: list[subprocess.Popen[bytes] | None] = [None] * nodes
        self._paused: set[int] = set()
        self._context = zmq.Context()

    # ---- the whole cluster

    def __enter__(self) -> Cluster:
        try:
            for node in range(len(self.places)):
                self.start(node, wait=False)
            self.await_ready()
        except BaseException:
            self.close()
            self._print_logs()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if error is not None:
            self._print_logs()

    def _print_logs(self) -> None:
        for node in range(len(self.places)):
            print(f"--- the log of node {node}\n{self.log(node)[-4000:]}")

    def await_ready(self) -> None:
        """Wait until every running node is healthy, which includes a linearizable read."""
        for node, process in enumerate(self._processes):
            if process is not None:
                eventually(lambda node=node: self.healthy(node), what=f"node {node} ready")

    def close(self) -> None:
        """Kill all processes and remove the runtime directory."""
        if "COVERAGE_PROCESS_CONFIG" in os.environ:
            self._save_coverage()
        for node in range(len(self.places)):
            self.destroy(node)
        self._context.destroy(linger=0)
        self._block.release()
        shutil.rmtree(self._runtime, ignore_errors=True)

    def _save_coverage(self) -> None:
        """A process saves its coverage when it exits, but not when it is killed."""
        self.resume()
        running = [process for process in self._processes if process is not None]
        for process in running:
            process.terminate()
        for process in running:
            with contextlib.suppress(subprocess.TimeoutExpired):  # a node with an injected fault may never stop
                process.wait(30)

    # ---- nodes

    def data_dir(self, node: int) -> Path:
        return Path(self.places[node].data_dir)

    def log(self, node: int) -> str:
        """The log of all processes of a node."""
        path = self.directory / f"{self.places[node].name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def start(
        self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **environment: str
    ) -> None:
        """Start a stopped node. `wait`: until it is healthy."""
        assert self._processes[node] is None, f"node {node} runs"
        arguments = local.arguments(self.places, self.places[node], {**self.settings, **(settings or {})})
        self.directory.mkdir(parents=True, exist_ok=True)
        with open(self.directory / f"{self.places[node].name}.log", "ab") as log:
            self._processes[node] = process = subprocess.Popen(
                self.command(node, arguments),
                env=clean_environment(XDG_RUNTIME_DIR=self._runtime, **{**self.environment, **environment}),
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        if self.shared:
            OUTLIVING.add(process.pid)
        if wait:
            eventually(lambda: process.poll() is not None or self.healthy(node), what=f"node {node} ready")
            assert process.poll() is None, f"node {node} has ended: {self.log(node)[-1000:]}"

    def host(self, node: int) -> str:
        """The address on which the node listens."""
        return "127.0.0.1"

    def command(self, node: int, arguments: list[str]) -> list[str]:
        """The command that starts the node."""
        return [sys.executable, "-m", "cluster.cli.main", *arguments]

    def stop(self, node: int) -> int:
        """Stop a node by SIGTERM and wait for its end. Returns the exit code."""
        process = self._process(node)
        process.terminate()
        code = process.wait(HANG_SECONDS)
        self._processes[node] = None
        return code

    def wait(self, node: int) -> int:
        """Wait until the node ends by itself. Returns the exit code."""
        code = self._process(node).wait(HANG_SECONDS)
        self._processes[node] = None
        return code

    def destroy(self, node: int) -> None:
        """Kill every process of the node, if it runs, and wait for their end."""
        process = self._processes[node]
        if process is None:
            return
        pids = self.pids(node)
        for pid in pids.values():
            if pid:
                _signal(pid, signal.SIGKILL)
        process.kill()
        process.wait()
        self._processes[node] = None
        self._paused -= set(pids.values())
        eventually(lambda: not any(alive(pid) for pid in pids.values() if pid), what=f"the end of node {node}")

    def _process(self, node: int) -> subprocess.Popen[bytes]:
        process = self._processes[node]
        assert process is not None, f"node {node} doesn't run"
        return process

    # ---- processes

    def pids(self, node: int) -> dict[str, int]:
        """The process ids of a running node by name, 0 for one that isn't running."""
        process = self._process(node)
        try:
            found = json.loads((self.data_dir(node) / "pids.json").read_text())
        except FileNotFoundError:
            found = {}
        if found.get("supervisor") != process.pid:  # from an earlier start
            found = {}
        pids = {name: pid for name, pid in found.items() if name != "run_dir"}
        return dict.fromkeys(PROCESSES, 0) | pids | {"supervisor": process.pid}

    def pid(self, node: int, process: str) -> int:
        """The id of a process. Waits until it runs."""
        return eventually(lambda: self.pids(node)[process], timeout=60, what=f"{process} of node {node} running")

    def kill(self, node: int, process: str) -> int:
        """Kill a process by SIGKILL. Returns its id. Without its supervisor a node ends, and without the fork server
        its workers do. They have ended when this returns."""
        pid = self.pid(node, process)
        ending = [pid]
        if process == "forkserver":
            ending += [worker for name, worker in self.pids(node).items() if worker and name != "supervisor"]
        _signal(pid, signal.SIGKILL)
        self._paused.discard(pid)
        if process == "supervisor":
            self.destroy(node)
        else:
            eventually(lambda: not any(map(alive, ending)), what=f"the end of {process}")
        return pid

    def pause(self, node: int, process: str) -> None:
        """Pause a process by SIGSTOP, until `resume`."""
        pid = self.pid(node, process)
        _signal(pid, signal.SIGSTOP)
        self._paused.add(pid)

    def resume(self) -> None:
        """Let all paused processes continue."""
        for pid in self._paused:
            _signal(pid, signal.SIGCONT)
        self._paused.clear()

    # ---- for clients

    def endpoint(self, node: int) -> str:
        """host:port for kvorum.client."""
        return f"{self.host(node)}:{self.places[node].port + local.STEP_NATIVE}"

    def gateway(self, node: int) -> str:
        """host:port for clients of etcd."""
        return f"{self.host(node)}:{self.places[node].port + local.STEP_GATEWAY}"

    @property
    def endpoints(self) -> list[str]:
        return [self.endpoint(node) for node in range(len(self.places))]

    def http(self, node: int, path: str, timeout: float = 7.0) -> tuple[int, str]:
        """GET a page from the metrics port. Returns status and body."""
        url = f"http://{self.host(node)}:{self.places[node].port + local.STEP_METRICS}{path}"
        try:
            with urllib.request.urlopen(url, timeout=timeout * slowness()) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def metric(self, node: int, series: str) -> float:
        """The value of a series. `series` has its labels, as in /metrics."""
        for line in self.http(node, "/metrics")[1].splitlines():
            if line.startswith(f"{series} "):
                return float(line.rpartition(" ")[2])
        raise AssertionError(f"no series {series}")

    def raft_metric(self, node: int, name: str) -> float:
        """An unlabelled metric of the raft process, from its shared memory. For polling: a scrape takes 25 ms."""
        found = json.loads((self.data_dir(node) / "pids.json").read_text())
        path = os.path.join(metrics_directory(found.get("run_dir", "")), "raft")
        if found["supervisor"] != self._process(node).pid or not alive(found["supervisor"]):
            raise ProcessLookupError(f"node {node} is not running")
        cells = _RAFT_METRICS.read(path)
        (series,) = (series for series in _RAFT_METRICS.series if series.name == name)
        return self.metric(node, name) if cells is None else cells[series.at]  # another release has another layout

    def healthy(self, node: int) -> bool:
        return self.http(node, "/health")[0] == 200

    def leader(self) -> int:
        """The number of the leader, from the metrics of the running nodes."""

        def ask() -> int | None:
            for node, process in enumerate(self._processes):
                if process is not None and self.raft_metric(node, "etcd_server_is_leader") == 1:
                    return node + 1
            return None

        return (eventually(ask, timeout=60, what="a leader") or 0) - 1

    def request(self, node: int, method: wire.Method, message: Message, timeout: float = 10.0) -> Message:
        """Make one call on a new connection. Raises the node's error, or TimeoutError without an answer."""
        socket = self._context.socket(zmq.DEALER)
        socket.setsockopt(zmq.LINGER, 0)
        try:
            socket.connect(f"tcp://{self.endpoint(node)}")
            socket.send(wire.encode(method, wire.Kind.CALL, 0, 1, message.SerializeToString()))
            if not socket.poll(int(timeout * slowness() * 1000)):
                raise TimeoutError(f"{method.name} at node {node}")
            (record,) = next_batch(socket)
        finally:
            socket.close()
        if record.status:
            raise from_wire(record.status, record.payload.decode())
        return wire.METHODS[method].response.FromString(record.payload)


def _signal(pid: int, number: int) -> None:
    """Send a signal to a process, which may have ended."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
