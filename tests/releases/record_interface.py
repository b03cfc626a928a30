"""Records the public interface as sorted lists, for tests/releases/test_interface.py.

    python -m tests.releases.record_interface                  the working tree, after a deliberate addition
    python -m tests.releases.record_interface RELEASE TREE     a release; TREE is a checkout of it with a built .venv

Nothing is written if a recorded line no longer holds, unless the changelog names its removal (compatibility.REMOVED).
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.releases import compatibility, listing, probing
from tests.releases.compatibility import LISTS, PRESENT
from tests.system.harness.cluster import Cluster

SETTLE_SECONDS = 3
"""The processes of a node publish some metrics only once a second."""


class ReleaseCluster(Cluster):
    """A cluster with default settings that runs the `kvorum` command in the directory `programs`."""

    def __init__(self, directory: Path, programs: Path) -> None:
        super().__init__(directory, probing.NODES)
        self.settings, self._programs = {}, programs

    def command(self, node: int, arguments: list[str]) -> list[str]:
        return [str(self._programs / "kvorum"), *arguments]


def observe(release: str, programs: Path) -> dict[str, set[str]]:
    output = subprocess.check_output([programs / "python", "-P", listing.__file__, release])
    lists = {name: set(lines) for name, lines in json.loads(output).items()}
    with tempfile.TemporaryDirectory() as directory, ReleaseCluster(Path(directory), programs) as cluster:
        lists["routes"] = probing.routes(cluster, probing.candidates(lists.pop("json_paths")))
        time.sleep(SETTLE_SECONDS)
        lists["metrics"] = probing.metrics(cluster)
    return lists


def lost(lists: dict[str, set[str]]) -> list[str]:
    """The recorded lines of the working tree that `lists` would drop."""
    lines = compatibility.broken_python(compatibility.promised_python(PRESENT)) + compatibility.made_private()
    for name in LISTS[1:]:
        lines += sorted(compatibility.recorded(PRESENT, name) - lists[name])
    return lines


def main(arguments: list[str]) -> None:
    if len(arguments) == 2:
        folder = arguments[0]
        lists = observe(folder, Path(arguments[1]).absolute() / ".venv/bin")
    elif not arguments:
        folder = PRESENT
        lists = observe(folder, Path(sys.executable).parent)
        if PRESENT in compatibility.folders() and (lines := lost(lists)):
            sys.exit("\n".join(("The interface has lost lines that the changelog does not name:", *lines)))
    else:
        sys.exit(__doc__)
    (compatibility.HERE / folder).mkdir(exist_ok=True)
    for name in LISTS:
        compatibility.path(folder, name).write_text("".join(f"{line}\n" for line in sorted(lists[name])))


if __name__ == "__main__":
    main(sys.argv[1:])
