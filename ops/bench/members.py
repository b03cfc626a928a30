"""Single members and their load, for sections that start members one by one or with settings of their own."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ops.bench.programs import program

PORTS = 7
"""The consecutive ports of a member: etcd's clients, peers, native, watch, broadcast, metrics, and a relay."""
KVORUM = (sys.executable, "-m", "cluster.cli.main")


@dataclass(frozen=True)
class Member:
    """A member of "etcd" or "kvorum" on the ports from `base` on. If it is `relayed`, its peers connect to a relay."""

    system: str
    name: str
    data: Path
    base: int
    relayed: bool = False

    def address(self, offset: int) -> str:
        return f"127.0.0.1:{self.base + offset}"

    @property
    def endpoint(self) -> str:
        return self.address(0)

    @property
    def health(self) -> str:
        return f"http://{self.endpoint}/health"

    @property
    def peer_url(self) -> str:
        return f"http://{self.address(6 if self.relayed else 1)}"

    @property
    def route(self) -> str:
        """The argument of `delay relay` for this member."""
        return f"{self.address(6)}={self.address(1)}"

    def identity(self, cluster: list[Member]) -> list[str]:
        """The flags that a start and a restore have in common."""
        return [
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--initial-cluster=" + ",".join(f"{member.name}={member.peer_url}" for member in cluster),
        ]

    def command(self, cluster: list[Member], settings: Mapping[str, object] | None = None) -> list[str]:
        flags: dict[str, object] = {
            "listen-client-urls": f"http://{self.endpoint}",
            "advertise-client-urls": f"http://{self.endpoint}",
            "listen-peer-urls": f"http://{self.address(1)}",
            **(settings or {}),
        }
        if self.system == "kvorum":
            flags |= {
                "listen-native-url": f"tcp://{self.address(2)}",
                "listen-watch-url": f"tcp://{self.address(3)}",
                "listen-broadcast-url": f"tcp://{self.address(4)}",
                "listen-metrics-urls": f"http://{self.address(5)}",
            }
        start = [*KVORUM, "node"] if self.system == "kvorum" else [str(program("etcd"))]
        return [*start, *self.identity(cluster), *(f"--{name}={value}" for name, value in flags.items())]


def run_load(endpoints: list[str], workload: str, seconds: float, **more: float) -> dict[str, Any]:
    """Run ops/bench/etcdload, with `more` of its specification, and return its result. Raises RuntimeError if it fails
    or a write is lost."""
    specification = {
        "endpoints": endpoints,
        "workload": workload,
        "connections": 2 * len(endpoints),
        "window_seconds": seconds,
        "timeout_seconds": 30,
        "seed": random.getrandbits(48),
        **more,
    }
    done = subprocess.run([program("etcdload"), json.dumps(specification)], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"the load generator failed in {workload}: {done.stderr[-1000:]}")
    result: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    if result["lost"] or not result["operations"]:
        raise RuntimeError(f"{workload} lost writes, or completed no request: {result}")
    return result
