"""A cluster whose members make their own peer certificates."""

from __future__ import annotations

from cluster.cli import local
from tests.system.harness.cluster import Cluster


class SelfSignedCluster(Cluster):
    """Its members encrypt what they send with certificates that they make themselves (--peer-auto-tls)."""

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        urls = {place.name: place.url(local.STEP_PEER, "https") for place in self.places}
        own = {
            "peer-auto-tls": "true",
            "listen-peer-urls": urls[self.places[node].name],
            "initial-advertise-peer-urls": urls[self.places[node].name],
            "initial-cluster": ",".join(f"{name}={url}" for name, url in urls.items()),
        }
        super().start(node, wait=wait, settings=own | (settings or {}), **more)
