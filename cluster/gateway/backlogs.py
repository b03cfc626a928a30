"""Reports to apply how many bytes of responses each client has not read.

Apply makes the responses, so its budget decides who waits and who is disconnected (cluster/serving/budget.py). A
client's backlog is what the edge holds of its unary responses, plus the JSON that is being converted or written for it.
The edge's streams are left out: they are paused one by one, and a client may leave them unread while it makes calls.
The report also says whether the client withholds flow control, because it may then be waiting for another response.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py). Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.ipc.origins import WITHHELD
from kvorum import wire
from kvorum.wire import Kind

STEP_BYTES = 256 << 10
"""The smallest change of a backlog that is reported. A backlog that has become empty is always reported."""


class _Backlog:
    def __init__(self) -> None:
        self.in_edge = 0
        self.as_json = 0
        self.reported = 0
        self.withheld = 0  # WITHHELD while the client withholds flow control, else 0


class Backlogs:
    """Tracks the unread bytes of each connection, and reports their changes to apply.

    Each method's `id` is that of a connection or of one of its calls.
    """

    def __init__(self, to_apply: Callable[[bytes], object]) -> None:
        self._to_apply = to_apply
        self._backlogs: dict[int, _Backlog] = {}
        self.json_bytes = 0

    def set_in_edge(self, id: int, report: int) -> None:
        """Record the bytes of responses that the edge holds for the connection, and report a large change to apply.

        `report` is their number, with the bit WITHHELD set if the client gives them no HTTP/2 flow-control window.
        """
        backlog = self._of(id)
        withheld = report & WITHHELD
        is_urgent = withheld != backlog.withheld
        backlog.in_edge = report - withheld
        backlog.withheld = withheld
        self._report(id, backlog, is_urgent)

    def add_json(self, id: int, size: int) -> None:
        backlog = self._of(id)
        backlog.as_json += size
        self.json_bytes += size
        self._report(id, backlog)

    def report_again(self) -> None:
        """Report the backlogs again, because apply has restarted, or records for it were dropped."""
        for connection, backlog in list(self._backlogs.items()):
            backlog.reported = 0
            self._report(connection << 32, backlog)

    def _of(self, id: int) -> _Backlog:
        backlog = self._backlogs.get(id >> 32)
        if backlog is None:
            backlog = self._backlogs[id >> 32] = _Backlog()
        return backlog

    def _report(self, id: int, backlog: _Backlog, is_urgent: bool = False) -> None:
        size = backlog.in_edge + backlog.as_json
        if is_urgent or abs(size - backlog.reported) >= STEP_BYTES or (backlog.reported and not size):
            backlog.reported = size
            self._to_apply(
                wire.encode(0, Kind.UNREAD, 0, id >> 32 << 32, (size | backlog.withheld).to_bytes(8, "little"))
            )
        if not size:
            del self._backlogs[id >> 32]
