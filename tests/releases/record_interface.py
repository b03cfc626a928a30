"""Records the working tree's public interface as sorted lists, for tests/releases/test_interface.py.

    python -m tests.releases.record_interface

Nothing is written if a recorded line no longer holds, unless the changelog names its removal (compatibility.REMOVED).
"""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

from tests.releases import compatibility, listing, probing
from tests.releases.compatibility import LISTS, PRESENT
from tests.system.harness.cluster import Cluster

SETTLE_SECONDS = 3
"""The processes of a node publish some metrics only once a second."""


def observe() -> dict[str, set[str]]:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), probing.NODES) as cluster:
        routes = probing.routes(cluster, probing.candidates(listing.json_paths()))
        time.sleep(SETTLE_SECONDS)
        metrics = probing.metrics(cluster)
    return listing.lists() | {"routes": routes, "metrics": metrics}


def lost(lists: dict[str, set[str]]) -> list[str]:
    """The recorded lines of the working tree that `lists` would drop."""
    lines = compatibility.broken_python(compatibility.recorded(PRESENT, "python")) + compatibility.made_private()
    for name in LISTS[1:]:
        lines += sorted(compatibility.recorded(PRESENT, name) - lists[name])
    return lines


def main() -> None:
    lists = observe()
    if lines := lost(lists):
        sys.exit("\n".join(("The interface has lost lines that the changelog does not name:", *lines)))
    for name in LISTS:
        compatibility.path(PRESENT, name).write_text("".join(f"{line}\n" for line in sorted(lists[name])))


if __name__ == "__main__":
    main()
