"""A fake child process of a supervisor. Its test tells it what to do, in the file <data dir>/../behave.NAME.

Each start takes the first line of the file: `exit N` exits with that code, `stubborn` ignores SIGTERM. With an empty
line or without the file, the process runs until SIGTERM. It appends "NAME EPOCH PID" to <data dir>/../lives, listens at
the same address as the real process, and writes the metrics by which the supervisor sees that it works. `behind`
keeps an apply process from becoming ready.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.runtime.child import die_with_parent
from cluster.runtime.metrics import ApplyMetrics, metric_sets, metrics_directory


def main(name: str, argv: Sequence[str]) -> int:
    die_with_parent()
    config, epoch = NodeConfig.load(argv[0]), int(argv[1])
    outside = Path(config.data_dir).parent
    script = outside / f"behave.{name}"
    lines = script.read_text().splitlines() if script.exists() else []
    if lines:
        script.write_text("\n".join(lines[1:]))
    verb, _, argument = (lines[0] if lines else "").partition(" ")
    stopped = []
    signal.signal(
        signal.SIGTERM, signal.SIG_IGN if verb == "stubborn" else lambda number, frame: stopped.append(number)
    )
    with open(outside / "lives", "a", encoding="ascii") as file:  # from now on, the test may stop this process
        file.write(f"{name} {epoch} {os.getpid()}\n")
    if verb == "exit":
        print(f"{name}: exiting with {argument}, as the test wants", file=sys.stderr)
        return int(argument)
    urls = {"raft": config.listen_peers[0], "apply": config.listen_native, "watch": config.listen_watch}
    urls["gateway"] = config.listen_client[0]
    host, _, port = urls[name].removeprefix("tcp://").partition(":")
    metrics = metric_sets(config.gateways)[name]
    metrics.open(f"{metrics_directory(config.run_dir)}/{name}")
    if isinstance(metrics, ApplyMetrics):
        metrics.ready.set(verb != "behind")
    with socket.create_server((host, int(port))):
        if name in ("watch", "gateway"):
            metrics.serving.set(True)
        while not stopped:
            metrics.last_turn.set_to_current_time()
            time.sleep(0.02)
    with open(outside / "lives", "a", encoding="ascii") as file:
        file.write(f"{name} stopped {os.getpid()}\n")
    return 0
