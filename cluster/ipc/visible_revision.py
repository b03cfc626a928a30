"""The newest revision that clients of this node can have seen, in memory that apply and watch share.

A watch "from now on" must begin after every revision that its client has seen. But a response from apply can overtake
the changes on their way to the watch process. So apply writes the revision here before it responds, and the watch
process serves a request only when it has the changes up to that revision.

After a restart, apply's store is older than this revision until it has replayed the log
(cluster/apply/reads/recovery.py). The file is in the run directory, so each start of the node begins at 0.
"""

from __future__ import annotations

from cluster.ipc.shared_cell import shared_cell


class VisibleRevision:
    """The shared revision, which only apply writes, and which never decreases.
    Raises OSError if the file can't be created."""

    def __init__(self, run_dir: str) -> None:
        self._cell = shared_cell(run_dir, "shown-revision")

    def get(self) -> int:
        return self._cell[0]

    def set(self, revision: int) -> None:
        if revision > self._cell[0]:
            self._cell[0] = revision
