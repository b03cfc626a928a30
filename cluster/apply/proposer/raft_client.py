"""The apply process's session with this node's raft process (cluster/ipc/message_types.py).

It holds raft's last status, the pending proposals, and the number of ticks since this process began.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import Message as Protobuf

from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.features import JOURNAL, Features
from cluster.apply.proposer.high_water import HighWater
from cluster.apply.proposer.proposals import Proposals
from cluster.ipc.message_types import (
    ADMITTED,
    AWAITS_PEERS,
    REPORT_TICKS,
    Applied,
    Attach,
    ChangeMembership,
    MembershipApplied,
    Message,
    Propose,
    Replay,
    Status,
)
from cluster.raft.membership import NEVER
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage import formats
from storage.keyspace import Keyspace
from storage.log.configuration import members
from storage.log.entry import RESTORED
from storage.proposal_format import COMPRESSION
from storage.sizes.memory import SIZES

_FOR_THIS_NODE = wire.encode(Method.ACT_FOR, Kind.CALL, 0, 0, pb.ActFor(node=True).SerializeToString())
BACKLOG_ENTRIES_MAX = 5000
"""The number of committed but unapplied entries above which new writes are refused, as in etcd."""


class RaftClient:
    """The apply process's side of its session with the raft process.

    Args:
      epoch: increases with every start of this process. Its batches can have a higher one (`update_epoch`).
      nonce: a random number that tells this process's requests from those of another with the same epoch.
      next_epoch: durably allocates an epoch above its argument (cluster/datadir/epochs.py).
      send: sends a message to the raft process.
      election_ticks: the election timeout. Proposals without a result are sent again after this time.
      high_water: the newest entry, revision and term that this member's responses can have revealed. Response headers
        take their term from it, because raft's is unknown at the start of a session, and may not be durable yet.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        member_id: int,
        epoch: int,
        nonce: int,
        next_epoch: Callable[[int], int],
        send: Callable[[Message], None],
        election_ticks: int,
        high_water: HighWater,
        wall_clock: Callable[[], float],
        feature_level: int,
    ) -> None:
        self._keyspace = keyspace
        self.member_id = member_id
        self.epoch = epoch
        self.send = send
        self.election_ticks = election_ticks
        self.nonce = nonce
        self._next_epoch = next_epoch
        self.ticks = 0
        self.session = 0
        """The number of the current session with raft; 0 while this process is not attached."""
        # Only a member that its peers have admitted applies entries. Any other counts as waiting until raft reports.
        has_applied = max(high_water.index, keyspace.applied[0]) > RESTORED[0]
        self.status = Status(0, 0, 0, 0, admission=ADMITTED if has_applied else AWAITS_PEERS)
        self.first_status: Status | None = None
        self.high_water = high_water
        self._wall_clock = wall_clock
        self.features = Features(keyspace, member_id, feature_level)
        self.proposals = Proposals(
            member_id,
            epoch,
            nonce,
            self._send_proposal,
            election_ticks,
            self.features.limits,
            self._entry_time,
            self.features.level,
        )
        self._alone_since = NEVER  # the commit index at which raft reported a single-member cluster
        self._change_requested = False
        self._last_status_tick = 0  # the tick of the last status
        self._reported = (0, 0, False)
        self._reported_at = 0

    @property
    def is_admitted(self) -> bool:
        return self.status.admission == ADMITTED

    @property
    def lacks_own_addition(self) -> bool:
        """Whether this member was added to a running cluster, and its store has not applied that entry yet."""
        membership = self._keyspace.membership
        return self.member_id not in members(membership.configuration) and self.member_id not in membership.removed

    @property
    def is_learner(self) -> bool | None:
        """Whether this member is a learner, or None if that is not known yet.

        Until the store has the entry that added this member, only raft can know it, from the peers.
        """
        if not self.lacks_own_addition:
            return self.member_id in self._keyspace.membership.configuration.learners
        return bool(self.status.is_learner) if self.status.is_voter or self.status.is_learner else None

    @property
    def is_single_member(self) -> bool:
        """Whether this is a single-member cluster whose store has every acknowledged write.

        It is False while raft is silent, because a node that cannot write must not look healthy.
        cluster/apply/reads/read_index.py explains why such a cluster needs no read index.
        """
        return (
            self._keyspace.applied[0] >= self._alone_since
            and self.ticks - self._last_status_tick <= self.election_ticks
        )

    @property
    def others_serve(self) -> bool:
        """Whether the cluster can commit writes without this member."""
        return bool(self.status.others_can_serve) and self.status.leaderless < self.election_ticks

    @property
    def overloaded(self) -> bool:
        """Whether new writes must be refused, because too much is proposed or committed but not applied yet."""
        backlog = self.status.commit - self._keyspace.applied[0]
        return self.proposals.bytes > SIZES.proposals or backlog > BACKLOG_ENTRIES_MAX

    def update_epoch(self) -> None:
        """Move the proposals to a higher epoch if the store would skip them as duplicates (storage/state/write_txn.py).

        That happens on an old copy of the data directory, when the log has batches of a later start of this member.
        Call it only after `Proposals.complete` for every batch that the store has applied. This method raises whatever
        `next_epoch` raises.

        A crash is harmless: the new epoch is durable before a batch has it, and the next process checks again.
        """
        last = self._keyspace.origins.get(self.member_id)
        if last is None or not self.proposals.is_overtaken_by(last[0], last[1]):
            return
        epoch = self._next_epoch(last[0])
        log.warn(
            f"the data directory is an old copy: the cluster has writes of a later start of this member (epoch "
            f"{last[0]}). The member continues with epoch {epoch}"
        )
        self.proposals.move_to(epoch, self.ticks)

    def attach(self, snapshot: int) -> None:
        """Request a new session, with all entries that the store has not applied yet.

        `snapshot` is the last entry of a snapshot that is ready to replace the store, or 0.
        """
        self.session = 0
        membership = self._keyspace.membership
        self.send(Attach(self.epoch, self._keyspace.applied[0], snapshot, membership.index, membership.data))

    def attached(self, session: int) -> None:
        """Begin the session that raft has granted. Ask raft to replay what this member had applied before a restart."""
        self.session = session
        self._reported_at = -REPORT_TICKS  # so that the next `report` is sent in any case
        self.status = Status(session, 0, 0, 0, admission=self.status.admission)
        self._alone_since = NEVER
        mark = self.high_water
        if mark.index > self._keyspace.applied[0]:
            self.send(Replay(session, mark.index, mark.entry_term))

    def update(self, status: Status) -> None:
        """Record raft's status. Proposals may have been lost with the previous leader, so all are sent to a new one."""
        if status.session != self.session:
            return
        before = self.status
        self.status = status
        self._last_status_tick = self.ticks
        self.high_water.advance_term(status.term)
        if self.first_status is None:
            self.first_status = status
        # For `is_single_member`, keep the commit index at which raft first reported that this member is alone.
        if not status.alone:
            self._alone_since = NEVER
        elif not self._change_requested:
            self._alone_since = min(self._alone_since, status.commit)
        if status.leader and (status.leader != before.leader or status.term != before.term):
            self.proposals.resend(self.ticks, all=True)

    def membership_changed(self) -> None:
        membership = self._keyspace.membership
        self.send(MembershipApplied(self.session, membership.index, membership.data))

    def change_members(self, number: int, request: bytes) -> None:
        """Ask raft for a membership change. From now on, this process never assumes a single-member cluster."""
        self._change_requested = True
        self._alone_since = NEVER
        self.send(ChangeMembership(self.session, number, request))

    def report(self, durable: int, is_impaired: bool) -> None:
        """Send raft the store's applied and `durable` index, and whether its disk is full or it is damaged.

        This wakes raft, so unchanged values are sent only every REPORT_TICKS, or if raft is silent: it may have
        restarted, and then responds that the session is unknown.
        """
        values = (self._keyspace.applied[0], durable, is_impaired)
        raft_is_silent = self.ticks - self._last_status_tick > 1
        if values != self._reported or raft_is_silent or self.ticks - self._reported_at >= REPORT_TICKS:
            self._reported = values
            self._reported_at = self.ticks
            self.send(Applied(self.session, values[0], durable, int(is_impaired)))

    def propose(self, method: int, request: Protobuf, *, once: bool = False) -> int:
        """Propose a request that no client waits for, and return the number of its batch.

        With `once`, the request is not proposed again under a new number if a later batch overtakes it (proposals.py).
        """
        record = wire.encode(method, Kind.CALL, 0, 0, request.SerializeToString())
        batch = [_FOR_THIS_NODE, record] if self._keyspace.auth.on else [record]
        return self.proposals.add(batch, [Caller(b"", 0, method)], self.ticks, once=once)

    def upgrade_format(self) -> None:
        """Propose an empty entry that upgrades the store's format, if all members allow it and no proposal is pending.

        The store changes its format at the first entry of a new feature level (the rules for entries that all members
        support). A cluster without writes would never get such an entry. The empty entry lets a defragmentation
        compress the values, and keeps the format from changing at a surprising time.
        """
        keyspace = self._keyspace
        if keyspace.state.format >= formats.STORE_COMPRESSED or not keyspace.state.size or len(self.proposals):
            return
        if self.status.leader and self.features.level() >= COMPRESSION and self.features.all_published():
            self.proposals.add([], [], self.ticks)

    def now_ms(self) -> int:
        """The cluster's clock in Unix milliseconds. It is never 0, which means no time."""
        return max(int(self._wall_clock() * 1000), 1)

    def _entry_time(self) -> int:
        return self.now_ms() if self.features.level() >= JOURNAL else 0

    def _send_proposal(self, number: int, data: bytes) -> bool:
        if not self.session or not self.status.leader:
            return False
        self.send(Propose(self.session, number, data))
        return True
