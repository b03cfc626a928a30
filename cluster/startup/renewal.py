"""Checks each hour whether the certificates of --auto-tls and --peer-auto-tls need renewal, by running self_signed.py.

That is a separate process, so that the supervisor neither waits for the disk nor keeps a cryptographic library in its
memory.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable

from cluster.config.node import NodeConfig
from cluster.runtime import log
from cluster.runtime.spawning import spawn

INTERVAL_SECONDS = 3600.0
POLL_SECONDS = 5.0


class Renewal:
    """Starts the check of the self-signed certificates every INTERVAL_SECONDS. The supervisor calls `poll`.

    The interval is measured by the wall clock, as validity is, so a step of that clock causes a run at once.
    """

    def __init__(self, config: NodeConfig, environment: dict[str, str], node_json: Callable[[], str]) -> None:
        self._is_needed = bool((config.tls and config.tls.make_years) or config.peer_tls.make_years)
        self._environment = environment
        self._node_json = node_json
        self._checked = time.time()  # the node's start checks them too
        self._process: subprocess.Popen[bytes] | None = None

    def poll(self) -> float | None:
        """Collect a check that has ended, and start the next one if it is due.

        Returns the seconds until the next call, or None if the node has no self-signed certificate.
        """
        if not self._is_needed:
            return None
        if self._process is not None and self._process.poll() is not None:
            if self._process.returncode:
                log.warn(f"TLS: the check of the self-signed certificates ended with code {self._process.returncode}")
            self._process = None
        if self._process is None and abs(time.time() - self._checked) >= INTERVAL_SECONDS:
            self._checked = time.time()
            try:
                self._process = spawn(["cluster.startup.self_signed", self._node_json()], environment=self._environment)
            except OSError as error:
                log.warn(f"TLS: cannot start the check of the self-signed certificates: {error}")
        return POLL_SECONDS
