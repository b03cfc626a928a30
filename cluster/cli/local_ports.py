"""Checks that the ports of `kvorum local` are free, and chooses them for `--base-port 0`.

Nodes know each other's ports before they start, and keep them over restarts, so the kernel cannot assign them. They are
drawn from below the kernel's range for outgoing connections. Each node has a block of PORTS_APART ports, and its
launcher holds the block's last one. So launchers that start at the same time never choose the same block.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from cluster.config.settings import ConfigError
from kvorum._shared.filesystem import exists

PORTS_APART = 20
PORTS_USED = 6
FIRST = 10_000
END = 32_760
ATTEMPTS = 200
FILE = "base-port"
"""The file in the cluster's directory that records the chosen base port.

The members' data has their peer URLs, so a later start needs the same ports.
"""


def base_port(nodes: int, directory: Path, held: ExitStack) -> int:
    """Choose the first port of the cluster in `directory`, or reuse the one that an earlier start has recorded there.

    Returns that port. The nodes' ports stay reserved until `held` closes. Raises ConfigError and OSError.
    """
    saved = directory / FILE
    if exists(saved):
        text = saved.read_text(errors="replace").strip()
        if not text.isdecimal() or not FIRST <= int(text) < END:
            raise ConfigError(f"{saved}: expected a port from {FIRST} to {END - 1}")
        if not _reserve(int(text), nodes, held):
            raise ConfigError(
                f"--base-port 0: the cluster in {directory} needs the ports from {text}, which are in use"
            )
        return int(text)
    if exists(directory / "node1"):
        raise ConfigError(f"--base-port 0: the cluster in {directory} was created with other ports; give those")
    candidates = range(FIRST, END - PORTS_APART * nodes, PORTS_APART)
    for base in random.sample(candidates, min(ATTEMPTS, len(candidates))):
        if _reserve(base, nodes, held):
            directory.mkdir(parents=True, exist_ok=True)
            partial = saved.with_suffix(".new")
            partial.write_text(f"{base}\n")
            partial.replace(saved)  # before any node has data
            return base
    raise ConfigError(f"--base-port 0: no free ports for {nodes} nodes between {FIRST} and {END}")


def problem(first_ports: Iterable[int]) -> str:
    """Why nodes whose ports begin at `first_ports` cannot listen on them; "" if all these ports are free."""
    for first in first_ports:
        for port in range(first, first + PORTS_USED):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("127.0.0.1", port))
                except OSError as error:
                    return f"cannot listen on port {port}: {error.strerror}"
    return ""


def _reserve(base: int, nodes: int, held: ExitStack) -> bool:
    """Try to reserve the nodes' blocks of ports from `base` on, until `held` closes. Returns whether all were free."""
    first_ports = range(base, base + PORTS_APART * nodes, PORTS_APART)
    with ExitStack() as blocks:
        try:
            for first in first_ports:
                blocks.enter_context(socket.create_server(("127.0.0.1", first + PORTS_APART - 1)))
        except OSError:
            return False
        if problem(first_ports):
            return False
        held.push(blocks.pop_all())
    return True
