"""JSON files in the run directory, through which a process gives /metrics and Status what is not a number."""

from __future__ import annotations

import json
import os

from cluster.runtime import atomic_file, log


class StateFile:
    """A file with one writer. Readers see the old or the new state. `what` names the state in a warning."""

    def __init__(self, run_dir: str, name: str, what: str) -> None:
        self._path = os.path.join(run_dir, name)
        self._temporary = os.path.join(run_dir, f"new.{name}")
        self._what = what
        self._failures = log.RateLimited()
        self._written: object = None

    def write(self, state: object) -> None:
        """Write `state` if it has changed. A failure is logged, and the next call tries again."""
        if state == self._written:
            return
        try:
            atomic_file.replace(self._path, json.dumps(state).encode("ascii"), temporary=self._temporary)
            self._written = state
        except OSError as error:
            self._failures.warn(f"cannot record {self._what} for monitoring: {error}")
