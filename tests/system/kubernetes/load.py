"""Runs the writers and the watcher of clients.py, and checks what they have seen."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass

from tests.system.harness.cluster import ROOT, eventually
from tests.system.kubernetes import clients
from tests.system.kubernetes.node import Node


@dataclass(frozen=True)
class Write:
    writer: int
    key: str
    began: float
    ended: float
    revision: int = 0
    cluster: int = 0
    error: str = ""


class Load:
    """`arguments` are those of clients.py. The lists grow until `close`."""

    def __init__(self, node: Node, *arguments: str) -> None:
        self.writes: list[Write] = []
        self.events: list[tuple[int, str]] = []
        """The revision and the key of each."""
        self.compactions = 0
        """How often the watcher could not resume."""
        self._paused = 0
        command = [node.enter, sys.executable, "-m", clients.__name__, *arguments]
        self._process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            fields = json.loads(line)
            match fields.pop("kind"):
                case "write":
                    self.writes.append(Write(**fields))
                case "event":
                    self.events.append((fields["revision"], fields["key"]))
                case "compacted":
                    self.compactions += 1
                case "paused":
                    self._paused += 1

    def pause(self) -> None:
        """Returns when no write is in flight."""
        self._paused = 0
        print("pause", file=self._process.stdin, flush=True)
        eventually(lambda: self._paused == clients.WRITERS, what="a pause of all writers")

    def resume(self) -> None:
        print("resume", file=self._process.stdin, flush=True)

    def close(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._reader.join()
        assert self._process.wait() == 0

    def acknowledged(self, since: float = 0.0) -> list[Write]:
        """The successful writes that began after that time."""
        return [write for write in self.writes if not write.error and write.began > since]

    def failed(self, since: float) -> list[Write]:
        return [write for write in self.writes if write.error and write.ended > since]

    def wait_until_served(self) -> None:
        """Until every writer has succeeded with a new write. No earlier write is then in flight."""
        now = time.monotonic()

        def served() -> bool:
            assert self._process.poll() is None, "a client has crashed"
            return len({write.writer for write in self.acknowledged(now)}) == clients.WRITERS

        eventually(served, what="a write of every writer")

    def check(self, acknowledged: list[Write], stored: list[tuple[int, str]]) -> None:
        """`stored` has the revision and the key of all the load's keys, as read after these writes. Each write must be
        there with its revision, and the watcher must see exactly these keys, once and in the order of the revisions."""
        lost = {(write.revision, write.key) for write in acknowledged} - set(stored)
        assert not lost, f"{len(lost)} acknowledged writes are lost, the first of them {min(lost)}"
        eventually(lambda: self.events and self.events[-1] >= max(stored), what="the watcher at the newest write")
        events = list(self.events)
        assert [key for key, count in Counter(key for _, key in events).items() if count > 1] == []
        assert events[: len(stored)] == sorted(stored)
