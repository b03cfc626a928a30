"""Sends commands to the clients in a driver, and records their reports. Times are those of time.monotonic()."""

from __future__ import annotations

import contextlib
import math
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from tests.conftest import environment

LEASE_SECONDS = 10
"""Libraries renew after a third of it. The rest is longer than etcd takes to end a stream that requires a leader. It is
shorter than the 7 s after which a renewal times out, so no lease depends on where a single last attempt lands."""
BURST = 3
"""Calls come in bursts, so that round robin gives each member calls of each kind."""


@dataclass
class Call:
    kind: str
    began: float
    ended: float = math.inf
    error: str = ""


class WatchReport(NamedTuple):
    at: float
    kind: str
    text: str


@dataclass
class Record:
    """The experience of one client. `quiet` is None if its library does not resume watches."""

    calls: list[Call] = field(default_factory=list)
    watch: list[WatchReport] = field(default_factory=list)
    quiet: list[WatchReport] | None = None
    lease: int = 0
    granted_at: float = math.inf
    is_lease_alive: bool = False
    has_recovered: bool = False

    def has_streams(self) -> bool:
        return bool(self.lease) and self.quiet != [] and any(report.kind == "event" for report in self.watch)


class Client:
    """Like an application, it repeats a watch that has ended and a grant that has failed. It repeats no call, and
    leaves the quiet watch to the library."""

    def __init__(self, send: Callable[[str], None], *, resumes: bool) -> None:
        self.record, self._send = Record(), send
        self._due = [f"lease {LEASE_SECONDS}"]
        send("watch")
        if resumes:
            self.record.quiet = []
            send("quiet")

    def step(self, kind: str) -> None:
        while self._due:
            self._send(self._due.pop())
        for _ in range(BURST):
            self.record.calls.append(Call(kind, time.monotonic()))
            self._send(f"{kind} {len(self.record.calls) - 1}")

    def receive(self, kind: str, text: str = "") -> None:
        record, now = self.record, time.monotonic()
        if kind in ("done", "failed"):
            number, _, error = text.partition(" ")
            call = record.calls[int(number)]
            call.error, call.ended = (error or kind) if kind == "failed" else "", now
        elif kind == "granted":
            record.lease, record.granted_at = int(text), now
        elif kind == "quiet":
            kind, _, text = text.partition(" ")
            record.quiet.append(WatchReport(now, kind, text))
        elif kind == "refused":
            self._due.append(f"lease {LEASE_SECONDS}")
        else:
            record.watch.append(WatchReport(now, kind, text))
            if kind == "ended":
                self._due.append("watch")


class Driver:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process, self._lock = process, threading.Lock()
        self._clients: list[Client] = []

    def open(self, endpoints: str, *, resumes: bool) -> Record:
        name = len(self._clients)

        def send(command: str) -> None:
            self._process.stdin.write(f"{name} {command}\n")

        with self._lock:
            send(f"open {endpoints}")
            self._clients.append(Client(send, resumes=resumes))
            self._process.stdin.flush()
        return self._clients[name].record

    def step(self, kind: str) -> None:
        with self._lock:
            for client in self._clients:
                client.step(kind)
            self._process.stdin.flush()

    def read(self) -> None:
        for line in self._process.stdout:
            name, *report = line.strip().split(" ", 2)
            self._clients[int(name)].receive(*report)


@contextlib.contextmanager
def driver(command: list[str], log: Path) -> Iterator[Driver]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        log.open("w") as errors,
        subprocess.Popen(command, env=environment(), stderr=errors, **pipes) as process,
        ThreadPoolExecutor(1) as threads,
    ):
        running = Driver(process)
        reading = threads.submit(running.read)
        try:
            yield running
            assert process.poll() is None, f"{command} has ended"
        finally:
            process.kill()
            print(f"--- {log.name}\n{log.read_text()[-2000:]}")
            reading.result()
