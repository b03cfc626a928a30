"""Keeps the response to GET /version at the peer port current. Runbooks for etcd test the peer network with it."""

from __future__ import annotations

import os
import time

from cluster import version
from cluster.runtime.metrics import ApplyMetrics, metrics_directory
from native.poller import Poller

REFRESH_SECONDS = 1.0


class VersionPage:
    """Updates the /version page of `listener`, the peer port's socket in `poller`. It reads the cluster version from
    apply's metrics, because only apply knows it."""

    def __init__(self, poller: Poller, listener: int, run_dir: str) -> None:
        self._poller = poller
        self._listener = listener
        self._metrics = ApplyMetrics()
        self._path = os.path.join(metrics_directory(run_dir), "apply")
        self._known = ""
        self._due = 0.0
        poller.serve_version(listener, version.page(""))

    def tick(self) -> None:
        now = time.monotonic()
        if self._known and now < self._due:
            return
        self._due = now + REFRESH_SECONDS
        cluster_version = self._metrics.cluster_version(self._path)
        if cluster_version not in ("", self._known):
            self._known = cluster_version
            self._poller.serve_version(self._listener, version.page(cluster_version))
