"""A cluster whose peer URLs lead to relays."""

from __future__ import annotations

from pathlib import Path

from cluster.cli import local
from tests.support.relay import Relay
from tests.system.harness.catch_up import SETTINGS
from tests.system.harness.cluster import Cluster

STEP_URL = 10
"""Added to a node's port. The relay there stands for a proxy, or for the address that DNS has for the node."""


class RelayedCluster(Cluster):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, settings=SETTINGS | {"election-timeout": "1500"})
        self.relays = {node: self.relay(node, node) for node in range(3)}
        self.settings["initial-cluster"] = ",".join(f"{one.name}={one.url(STEP_URL, 'http')}" for one in self.places)

    def relay(self, node: int, to: int) -> Relay:
        target = f"127.0.0.1:{self.places[to].port + local.STEP_PEER}"
        return Relay(target, port=self.places[node].port + STEP_URL, records=True)

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        own = {"initial-advertise-peer-urls": self.places[node].url(STEP_URL, "http")}
        super().start(node, wait=wait, settings=own | (settings or {}), **more)

    def close(self) -> None:
        for relay in self.relays.values():
            relay.close()
        super().close()
