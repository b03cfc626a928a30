"""What `kvorumctl backup run` costs: the put rate of three members with and without it, its lag, and its memory.

    python -m ops.bench.backup [--pairs 12]

The difference is smaller than the drift of a shared machine, so short phases with a running and a stopped agent take
turns, in alternating order. The agent catches up between phases, which is not timed. It shares the members' machine,
and the values are random, so that compressing them costs the most.
"""

from __future__ import annotations

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.backup.archive import Archive
from kvorum.backup.store import open_store
from ops.bench.exactly_once import BURST_PUTS, KEYS, VALUE_BYTES, burst
from ops.bench.systems import REPORTS, ROOT, Kvorum, running

PHASE_SECONDS = 4.0
CATCH_UP_SECONDS_MAX = 120.0
GOAL = 0.9


def put_rate(client: kvorum.Client, requests: Iterator[bytes]) -> float:
    seconds, puts = 0.0, 0
    while seconds < PHASE_SECONDS:
        seconds += burst(client, requests)
        puts += BURST_PUTS
    return puts / seconds


def catch_up(client: kvorum.Client, directory: str) -> float:
    """Returns the seconds until the archive has the cluster's current revision."""
    began, revision = time.monotonic(), client.status().header.revision
    archive = Archive(open_store(directory))
    while not archive.index().snapshots or archive.catalogue().chains[-1].end.revision < revision:
        if time.monotonic() - began > CATCH_UP_SECONDS_MAX:
            raise SystemExit(f"the archive has not reached revision {revision}")
        time.sleep(0.1)
    return time.monotonic() - began


def peak_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def measure(endpoints: list[str], directory: str, pairs: int) -> None:
    puts = [pb.PutRequest(key=b"bench/%08d" % n, value=os.urandom(VALUE_BYTES)) for n in range(KEYS)]
    requests = itertools.cycle([put.SerializeToString() for put in puts])
    command = [sys.executable, "-m", "kvorum.ctl.main", "--endpoints", ",".join(endpoints), "backup", "run", directory]
    rates: dict[bool, list[float]] = {True: [], False: []}
    lags, memory = [], []
    with kvorum.client(endpoints) as client, subprocess.Popen(command, cwd=ROOT) as agent:
        try:
            catch_up(client, directory)
            for number in range(pairs):
                for active in (True, False)[:: -1 if number % 2 else 1]:
                    agent.send_signal(signal.SIGCONT if active else signal.SIGSTOP)
                    rates[active].append(put_rate(client, requests))
                    agent.send_signal(signal.SIGCONT)
                    lag = catch_up(client, directory)
                    lags += [lag] if active else []
                memory.append(peak_mb(agent.pid))
        finally:
            agent.kill()
    low, ratio, high = statistics.quantiles([on / off for on, off in zip(rates[True], rates[False], strict=True)], n=4)
    print(f"puts/s: {statistics.mean(rates[True]):,.0f} with the agent, {statistics.mean(rates[False]):,.0f} without")
    print(f"ratio: median {ratio:.2f}, quartiles {low:.2f} and {high:.2f}")
    print(f"the last put of a phase was in the archive after at most {max(lags):.1f} s")
    print("the agent's peak memory after each pair, in MiB:", " ".join(f"{each:.0f}" for each in memory))
    print(f"goal {GOAL}: {'met' if ratio >= GOAL else 'missed'}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.backup", description="the cost of continuous backup")
    parser.add_argument("--pairs", type=int, default=12, help="of phases (default 12)")
    options = parser.parse_args()
    if options.pairs < 2:
        parser.error("--pairs must be at least 2")
    REPORTS.mkdir(parents=True, exist_ok=True)
    with running(Kvorum(), 3, REPORTS) as cluster, tempfile.TemporaryDirectory(dir=REPORTS) as directory:
        measure(cluster.endpoints, directory, options.pairs)


if __name__ == "__main__":
    main()
