"""`kvorum local`: a whole cluster on one machine, in the foreground.

    without --base-port        gateway 2379, 22379, 32379 ... (as in etcd's own local cluster), and from there
                               + 1 peer, + 2 native, + 3 watch, + 4 broadcast, + 5 metrics
    with --base-port P         node i (from 0): P + 20 i, and the same steps; 0 chooses free ports

Each node is a `kvorum node` process with a data directory below DIR. This process does for the nodes what systemd does
on a server: it restarts a node that was killed. A node stays down if it was asked to stop, or if its exit code
indicates that a restart cannot help; the others keep running. cluster/cli/local_control.py serves tests.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from cluster.cli import local_ports
from cluster.cli.local_control import Control
from cluster.config.settings import GATEWAY_PORT, ConfigError
from cluster.config.sources import TOOL_VARIABLES
from cluster.datadir import files
from cluster.runtime import log
from cluster.runtime.exits import FINAL, describe
from cluster.runtime.spawning import spawn
from cluster.runtime.stop_times import GATEWAYS_MAX, node_stop_seconds
from cluster.supervisor.process_manager import LEAVE_STOPPED, RESTART, CannotStart, ProcessManager

NODES_MAX = 6
"""The maximum number of nodes without --base-port. Node 7 would need port 72379, which doesn't exist."""

GRACE_SECONDS = node_stop_seconds(GATEWAYS_MAX) + 1
"""Time between SIGTERM and SIGKILL: longer than a node needs to stop, even if it must kill all its processes."""
PORTS_SECONDS_MAX = 5.0
"""How long to wait for ports that are taken. The nodes of an earlier `kvorum local` may still be stopping."""

STEP_GATEWAY, STEP_PEER, STEP_NATIVE, STEP_WATCH, STEP_BROADCAST, STEP_METRICS = range(6)


class LocalNode(NamedTuple):
    """A node of a local cluster: its name, its data directory, and the first of its six ports."""

    name: str
    data_dir: str
    port: int

    def url(self, step: int, scheme: str = "tcp") -> str:
        return f"{scheme}://127.0.0.1:{self.port + step}"


def layout(nodes: int, data_dir: str, base_port: int | None = None) -> list[LocalNode]:
    """The nodes of a cluster. Raises ConfigError if their ports do not fit."""
    if base_port is None:
        first = [GATEWAY_PORT + (i + 1) * 10_000 if i else GATEWAY_PORT for i in range(nodes)]
    else:
        first = [base_port + local_ports.PORTS_APART * i for i in range(nodes)]
    if nodes < 1 or (base_port is None and nodes > NODES_MAX):
        raise ConfigError(f"--nodes {nodes}: expected 1 to {NODES_MAX}, or more with --base-port")
    if min(first) < 1 or max(first) + STEP_METRICS > 65535:
        raise ConfigError(f"--base-port {base_port}: the ports of {nodes} nodes don't fit between 1 and 65535")
    root = os.path.abspath(data_dir)
    return [LocalNode(f"node{i + 1}", os.path.join(root, f"node{i + 1}"), port) for i, port in enumerate(first)]


def arguments(nodes: list[LocalNode], node: LocalNode, settings: Mapping[str, str]) -> list[str]:
    """The command line of `node`, without `kvorum`."""
    own = {
        "name": node.name,
        "data-dir": node.data_dir,
        "listen-client-urls": node.url(STEP_GATEWAY, "http"),
        "listen-peer-urls": node.url(STEP_PEER, "http"),
        "listen-native-url": node.url(STEP_NATIVE),
        "listen-watch-url": node.url(STEP_WATCH),
        "listen-broadcast-url": node.url(STEP_BROADCAST),
        "listen-metrics-urls": node.url(STEP_METRICS, "http"),
        "initial-advertise-peer-urls": node.url(STEP_PEER, "http"),
        "initial-cluster": ",".join(f"{each.name}={each.url(STEP_PEER, 'http')}" for each in nodes),
    }
    return ["node", *(f"--{name}={text}" for name, text in {**own, **settings}.items())]


