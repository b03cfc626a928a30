"""Sets what etcd's clients find at this member's port (cluster/serving/availability.py decides).

    the member                                   the edge   gRPC and JSON                          probes and /metrics
    serves                                       SERVE      are served                             are served
    redirects, or apply is not running           HOLD       gRPC gets GOAWAY; new connections wait are served
    has left                                     REFUSE     streams end; new connections close     are served
    has left, with a full disk or a crash loop   SHUT       streams end; the port is closed        only the metrics port

etcd's clients do not repeat a write that fails, so they are moved by their connections, and calls in flight finish.

A renewal of a lease needs no entry to be applied. So open keep-alive streams continue while raft and apply can pass
renewals on to the leader. Otherwise a slow disk would cost the leases of every client that knows no other member.

A TCP balancer avoids only a closed port, but a liveness probe kills the member behind one. So the port closes where
etcd would have exited, and stays open during trouble that passes by itself.

A member that cannot serve while the others can first *redirects* new calls to them. If its trouble lasts, it *has
left*, and also ends its streams. It *waits* while it has not joined its cluster or got its data yet.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.ipc.message_types import BEHIND, NO_TROUBLE, WAL_STALLED, Status
from cluster.runtime import log
from cluster.serving.availability import Availability
from native import edge


class ClientPort:
    """Chooses the mode of the edge.

    crashing: returns the processes of this node that keep crashing.
    """

    def __init__(self, election_ticks: int, crashing: Callable[[], list[str]]) -> None:
        self.availability = Availability(election_ticks)
        self._crashing = crashing
        self.mode: int = edge.SERVE
        self.renews_leases = False
        """Whether open keep-alive streams can be served, even if the port refuses clients."""
        self.accepts_renewals = False
        """Whether new lease renewals over JSON are accepted, even if the port refuses clients.

        That is so only if the member's trouble is a stalled WAL. A member that is behind might respond to the renewals
        with an error, after which not every client tries another member.
        """

    @property
    def serves(self) -> bool:
        return bool(self.mode == edge.SERVE)

    @property
    def refuses(self) -> bool:
        return self.mode in (edge.REFUSE, edge.SHUT)

    def update(self, now: int, status: Status, apply_trouble: int, has_apply: bool) -> bool:
        """Choose the mode from the latest reports of raft and apply. Returns whether the mode has changed.

        `status` is raft's report. `apply_trouble` is the code for what keeps apply from serving, or NO_TROUBLE.
        `has_apply` says whether the present apply process has responded.
        """
        availability = self.availability
        if not has_apply and apply_trouble == NO_TROUBLE:
            apply_trouble = BEHIND  # an apply process that has not responded yet cannot serve
        availability.update(now, status, apply_trouble)
        processes_work = has_apply and not availability.is_raft_silent and status.trouble in (NO_TROUBLE, WAL_STALLED)
        self.renews_leases = processes_work and not (availability.is_disk_full or availability.waits)
        self.accepts_renewals = self.renews_leases and status.trouble == WAL_STALLED
        mode, reason = self._choose(has_apply)
        if mode == self.mode:
            return False
        if reason:
            action = "closing the client port" if mode == edge.SHUT else "refusing etcd's clients"
            log.warn(f"{action}: {reason}")
        elif self.refuses:
            log.info("accepting etcd's clients again")
        self.mode = mode
        return True

    def _choose(self, has_apply: bool) -> tuple[int, str]:
        """The mode that the edge should have now, and the reason if that mode refuses clients."""
        availability = self.availability
        if has_apply and not availability.redirects:
            return edge.SERVE, ""
        if availability.has_left and availability.is_disk_full:
            return edge.SHUT, "a disk of this member is full, and the other members serve"
        # Clients must not wait for a process that keeps crashing, whatever is known about the other members.
        crashing = [process for process in self._crashing() if process in ("raft", "apply")]
        reason = f"crash loop of {', '.join(crashing)}"
        if crashing and (availability.has_left or availability.others_serve is None):
            return edge.SHUT, reason
        if "apply" in crashing and not availability.redirects:
            return edge.REFUSE, reason
        if availability.has_left and availability.waits:
            return edge.REFUSE, "this member does not have its cluster's data yet"
        if availability.has_left:
            return edge.REFUSE, "this member is behind, and the other members serve"
        return edge.HOLD, ""
