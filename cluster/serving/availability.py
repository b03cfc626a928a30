"""Decides whether this member serves its clients or lets them go.

    serves ──it has trouble, and the others serve──▶ redirects ──an election timeout, or a full disk──▶ has left
       ▲────────────────── the trouble ends, or the others cannot serve either ─────────────────────────────┘

*Trouble* is whatever keeps the member from applying entries promptly. Raft and apply each report their own. Raft also
reports a silent apply process, and a silent raft process is noticed here. Little disk space alone is no trouble.

A member that *redirects* steers new calls to the others, and ends nothing, so brief trouble costs a client nothing even
if it knows no other member. A member that *has left* also ends the streams that it cannot serve, and refuses new
connections, as a stopped etcd would. If no other member could do more, it serves what it can: serializable reads,
Status and repairs (D6 in docs/reference/guarantees.md).

A member that *waits* for its place in a cluster has nothing to serve, so it redirects even if no other member serves.
It leaves once the others serve, or when apply reports that the wait is long (cluster/apply/readiness.py).

A member that is *cut off* cannot tell a partition from a lost quorum. Like etcd, it ends only the streams that require
a leader.

Apply, watch and each gateway evaluate this rule on the same reports (cluster/ipc/shared_status.py), so it holds
whichever process is dead. Each counts its own ticks, so a pause of the whole machine moves no client. The effects are
in cluster/apply/readiness.py, cluster/watch/dismissal.py and cluster/gateway/client_port.py. Safety does not depend on
any of this. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.ipc.message_types import DISK_FULL, NEVER_IN_TOUCH, WAITING, WAITING_LONG, Status

CUT_OFF_ELECTIONS: Final = 3
"""The number of election timeouts without a leader after which a member expects none soon. etcd takes 3 to 5."""


def out_of_touch_ticks(election_ticks: int) -> int:
    """The number of ticks without contact with the cluster after which a member assumes that it is missing commits.

    An election without a split vote is over within two election timeouts. Watches must move to another member within
    three (W10 in docs/reference/guarantees.md), and the rest of that time is left for the client to resume.
    """
    return 2 * election_ticks + election_ticks // 4


class Availability:
    """Decides whether this member serves, redirects or has left. The attributes are as of the last update()."""

    def __init__(self, election_ticks: int) -> None:
        self._election_ticks = election_ticks
        self._status: Status | None = None
        self._status_at = 0
        self._leader_at = 0
        self._in_touch_at = 0
        self._stayed_at = 0  # the last tick without a certain reason to leave
        self.others_serve: bool | None = None
        """Whether the other members can serve clients without this one; None until raft has had time to find out."""
        self._had_contact = False  # with a leader, according to raft's last report
        self._is_leaderless = False  # according to raft's last report
        self.is_raft_silent = False
        self.waits = False
        self.redirects = False
        self.has_left = False
        self.is_disk_full = False
        self.is_cut_off = False
        """Whether this member has no contact with a leader that has a majority.

        It is False while the member is about to leave, because applications take the error "no leader" as final, but
        resume after a member has stopped.
        """
        self.is_out_of_touch = False
        """Whether this member may be missing commits, for any reason.

        This becomes true earlier than `is_cut_off`. It is used to end native watch streams, which the client resumes at
        another member without an error for the application.
        """

    def update(self, now: int, status: Status, apply_trouble: int) -> None:
        """Compute the attributes from the latest reports of raft and apply. Call it at least once in each tick.

        Args:
          now: the tick of this process.
          status: raft's last report. It must be the same object until raft reports again.
        """
        election = self._election_ticks
        if status is not self._status:
            self._on_status(now, status)
        self.is_out_of_touch = now - self._in_touch_at >= out_of_touch_ticks(election)
        self.is_disk_full = DISK_FULL in (status.trouble, apply_trouble)

        self.is_raft_silent = is_raft_silent = now - self._status_at >= out_of_touch_ticks(election)
        if is_raft_silent and self._had_contact:
            self.others_serve = True  # whatever problems they have reported, they can do more than this member
        has_trouble = is_raft_silent or bool(status.trouble or apply_trouble)
        # A leader in trouble hands over first. So an overload that slows all members down cannot make them all leave.
        leads = bool(status.is_leader) and not is_raft_silent
        self.waits = apply_trouble in (WAITING, WAITING_LONG)
        self.redirects = self.waits or (has_trouble and self.others_serve is not False and not leads)
        # While nothing is known about the others, clients wait, unless raft cannot find out.
        waits_long = apply_trouble == WAITING_LONG
        must_leave = self.redirects and (self.others_serve is True or is_raft_silent or waits_long)
        if not must_leave:
            self._stayed_at = now
        # Raft's DISK_FULL can be brief, while it allocates a segment. Apply's is confirmed by the file system.
        is_lasting = self.has_left or waits_long or apply_trouble == DISK_FULL or now - self._stayed_at >= election
        self.has_left = must_leave and is_lasting
        self.is_cut_off = self._is_leaderless and not must_leave

    def _on_status(self, now: int, status: Status) -> None:
        """Record a new report of raft: when the member last had contact with a leader, and whether the others can
        serve.

        A restarted raft process knows nothing of earlier contacts, so what was known before still counts.
        """
        self._status = status
        self._status_at = now
        self._leader_at = max(self._leader_at, now - status.leaderless)
        self._in_touch_at = max(self._in_touch_at, now - status.out_of_touch)
        cut_off_ticks = CUT_OFF_ELECTIONS * self._election_ticks
        self._is_leaderless = now - self._leader_at >= cut_off_ticks
        if status.leaderless < NEVER_IN_TOUCH:  # otherwise this raft process has never heard from a leader
            self._had_contact = status.leaderless < cut_off_ticks and not status.alone
        # `is_overtaken` means that the others commit entries without this member, which shows that they can serve.
        if not (status.others_can_serve or status.is_overtaken):
            self.others_serve = False
        elif status.leaderless < NEVER_IN_TOUCH or status.age >= cut_off_ticks:
            # An election neither sends clients away nor brings them back.
            self.others_serve = status.leaderless < (cut_off_ticks if self.redirects else self._election_ticks)
