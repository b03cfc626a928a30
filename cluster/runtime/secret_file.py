"""The cluster's secret in the run directory, which only this node's user can read.

The apply process writes it when authentication is enabled. The endpoints of the metrics port use it to query the status
of this member and of the others.
"""

from __future__ import annotations

import os

from cluster.runtime import atomic_file


class SecretFile:
    def __init__(self, run_dir: str) -> None:
        self._path = os.path.join(run_dir, "secret")

    def write(self, secret: bytes) -> None:
        atomic_file.replace(self._path, secret, mode=0o600)

    def read(self) -> bytes:
        """The secret; b"" if none has been written."""
        try:
            with open(self._path, "rb") as file:
                return file.read()
        except FileNotFoundError:
            return b""
