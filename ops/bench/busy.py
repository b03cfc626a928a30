"""Finds out from /proc whether other processes use the CPUs.

Three kinds of CPU time do not count:

- That of this process and its descendants.
- That of kernel threads. Writeback, reclaim and the network stack work for the benchmark itself.
- The time that the host of a virtual machine steals. A user cannot stop it, and it grows with the benchmark's own
  load. The page states its share instead.

Processes outside this one's PID namespace are not visible.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter, deque
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

CPUS_MAX = 0.25
"""The daemons of an idle machine use a few hundredths of a CPU, and a build or a test run uses at least one."""
SAMPLE_SECONDS = 3.0
WINDOW_SECONDS = 60.0
"""During a section the limit applies to every period of this length. A blip passes, and a long job is not averaged
away by a long section."""
_TICK = os.sysconf("SC_CLK_TCK")
_PF_KTHREAD = 0x00200000


class Process(NamedTuple):
    name: str
    parent: int
    started: int
    kernel: bool
    seconds: float
    """CPU time, including that of the children that it has waited for, so that short processes count too."""


Processes = Mapping[int, Process]


class Usage(NamedTuple):
    """The CPU seconds that each other process has used in `seconds`."""

    by_process: Mapping[str, float]
    seconds: float

    @property
    def cpus(self) -> float:
        return sum(self.by_process.values()) / self.seconds

    @property
    def busy(self) -> bool:
        return self.cpus > CPUS_MAX

    def __str__(self) -> str:
        busiest = sorted(self.by_process.items(), key=lambda item: -item[1])[:3]
        names = ", ".join(f"{name} {used / self.seconds:.2f}" for name, used in busiest)
        return f"other processes used {self.cpus:.2f} CPUs over {self.seconds:.0f} s (limit {CPUS_MAX}): {names}"


def parse_stat(text: str) -> Process:
    """Parse /proc/PID/stat. The name may contain spaces and parentheses."""
    head, _, tail = text.rpartition(")")
    fields = tail.split()
    return Process(
        name=head.partition("(")[2],
        parent=int(fields[1]),
        started=int(fields[19]),
        kernel=bool(int(fields[6]) & _PF_KTHREAD),
        seconds=sum(map(int, fields[11:15])) / _TICK,
    )


def processes() -> Processes:
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            found[int(pid)] = parse_stat(Path("/proc", pid, "stat").read_text(errors="replace"))
        except FileNotFoundError, ProcessLookupError, PermissionError:
            continue  # It has ended, or is hidden.
    return found


def _lineage(pid: int, table: Processes) -> list[int]:
    """The process and its ancestors, nearest first."""
    found: list[int] = []
    while pid in table and pid not in found:
        found.append(pid)
        pid = table[pid].parent
    return found


def used_by_others(before: Processes, after: Processes, own: int) -> dict[str, float]:
    """The CPU seconds between two samples of each process that is not a kernel thread, `own` or its descendant."""
    survivors = {pid for pid, process in before.items() if pid in after and after[pid].started == process.started}
    used = {pid: process.seconds for pid, process in after.items()}
    for pid, process in before.items():
        # The time of a process that has ended is now part of an ancestor's.
        heir = next((each for each in _lineage(pid, before) if each in survivors), None)
        if heir is not None:
            used[heir] -= process.seconds
    return {
        f"{after[pid].name} (pid {pid})": seconds
        for pid, seconds in used.items()
        if seconds > 0.5 / _TICK and not after[pid].kernel and own not in _lineage(pid, after)
    }


def sample() -> Usage:
    before, began = processes(), time.monotonic()
    time.sleep(SAMPLE_SECONDS)
    return Usage(used_by_others(before, processes(), os.getpid()), time.monotonic() - began)


def wait_for_quiet(samples: int) -> Usage:
    """The first sample that is not busy, or else the last of `samples`."""
    for _ in range(samples - 1):
        if not (usage := sample()).busy:
            return usage
    return sample()


class History:
    """Keeps the busiest WINDOW_SECONDS of a series of samples."""

    def __init__(self) -> None:
        self.worst = Usage({}, WINDOW_SECONDS)
        self._recent: deque[Usage] = deque()

    def add(self, usage: Usage) -> None:
        self._recent.append(usage)
        while sum(each.seconds for each in self._recent) - self._recent[0].seconds >= WINDOW_SECONDS:
            self._recent.popleft()
        total: Counter[str] = Counter()
        for each in self._recent:
            total.update(each.by_process)
        window = Usage(total, max(WINDOW_SECONDS, sum(each.seconds for each in self._recent)))
        self.worst = max(self.worst, window, key=lambda each: each.cpus)


class Monitor(threading.Thread):
    """Samples the machine from start() until stop()."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self._history = History()
        self._stopped = threading.Event()
        self._ticks = _machine_ticks()
        self._complete = False

    def run(self) -> None:
        before, began, last = processes(), time.monotonic(), False
        while not last:
            last = self._stopped.wait(SAMPLE_SECONDS)
            after, now = processes(), time.monotonic()
            self._history.add(Usage(used_by_others(before, after, os.getpid()), now - began))
            before, began = after, now
        self._complete = True

    def stop(self) -> tuple[Usage, float]:
        """Return the busiest period, and the share of the CPUs' time that the host has stolen. Raises RuntimeError if
        the sampling has failed."""
        self._stopped.set()
        self.join()
        if not self._complete:
            raise RuntimeError("the load of the machine is unknown; the cause is above")
        ticks = [now - then for now, then in zip(_machine_ticks(), self._ticks, strict=True)]
        return self._history.worst, ticks[-1] / max(1, sum(ticks))


def _machine_ticks() -> list[int]:
    """user, nice, system, idle, iowait, irq, softirq and steal."""
    return [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
