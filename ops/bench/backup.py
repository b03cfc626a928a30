"""What `kvorumctl backup run` costs: the put rate of three members with and without it, its lag, and its memory.

The difference is smaller than the drift of a shared machine, so short phases with a running and a stopped agent take
turns, in alternating order. The agent catches up between phases, which is not timed. It shares the members' machine,
and the values are random, so that compressing them costs the most.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import kvorum
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from ops.bench.bursts import BURST_PUTS, burst, put_requests
from ops.bench.figures import Options, Row
from ops.bench.order import in_turn
from ops.bench.systems import ROOT, running

PAIRS, PHASE_SECONDS = 6, 2.0
CATCH_UP_SECONDS_MAX = 120.0


def put_rate(client: kvorum.Client, requests: Iterator[bytes], phase_seconds: float) -> float:
    seconds, puts = 0.0, 0
    while seconds < phase_seconds:
        seconds += burst(client, requests)
        puts += BURST_PUTS
    return puts / seconds


def catch_up(client: kvorum.Client, directory: str) -> float:
    """Returns the seconds until the archive has the cluster's current revision."""
    began, revision = time.monotonic(), client.status().header.revision
    archive = Archive(open_store(directory))
    while not archive.index().snapshots or archive.catalogue().chains[-1].end.revision < revision:
        if time.monotonic() - began > CATCH_UP_SECONDS_MAX:
            raise RuntimeError(f"the archive has not reached revision {revision}")
        time.sleep(0.1)
    return time.monotonic() - began


def peak_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def measure(endpoints: list[str], directory: str, pairs: int, phase_seconds: float) -> list[Row]:
    requests = put_requests()
    command = [sys.executable, "-m", "kvorum.ctl.main", "--endpoints", ",".join(endpoints), "backup", "run", directory]
    rates: dict[bool, list[float]] = {True: [], False: []}
    lags = []
    with kvorum.client(endpoints) as client, subprocess.Popen(command, cwd=ROOT) as agent:
        try:
            catch_up(client, directory)
            for number in range(pairs):
                for active in in_turn((True, False), number):
                    agent.send_signal(signal.SIGCONT if active else signal.SIGSTOP)
                    rates[active].append(put_rate(client, requests, phase_seconds))
                    agent.send_signal(signal.SIGCONT)
                    lag = catch_up(client, directory)
                    lags += [lag] if active else []
            memory = peak_mb(agent.pid)
        finally:
            agent.kill()
    return [
        Row("puts/s, backup agent", "/s", rates[False], rates[True], more_is_better=True),
        Row("backup agent: longest lag of the archive", "s", kvorum=[max(lags)]),
        Row("backup agent: peak memory", "MB", kvorum=[memory]),
    ]


def rows(options: Options) -> list[Row]:
    print("backup agent")
    with (
        running("kvorum", 3, options.directory) as cluster,
        tempfile.TemporaryDirectory(dir=options.directory) as directory,
    ):
        return measure(cluster.native, directory, *((1, 0.1) if options.quick else (PAIRS, PHASE_SECONDS)))
