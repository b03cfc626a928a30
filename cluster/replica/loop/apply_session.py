"""The session with this node's apply process: which process may send, and the responses to its requests.

Apply opens a numbered *session* when it attaches, and again after either process has restarted. Each apply process has
a higher *epoch* than the one before it. A sender with an outdated session or epoch is *fenced*: it gets the response
`Fenced`, after which it attaches again, or exits if it has a successor (cluster/ipc/message_types.py).

A response reaches only the process that has made the request (request_ids.py).
"""

from __future__ import annotations

from cluster.ipc.message_types import (
    Applied,
    Attached,
    ChangeRefused,
    Fenced,
    ReadDelayed,
    ReadFailed,
    ReadReady,
    Rejected,
)
from cluster.raft.core import ProposalDropped, Raft
from cluster.raft.ready import Ready
from cluster.replica.links.interface import Link
from cluster.replica.loop.request_ids import RequestIds
from cluster.runtime.metrics import RaftMetrics


class ApplySession:
    """The raft process's session with the attached apply process.

    Args:
      first: session numbers follow this one. It comes from the epoch of this raft process, so they differ from those
        of earlier raft processes.
      nonce: makes the request IDs unique even if an epoch repeats (request_ids.py).
    """

    def __init__(self, core: Raft, link: Link, metrics: RaftMetrics, *, first: int, nonce: int = 0) -> None:
        self._core = core
        self._link = link
        self._metrics = metrics
        self._nonce = nonce
        self._epoch = 0
        self._ids = RequestIds(0, nonce)
        self._appended = (0, 0, 0, 0)  # the last own batch that it appended as the leader: term, session, number, index
        self.number = first
        self.is_attached = False
        self.silent_ticks = 0
        """The ticks since apply's last `Applied` report, which also serves as its heartbeat. That report also says
        whether the store is damaged or its disk is full (`is_store_impaired`)."""
        self.is_store_impaired = False

    # ---- who may send

    def check_epoch(self, epoch: int) -> bool:
        """Whether the apply process `epoch` may attach. If not, it was paused and its successor owns the store, so it
        is fenced."""
        if epoch >= self._epoch:
            return True
        self._link.reply(Fenced(self._epoch))
        return False

    def open(self, epoch: int) -> None:
        """Begin a new session with the apply process `epoch`."""
        self.number += 1
        if epoch != self._epoch:
            self._ids = RequestIds(epoch, self._nonce)
        self._epoch = epoch
        self.is_attached = True
        self.silent_ticks = 0
        self._link.reply(Attached(self.number))

    def check(self, session: int) -> bool:
        """Whether a message of `session` belongs to the present one. If not, its sender is fenced."""
        if self.is_attached and session == self.number:
            return True
        self._link.reply(Fenced(self._epoch))
        return False

    def on_report(self, report: Applied) -> None:
        self.silent_ticks = 0
        self.is_store_impaired = bool(report.is_impaired)

    # ---- requests

    def request_id(self, number: int) -> int:
        """The ID under which the core and the peers know apply's request `number`."""
        return self._ids.id_of(number)

    def is_repeat(self, number: int) -> bool:
        """Whether apply's proposal `number` is a repetition that can be dropped: this member, as the leader, has
        already appended it or a later one, and that entry is not committed yet.

        Apply repeats a proposal that takes long. A second copy in the log could never be applied
        (cluster/apply/proposer/proposals.py), and would only slow down replication.
        """
        term, session, last_number, index = self._appended
        is_appended = number <= last_number and term == self._core.term and session == self.number
        return is_appended and index > self._core.commit

    def propose(self, number: int, data: bytes) -> None:
        """Give a batch to the core, and tell apply if it is dropped."""
        core = self._core
        try:
            core.propose(data, self._ids.id_of(number))
        except ProposalDropped as dropped:
            self._link.to_apply(Rejected(self.number, number, str(dropped)))
            return
        if core.leader == core.id:
            self._appended = (core.term, self.number, number, core.log.last_index)

    # ---- responses

    def respond(self, ready: Ready) -> None:
        """Send apply the read indexes, failed reads and rejected proposals in `ready`. Those of an earlier apply
        process are dropped."""
        for context, index in ready.reads:
            if number := self._ids.number_of(context):
                self._link.to_apply(ReadReady(self.number, number, index))
        for context in ready.failed_reads:
            self._metrics.read_indexes_failed.add()
            if number := self._ids.number_of(context):
                self._link.to_apply(ReadFailed(self.number, number))
        for context, reason in ready.rejected:
            if number := self._ids.number_of(context):
                self._link.to_apply(Rejected(self.number, number, reason))

    def report_delay(self, context: int, bound: int) -> None:
        """Tell apply that its read index request `context` waits for a follower's disk, and that the result will be at
        most `bound`."""
        if number := self._ids.number_of(context):
            self._link.to_apply(ReadDelayed(self.number, number, bound))

    def report_refusal(self, request_id: int, refusal: int) -> None:
        """Tell apply that the leader has refused its change of the membership."""
        if number := self._ids.number_of(request_id):
            self._link.to_apply(ChangeRefused(self.number, number, refusal))
