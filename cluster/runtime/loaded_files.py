"""What the processes of a node have loaded from files with certificates and keys, for /metrics and Status.

A process keeps its previous certificate while the new file is unusable, so the files themselves do not tell. Each
process writes RUN-DIR/loaded.NAME whenever its state changes.
"""

from __future__ import annotations

import contextlib
import glob
import json
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from cluster.runtime.state_file import StateFile


class Loaded(NamedTuple):
    """The state of one file with certificates or keys, as a process has loaded it.

    `begins` and `ends` are the validity period, in Unix seconds, of the certificate that expires first; None without a
    certificate. `error` says why the file on disk is unusable now.
    """

    path: str
    begins: int | None = None
    ends: int | None = None
    error: str = ""


class Publisher:
    def __init__(self, run_dir: str, name: str) -> None:
        self._file = StateFile(run_dir, f"loaded.{name}", "the state of certificates and keys")

    def publish(self, files: Iterable[Loaded]) -> None:
        """Write the state of this process's files to the run directory.

        A failure is logged, and the next call tries again.
        """
        self._file.write(merged(files))


def read(run_dir: str) -> list[Loaded]:
    """The state of each loaded file, merged from what all processes of the node have published."""
    found: list[Loaded] = []
    for name in glob.glob("loaded.*", root_dir=run_dir):
        with contextlib.suppress(FileNotFoundError):  # the run directory is being removed
            found += (Loaded(*one) for one in json.loads(Path(run_dir, name).read_bytes()))
    return merged(found)


def merged(files: Iterable[Loaded]) -> list[Loaded]:
    """Merge `files` into one entry for each path, with the earliest expiry and any error."""
    by_path: dict[str, Loaded] = {}
    for loaded in files:
        seen = by_path.get(loaded.path, loaded)
        earliest = loaded if seen.ends is None or (loaded.ends is not None and loaded.ends < seen.ends) else seen
        by_path[loaded.path] = earliest._replace(error=seen.error or loaded.error)
    return [by_path[path] for path in sorted(by_path)]