def main(count: int, data_dir: str | None, base_port: int | None, settings: Mapping[str, str], control: bool) -> int:
    """Run a cluster of `count` nodes until it is stopped. Returns the exit code. Raises ConfigError."""
    layout(count, "", local_ports.FIRST if base_port == 0 else base_port)  # before anything is created
    if data_dir and files.has_member(data_dir) and not os.path.exists(Path(data_dir, "node1")):
        raise ConfigError(
            f"--data-dir {data_dir}: this is the data directory of one member. `kvorum local` takes the directory that "
            "contains node1, node2 and so on; `kvorum node` runs a single member"
        )
    # ETCD_* variables describe a single member, so they cannot apply to all nodes.
    environment = {
        name: text for name, text in os.environ.items() if not name.startswith("ETCD_") and name not in TOOL_VARIABLES
    }
    with ExitStack() as held:
        try:
            if data_dir is None:
                data_dir = held.enter_context(tempfile.TemporaryDirectory(prefix="kvorum.local-"))
                # A temporary cluster gets small WAL segments, unless a flag or a variable may have allowed larger
                # entries.
                if "max-request-bytes" not in settings and not any(name.startswith("KVORUM_") for name in environment):
                    environment |= _small_files()
            if base_port == 0:
                base_port = local_ports.base_port(count, Path(data_dir), held)
        except OSError as error:
            raise ConfigError(f"--data-dir: {error}") from error
        nodes = layout(count, data_dir, base_port)
        _await_ports(nodes)
        return _run(nodes, settings, environment, control)


def port_problem(nodes: list[LocalNode]) -> str:
    """Why the nodes cannot listen on their ports, or ""."""
    return local_ports.problem(node.port for node in nodes)


def _await_ports(nodes: list[LocalNode]) -> None:
    """Wait until the nodes' ports are free. Raises ConfigError if they stay taken.

    Another cluster on these ports would pass this one's health checks.
    """
    deadline = time.monotonic() + PORTS_SECONDS_MAX
    while problem := port_problem(nodes):
        if time.monotonic() > deadline:
            raise ConfigError(f"{problem}. Stop the program that uses it, or choose other ports with --base-port")
        time.sleep(0.05)


def _small_files() -> dict[str, str]:
    """Environment variables that shrink WAL segments to just hold the largest entry of the default settings."""
    from kvorum import wire  # imported late: `make up` uses this module before it has installed the libraries
    from storage.log.wal import TEST_VARIABLE

    return {TEST_VARIABLE: str(wire.BATCH_BYTES_MAX + (1 << 20))}


def _run(nodes: list[LocalNode], settings: Mapping[str, str], environment: dict[str, str], control: bool) -> int:
    """Run the nodes until SIGTERM or SIGINT, and return 0.

    Without `control`, the run also ends when no node is left, and returns the exit code of the last one.
    """
    by_name = {node.name: node for node in nodes}
    last = 0

    def start(name: str) -> subprocess.Popen[bytes]:
        try:
            return spawn(["cluster.cli.main", *arguments(nodes, by_name[name], settings)], environment=environment)
        except OSError as error:
            raise CannotStart(str(error)) from error

    def on_exit(name: str, code: int) -> int:
        nonlocal last
        if code != 0 and code not in FINAL:
            return RESTART
        last = code
        log.warn(f"{name} {describe(code)} and stays down")
        return LEAVE_STOPPED

    manager = ProcessManager(by_name, start, on_exit, lambda: None)
    log.setup("local", settings.get("log-level", "info"), settings.get("log-format", "console"))
    print(table(nodes), flush=True)
    health_ports = {node.name: node.port + STEP_METRICS for node in nodes}
    manager.repeat(Control(manager, health_ports, _variables(nodes), GRACE_SECONDS, reads_commands=control).poll)
    try:
        manager.run(ends_when_empty=not control)
    except BrokenPipeError:  # the program that reads the endpoints has gone
        manager.stopping = True
    if manager.stopping:
        log.info("stopping")
        last = 0
    manager.stop(by_name, grace_seconds=GRACE_SECONDS)
    return last


def _variables(nodes: list[LocalNode]) -> str:
    etcds = ",".join(f"127.0.0.1:{node.port + STEP_GATEWAY}" for node in nodes)
    return f"ETCDCTL_ENDPOINTS={etcds}\nKVORUMCTL_ENDPOINTS={','.join(node.url(STEP_NATIVE) for node in nodes)}"


def table(nodes: list[LocalNode]) -> str:
    """The addresses and data directories of all nodes, as a human-readable table."""
    rows = [
        ("node", "etcd port", "native port", "watch port", "broadcast port", "metrics port", "peers", "data"),
        *(
            (
                node.name,
                f"127.0.0.1:{node.port + STEP_GATEWAY}",
                node.url(STEP_NATIVE),
                node.url(STEP_WATCH),
                f"127.0.0.1:{node.port + STEP_BROADCAST}",
                node.url(STEP_METRICS, "http"),
                f"127.0.0.1:{node.port + STEP_PEER}",
                node.data_dir,
            )
            for node in nodes
        ),
    ]
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
    return "\n".join(lines)
