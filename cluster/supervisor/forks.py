"""The supervisor's side of the fork server (cluster/supervisor/fork_server.py), which starts the processes of a node.

If the fork server ends, the kernel ends its forks, too. All of them then count as killed, and the next start begins a
new fork server. If fork servers repeatedly fail before their first fork, the node stops.
"""

from __future__ import annotations

import errno
import json
import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from typing import Any

from cluster.runtime import log
from cluster.runtime.exits import Exit, describe
from cluster.runtime.spawning import spawn
from cluster.supervisor.process_manager import CRASH_LOOP_FAILURES

REQUEST_BYTES_MAX = 1 << 16
START_SECONDS_MAX = 60.0
"""How long the fork server may take to import the modules and to fork. A busy machine needs seconds."""


class NoForkServer(Exception):
    """Raised when the fork server cannot be started. The node must end with `code`."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class Fork:
    """A process of the node: the part of subprocess.Popen that cluster/supervisor/process_manager.py uses."""

    def __init__(self, forks: Forks, pid: int) -> None:
        self._forks = forks
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        self._forks.collect()
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def wait(self, timeout: float) -> int:
        """Wait for the process to end, and return its exit code. Raises subprocess.TimeoutExpired."""
        deadline = time.monotonic() + timeout
        while self.poll() is None:
            left = deadline - time.monotonic()
            if left <= 0:
                raise subprocess.TimeoutExpired(str(self.pid), timeout)
            select.select([self._forks], [], [], min(left, 0.1))
        assert self.returncode is not None
        return self.returncode


class Forks:
    """Starts processes that run one of `modules`. Use it from the main thread only: the fork server dies with the
    thread that spawned it. `fileno` is readable when a process has ended."""

    def __init__(self, modules: Sequence[str], environment: Mapping[str, str]) -> None:
        self._modules = modules
        self._environment = environment
        self._control, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._server: subprocess.Popen[bytes] | None = None
        self._running: dict[int, Fork] = {}
        self._failed_starts = 0  # fork servers in a row that ended before their first fork
        self._broken = ""  # the exception that the fork server's imports raised
        self._is_overdue = False  # the last fork server was killed because of START_SECONDS_MAX

    def fileno(self) -> int:
        return self._control.fileno()

    @property
    def pid(self) -> int:
        """The pid of the fork server; 0 if there is none."""
        return self._server.pid if self._server is not None else 0

    def start(self, title: str, module: str, arguments: Sequence[str], lock: int) -> Fork:
        """Start `module.main(arguments)` in a process that holds the file descriptor `lock`, and has the process title
        `title`. Raises OSError if a later attempt may succeed, and otherwise NoForkServer."""
        self.collect()
        is_new = self._server is None
        if is_new:
            words = ["cluster.supervisor.fork_server", str(self._theirs.fileno()), *self._modules]
            self._server = spawn(words, inherit=self._theirs.fileno(), environment=dict(self._environment))
            self._is_overdue = False
        socket.send_fds(self._control, [json.dumps([title, module, *arguments]).encode()], [lock])
        deadline = time.monotonic() + START_SECONDS_MAX
        server = self._server
        assert server is not None
        while self._server is not None:
            if select.select([self._control], [], [], 0.1)[0]:
                report = self._receive()
                if "error" in report:
                    raise OSError(report["error"], os.strerror(report["error"]))
                if "pid" in report and "code" not in report:  # with a code, it reports the exit of another fork
                    self._failed_starts = 0
                    fork = self._running[report["pid"]] = Fork(self, report["pid"])
                    return fork
            elif time.monotonic() > deadline and server.poll() is None:
                self._is_overdue = True
                server.kill()
                server.wait()
            self._check_server()
        # The fork server has ended without starting the process.
        if self._broken:
            raise NoForkServer(Exit.USAGE, f"the installation of kvorum is broken; install it again: {self._broken}")
        self._failed_starts += is_new
        if self._failed_starts >= CRASH_LOOP_FAILURES:
            raise NoForkServer(
                1,  # retryable: the machine may be short of memory
                f"the fork server has ended {self._failed_starts} times in a row before it was ready; "
                f"the last one {self._describe_end(server.returncode)}",
            )
        raise OSError(errno.ECHILD, "the fork server has ended")

    def collect(self) -> None:
        """Record the exit codes of the processes that have ended."""
        while select.select([self._control], [], [], 0)[0]:
            self._receive()
        self._check_server()

    def close(self) -> None:
        """End the fork server, and with it the processes that still run."""
        if self._server is not None:
            self._server.kill()
            self._server.wait()
        self._control.close()
        self._theirs.close()

    def _receive(self) -> dict[str, Any]:
        """Read and return one report of the fork server.

        A fork's exit code or a failed import is recorded. The report of whether the modules are compiled is logged.
        """
        report: dict[str, Any] = json.loads(self._control.recv(REQUEST_BYTES_MAX))
        self._broken = report.get("broken", self._broken)
        if why := report.get("why_interpreted"):
            log.info(f"running interpreted, because {why}; full speed needs the modules that `make compile` builds")
        elif why is not None:
            log.info("running compiled")
        if "code" in report and report["pid"] in self._running:
            self._running.pop(report["pid"]).returncode = report["code"]
        return report

    def _describe_end(self, code: int) -> str:
        """How the last fork server has ended with the exit code `code`, as the predicate of a sentence."""
        if self._is_overdue:
            return f"was stopped because it took over {START_SECONDS_MAX:g} s to start a process"
        return describe(code)

    def _check_server(self) -> None:
        """If the fork server has ended, discard its unread requests, and mark all its forks as killed."""
        if self._server is None or self._server.poll() is None:
            return
        ending = self._describe_end(self._server.returncode)
        log.error(f"the fork server {ending}, and with it the processes of this node")
        self._server = None
        while select.select([self._control], [], [], 0)[0]:
            self._receive()
        while select.select([self._theirs], [], [], 0)[0]:  # its unread requests must not start a process later
            for lock in socket.recv_fds(self._theirs, REQUEST_BYTES_MAX, 1)[1]:
                os.close(lock)
        for fork in self._running.values():
            fork.returncode = -signal.SIGKILL
        self._running.clear()
