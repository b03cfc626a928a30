"""The timeline that Hello reports, in memory that apply and watch share, so that both ports can prove their cluster.

The file is in the run directory, so each start of the node begins with a timeline that is not known yet.
"""

from __future__ import annotations

from cluster.ipc.shared_cell import shared_cell
from kvorum import etcd_pb2 as pb


class SharedTimeline:
    """One process's view of the timeline, which only apply sets. Raises OSError if the file can't be created.

    The ID is written last and read first, so a reader never takes a restored cluster's timeline for a new cluster's.
    """

    def __init__(self, run_dir: str) -> None:
        self._cells = shared_cell(run_dir, "timeline", 2).cast("B").cast("Q")

    def get(self) -> pb.Timeline:
        id = self._cells[0]
        return pb.Timeline(id=id, restored=bool(self._cells[1]))

    def set(self, timeline: pb.Timeline) -> None:
        self._cells[1] = int(timeline.restored)
        self._cells[0] = timeline.id
