"""Runs etcdctl against one cluster, and makes its output comparable."""

from __future__ import annotations

import contextlib
import json
import shlex
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from tests.conftest import environment
from tests.system.harness.cluster import eventually
from tests.system.realclients.names import Names

SECONDS = 60.0
"""The timeout of a command that takes 0.1 s on an idle machine."""
CHECK_SECONDS = 300
"""The timeout of a command that takes a minute."""


class Told(NamedTuple):
    command: str
    code: int
    lines: list[str]


class Ctl:
    """etcdctl for one cluster."""

    def __init__(self, program: str, endpoints: list[str]) -> None:
        self.program, self.endpoints = program, endpoints
        listed = json.loads(self._run(["member", "list", "-w", "json"], "").stdout)
        self.names = Names(listed["header"]["cluster_id"], listed["members"])
        self.vocabulary = {f"{member['name']}-id": f"{member['ID']:x}" for member in listed["members"]}
        """The values of braces in a command: members, and the granted leases."""

    def _command(self, words: list[str], *, everywhere: bool = False) -> list[str]:
        endpoints = ",".join(self.endpoints) if everywhere else self.endpoints[0]
        return [self.program, f"--endpoints={endpoints}", "--command-timeout=40s", "--dial-timeout=20s", *words]

    def _run(
        self, words: list[str], stdin: str, *, everywhere: bool = False, seconds: float = SECONDS
    ) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._command(words, everywhere=everywhere),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=seconds,
            env=environment(ETCDCTL_API="3"),
        )

    def json(self, command: str) -> Any:
        """Its description of all members, unchanged."""
        ran = self._run([*shlex.split(command), "-w", "json"], "", everywhere=True)
        assert ran.returncode == 0, ran.stderr
        return json.loads(ran.stdout)

    def check(self, kind: str) -> tuple[int, str]:
        """Run its small load test of this kind. Returns the exit code and the last line."""
        ran = self._run([f"--command-timeout={CHECK_SECONDS}s", "check", kind, "--load=s"], "", seconds=CHECK_SECONDS)
        return ran.returncode, ran.stdout[-1000:] + ran.stderr[-1000:]

    def do(self, command: str, stdin: str = "", *, everywhere: bool = False, ordered: bool = True) -> Told:
        ran = self._run(shlex.split(command.format(**self.vocabulary)), stdin, everywhere=everywhere)
        if command.startswith("lease grant") and ran.returncode == 0 and "-w" not in command:
            self.vocabulary[f"lease{sum('lease' in name for name in self.vocabulary)}"] = ran.stdout.split()[1]
        lines = self.names.of(ran.stdout + ran.stderr).splitlines()
        if ran.returncode == 0:
            # On a busy machine without heartbeats, a call may have been repeated.
            lines = [line for line in lines if "retrying of unary invoker failed" not in line]
        return Told(command, ran.returncode, lines if ordered else sorted(lines))

    def stream(self, command: str, last: str, stdin: str = "", meanwhile: tuple[str, ...] = ()) -> Told:
        """Run it until it prints a line that contains `last`. `meanwhile` are commands to run after its first line."""
        words = self._command(shlex.split(command.format(**self.vocabulary)))
        running = subprocess.Popen(
            words,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=environment(ETCDCTL_API="3"),
        )
        watchdog = threading.Timer(SECONDS, running.kill)
        watchdog.start()
        lines = [""]
        try:
            assert running.stdin is not None
            assert running.stdout is not None
            running.stdin.write(stdin)
            running.stdin.flush()
            for line in running.stdout:
                lines.append(line.rstrip("\n"))
                if len(lines) == 2:
                    for one in meanwhile:
                        self.do(one)
                if last in line:
                    break
        finally:
            watchdog.cancel()
            running.send_signal(signal.SIGINT)
            running.communicate(timeout=SECONDS)
        assert last in lines[-1], (command, lines)
        return Told(command, 0, self.names.of("\n".join(lines)).splitlines())

    @contextlib.contextmanager
    def running(self, command: str) -> Iterator[None]:
        """Run it during the block, then interrupt it. It must not end earlier."""
        words = self._command(shlex.split(command))
        running = subprocess.Popen(words, stdout=subprocess.DEVNULL, env=environment(ETCDCTL_API="3"))
        try:
            yield
            assert running.poll() is None, command
        finally:
            running.send_signal(signal.SIGINT)
            running.wait(SECONDS)

    def await_key(self, key: str) -> None:
        eventually(lambda: self.do(f"get {key}").lines, what=key)


class Step(NamedTuple):
    command: str
    stdin: str = ""
    refused: bool = False


def no(command: str, stdin: str = "") -> Step:
    return Step(command, stdin, refused=True)


DEBIAN = Path("/usr/bin/etcdctl")
"""3.4, of the package etcd-client (ops/develop.sh)."""
