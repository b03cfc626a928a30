"""Runs `kvorum local --base-port 0 --control`, which owns the ports, the files and the nodes.

That program cleans up when its standard input ends, and so also after a test's process was killed.
"""

from __future__ import annotations

import contextlib
import os
import selectors
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import IO, Any

from kvorum._client.program import find_server
from kvorum.sync.client import Client

LOG_LINES = 20
"""How many of the log's last lines an error shows."""


class ClusterError(RuntimeError):
    """The cluster or one of its members did not start or stop."""


class _Launcher:
    def __init__(self, command: list[str], log: IO[bytes], timeout: float) -> None:
        # The application's settings for its own cluster must not configure this one.
        environment = {name: text for name, text in os.environ.items() if not name.startswith("KVORUM_")}
        self._log = log
        self._timeout = timeout
        self._output = b""
        pipe = subprocess.PIPE
        try:
            self._process = subprocess.Popen(
                command, bufsize=0, stdin=pipe, stdout=pipe, stderr=log, env=environment, start_new_session=True
            )
        except OSError as error:
            raise ClusterError(f"cannot run {command[0]}: {error.strerror}") from error

    def log(self) -> str:
        return os.pread(self._log.fileno(), os.fstat(self._log.fileno()).st_size, 0).decode(errors="replace")

    def expect(self, start: str, what: str) -> str:
        """Wait for an output line that begins with `start`, and return its rest. `what` names the action in errors."""
        assert self._process.stdout
        deadline = time.monotonic() + self._timeout
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while True:
                while b"\n" not in self._output:
                    if not selector.select(max(0.0, deadline - time.monotonic())):
                        raise self._error(f"{what}: not finished after {self._timeout:g} s")
                    if not (received := self._process.stdout.read(4096)):
                        raise self._error(f"{what}: `kvorum local` has ended with code {self._process.wait()}")
                    self._output += received
                first, _, self._output = self._output.partition(b"\n")
                line = first.decode(errors="replace")
                if line.startswith("error: "):
                    raise self._error(f"{what}: {line.removeprefix('error: ')}")
                if line.startswith(start):
                    return line.removeprefix(start)

    def command(self, text: str) -> None:
        assert self._process.stdin
        if self._process.stdin.closed:
            raise ClusterError(f"{text}: the cluster is closed")
        with contextlib.suppress(BrokenPipeError):  # `expect` reports the end
            self._process.stdin.write(f"{text}\n".encode())
        self.expect("ok", text)

    def close(self) -> None:
        """Stop the launcher with SIGTERM, and wait for it.

        Closing its standard input would not suffice, because a forked child of the test may hold the pipe open.
        """
        with self._process:
            self._process.terminate()

    def _error(self, problem: str) -> ClusterError:
        return ClusterError("\n".join([problem, *self.log().splitlines()[-LOG_LINES:]]))


class Member:
    """One member of a test cluster. `endpoint` is for kvorum's clients, and `etcd_endpoint` for etcd's."""

    def __init__(self, launcher: _Launcher, name: str, endpoint: str, etcd_endpoint: str) -> None:
        self._launcher = launcher
        self.name = name
        self.endpoint = endpoint
        self.etcd_endpoint = etcd_endpoint

    def stop(self) -> None:
        """Stop the member, which keeps its data and ports.

        If the remaining members are a majority, waits until they serve requests.
        """
        self._launcher.command(f"stop {self.name}")

    def start(self) -> None:
        """Start the member again. If a majority is then running, waits until the member serves requests."""
        self._launcher.command(f"start {self.name}")


class Cluster:
    """A running cluster. `endpoints` are for kvorum's clients, and `etcd_endpoints` for etcd's.

    `members` has a Member for each node, with which a test can stop and start it.
    """

    def __init__(self, launcher: _Launcher, cleanup: contextlib.ExitStack) -> None:
        self._launcher = launcher
        self._cleanup = cleanup
        self.etcd_endpoints = launcher.expect("ETCDCTL_ENDPOINTS=", "starting the cluster").split(",")
        self.endpoints = launcher.expect("KVORUMCTL_ENDPOINTS=", "starting the cluster").split(",")
        self.members = [
            Member(launcher, f"node{number}", *endpoints)
            for number, endpoints in enumerate(zip(self.endpoints, self.etcd_endpoints, strict=True), 1)
        ]

    def client(self, **options: Any) -> Client:
        """A new client with these options. It is closed with the cluster."""
        return self._cleanup.enter_context(Client(self.endpoints, **options))

    def log(self) -> str:
        """What the members have logged so far."""
        return self._launcher.log()


@contextlib.contextmanager
def cluster(
    members: int = 1, *, program: str | os.PathLike[str] | None = None, timeout: float = 60.0
) -> Iterator[Cluster]:
    """Run an empty cluster on free ports of 127.0.0.1. At the end of the block, its processes and files are removed.

    Args:
      program: the `kvorum` program. By default it is looked for beside this Python, and then in PATH.
      timeout: the seconds to wait for the cluster, and for each `stop` and `start` of a member.

    Raises:
      ClusterError: the program is missing, or the cluster does not start.
    """
    found = find_server() if program is None else os.fspath(program)
    if found is None:
        raise ClusterError(
            "kvorum.testing needs the `kvorum` program, which is not in PATH. On Linux, unpack the archive of `make "
            "dist` and add its bin/ to PATH, or run `pip install .` in a clone (docs/install/server.md). Or give its "
            "path as `program`."
        )
    with contextlib.ExitStack() as cleanup:
        log = cleanup.enter_context(tempfile.TemporaryFile("a+b"))
        launcher = _Launcher([found, "local", f"--nodes={members}", "--base-port=0", "--control"], log, timeout)
        cleanup.callback(launcher.close)
        yield Cluster(launcher, cleanup)
