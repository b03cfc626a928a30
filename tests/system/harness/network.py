"""A cluster with a network that can be cut: each node is in its own network namespace, and a bridge connects them.

    the tests ── bridge 198.18.x.254 ──┬── 198.18.x.1  node 0
                                       ├── 198.18.x.2  node 1      cut(0, 1): packets from 0 to 1 are lost
                                       └── 198.18.x.3  node 2      without an error

A cut sets a wrong hardware address, so packets leave and never arrive, as with a broken cable. Connections stay open on
both sides, and TCP delivers the lost data after the cut heals. Clients are on the bridge, so they reach both sides of a
partition, unless a node is muted.

This needs root and iproute2. The addresses are reserved for network tests (RFC 2544), so they do not collide with real
ones. The name of the bridge reserves a subnet for this process.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from cluster.cli import local
from tests.system.harness.cluster import Cluster

_NOBODY = "02:00:00:00:00:01"
_SUBNETS = 256
_CLIENTS = 253
"""The host number of the bridge, where the clients are."""


class NoNamespaces(Exception):
    """Network namespaces are not possible here. The text has the reason."""


class Network:
    """A namespace for each node. Raises NoNamespaces."""

    def __init__(self, nodes: int) -> None:
        if os.geteuid() != 0:
            raise NoNamespaces("network namespaces need root")
        if shutil.which("ip") is None:
            raise NoNamespaces("network namespaces need iproute2")
        self._nodes = nodes
        self._cut: set[tuple[int, int]] = set()
        self._claim()
        try:
            self._build()
        except BaseException:
            self.close()
            raise

    def _claim(self) -> None:
        """Create a bridge with an unused name, because other tests may run at the same time."""
        result = ""
        for offset in range(_SUBNETS):
            self._subnet = (os.getpid() + offset) % _SUBNETS
            result = _try("link", "add", self._bridge, "type", "bridge")
            if not result:
                return
            if "File exists" not in result:
                break
        raise NoNamespaces(f"no bridge: {result}")

    def _build(self) -> None:
        _ip("addr", "add", f"{self.host(_CLIENTS)}/24", "dev", self._bridge)
        _ip("link", "set", self._bridge, "up")
        for node in range(self._nodes):
            inside, outside = self._namespace(node), f"{self._bridge}-{node}"
            _ip("netns", "add", inside)
            _ip("link", "add", outside, "type", "veth", "peer", "name", "eth0", "netns", inside)
            _ip("link", "set", outside, "master", self._bridge, "up")
            _ip("-n", inside, "addr", "add", f"{self.host(node)}/24", "dev", "eth0")
            _ip("-n", inside, "link", "set", "lo", "up")
            _ip("-n", inside, "link", "set", "eth0", "up")

    @property
    def _bridge(self) -> str:
        return f"kv{self._subnet}"

    def _namespace(self, node: int) -> str:
        return f"{self._bridge}-{node}"

    def host(self, node: int) -> str:
        return f"198.18.{self._subnet}.{node + 1}"

    def inside(self, node: int) -> list[str]:
        """The command prefix that runs a program in the node's namespace, in the same process."""
        return ["ip", "netns", "exec", self._namespace(node)]

    def cut(self, sender: int, receiver: int) -> None:
        """Cut a link in this direction only."""
        self._cut.add((sender, receiver))
        _ip(
            *("-n", self._namespace(sender), "neigh", "replace", self.host(receiver)),
            *("lladdr", _NOBODY, "dev", "eth0", "nud", "permanent"),
        )

    def part(self, one: int, other: int) -> None:
        self.cut(one, other)
        self.cut(other, one)

    def isolate(self, node: int) -> None:
        """Cut a node off from all other nodes. Clients still reach it."""
        for other in range(self._nodes):
            if other != node:
                self.part(node, other)

    def mute(self, node: int) -> None:
        """Lose everything that a node sends to clients. The other nodes still reach it."""
        self.cut(node, _CLIENTS)

    def throttle(self, node: int, kbits: int) -> None:
        """Limit what a node sends, for good. Packets queue for up to 0.4 s, and further ones are lost."""
        shape = f"tc qdisc add dev eth0 root tbf rate {kbits}kbit burst 4k latency 400ms"
        _ip("netns", "exec", self._namespace(node), *shape.split())

    def heal(self) -> None:
        for sender, receiver in self._cut:
            _ip("-n", self._namespace(sender), "neigh", "del", self.host(receiver), "dev", "eth0")
        self._cut.clear()

    def close(self) -> None:
        """Remove everything that exists. The nodes must have ended."""
        for node in range(self._nodes):
            _try("netns", "del", self._namespace(node))
            _try("link", "del", f"{self._bridge}-{node}")
        _try("link", "del", self._bridge)


class PartitionedCluster(Cluster):
    """A Cluster whose nodes are in the namespaces of `network`, which it closes."""

    def __init__(
        self,
        directory: Path,
        network: Network,
        nodes: int = 3,
        settings: dict[str, str] | None = None,
        *,
        shared: bool = False,
    ) -> None:
        super().__init__(directory, nodes=nodes, settings={"insecure": "true", **(settings or {})}, shared=shared)
        self.network = network

    def host(self, node: int) -> str:
        return self.network.host(node)

    def command(self, node: int, arguments: list[str]) -> list[str]:
        return [*self.network.inside(node), *super().command(node, [self._translated(text) for text in arguments])]

    def _translated(self, argument: str) -> str:
        """Replace loopback addresses by those of the namespaces. The port shows the node."""
        owners = {place.port + step: node for node, place in enumerate(self.places) for step in range(_STEPS)}
        return re.sub(r"127\.0\.0\.1:(\d+)", lambda found: f"{self.host(owners[int(found[1])])}:{found[1]}", argument)

    def close(self) -> None:
        super().close()
        self.network.close()


_STEPS = local.STEP_METRICS + 1


def _try(*arguments: str) -> str:
    """What `ip` has to say against it; nothing if it was done."""
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, timeout=10, check=False)
    return "" if done.returncode == 0 else done.stderr.strip() or f"exit code {done.returncode}"


def _ip(*arguments: str) -> None:
    if result := _try(*arguments):
        raise NoNamespaces(f"ip {' '.join(arguments)}: {result}")
