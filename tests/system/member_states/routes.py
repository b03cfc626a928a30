"""The ways by which clients reach the cluster. On each of them, a client's streams begin at member 0."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator

from tests import skips
from tests.conftest import PortBlock
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.network import PartitionedCluster

ROUTES = ALL, ONLY, HAPROXY = "all endpoints", "only this member", "HAProxy"
HAPROXY_DEFAULTS = """
defaults
    mode tcp
    balance roundrobin
    option redispatch
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    default-server check inter 1s
"""
"""The health check only opens a TCP connection."""


@contextlib.contextmanager
def haproxy(cluster: Cluster, count: int) -> Iterator[list[str]]:
    """The endpoints of `count` independent balancers. Each sends its first connection to member 0, if that is up."""
    program, ports = skips.program("haproxy"), PortBlock(200)
    endpoints = [f"127.0.0.1:{ports.base + number}" for number in range(count)]
    servers = "".join(f"    server member{node} {cluster.gateway(node)}\n" for node in range(3))
    sections = [f"listen client{number}\n    bind {endpoint}\n{servers}" for number, endpoint in enumerate(endpoints)]
    settings, log, pid = (cluster.directory / f"haproxy.{suffix}" for suffix in ("cfg", "log", "pid"))
    settings.write_text("".join([HAPROXY_DEFAULTS, *sections]))
    command = [program, "-W", "-n", "2000", "-f", settings, "-p", pid]
    with log.open("w") as output, subprocess.Popen(command, stderr=output) as process:
        try:
            eventually(pid.read_text, what="HAProxy's start")  # a trial connection would take member 0's turn
            yield endpoints
        finally:
            process.terminate()
            ports.release()


@contextlib.contextmanager
def others_refusing(cluster: PartitionedCluster) -> Iterator[None]:
    """Members 1 and 2 refuse etcd's clients, some of which would choose a member at random."""
    ports = ", ".join(cluster.gateway(node).partition(":")[2] for node in (1, 2))
    rule = f"tcp dport {{ {ports} }} tcp flags == syn reject with tcp reset"
    with filtering(cluster, 1, rule), filtering(cluster, 2, rule):
        yield


@contextlib.contextmanager
def filtering(cluster: PartitionedCluster, node: int, rule: str) -> Iterator[None]:
    """Apply a rule of nftables to the packets that a member receives."""
    nft = [*cluster.network.inside(node), skips.program("nft")]
    chain = f"chain input {{ type filter hook input priority 0; {rule}; }}"
    subprocess.run([*nft, f"table ip test {{ {chain}; }}"], check=True)
    yield
    subprocess.run([*nft, "delete table ip test"], check=True)
