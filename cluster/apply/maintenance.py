"""Calls about this member and its cluster: Hello, Status, MemberList, MoveLeader, Downgrade.

The names of the members and their client URLs are replicated state. Each member publishes its own in a log entry
whenever they differ from that state. Its own responses have them even before that entry is applied.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from cluster import version
from cluster.apply.auth.root_password import RootPassword
from cluster.apply.calls.builder import Calls
from cluster.apply.calls.requests import parsed
from cluster.apply.membership import list_members, lowest_version
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.readiness import Readiness
from cluster.apply.reads.builder import Reads
from cluster.apply.snapshots.catch_up import CatchUp
from cluster.apply.space.builder import Space
from cluster.ipc.message_types import MoveLeader, Priorities
from cluster.ipc.priorities import pack_priorities
from cluster.runtime import log
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Result
from storage.mvcc.history import busy_prefixes

CHANGES_MAX = 1000
"""The maximum number of recent changes that Status examines to find the busiest prefixes."""


_VERSION = re.compile(r"\d+\.\d+(\.\d+)?")


class Maintenance:
    """Serves the calls about this member and its cluster, and publishes the member's name and URLs.

    Args:
      request_bytes_max: the limit that Hello reports to clients.
      measure: returns this node's metrics.
      share_trouble, promotes_itself: passed on to Readiness.
    """

    def __init__(
        self,
        session: Session,
        calls: Calls,
        reads: Reads,
        space: Space,
        catch_up: CatchUp,
        root: RootPassword,
        request_bytes_max: int,
        measure: Callable[[], Sequence[pb.Metric]],
        share_trouble: Callable[[int], None],
        promotes_itself: bool,
    ) -> None:
        self._keyspace = session.keyspace
        self._node = session.node
        self._raft = session.raft
        self._reader = reads.reader
        self._replies = calls.replies
        self._catch_up = catch_up
        self._quota = space.quota
        self._reclaimer = space.reclaimer
        self._root = root
        self._request_bytes_max = request_bytes_max
        self._measure = measure
        self._recovery = reads.recovery
        self._moves: list[tuple[Caller, int, int]] = []  # the caller, the new leader, and the tick of the call
        self._published_at = -session.raft.election_ticks
        self._members: list[pb.MemberPublish] = []  # at the last tick
        self._informed_session = 0  # the session in which raft was sent the members' leader priorities
        self.sizes = space.defragmenter.sizes
        self.is_published = False
        self.readiness = Readiness(
            session, reads.pending, space, catch_up, root, lambda: self.is_published, share_trouble, promotes_itself
        )
        self.cluster_version = ""

    @property
    def _revision(self) -> int:
        """The revision for Hello and Status, which are also served while the store is being rebuilt."""
        return max(self._keyspace.revision, self._raft.high_water.revision)

    def hello(self, caller: Caller, payload: bytes) -> None:
        request = parsed(pb.HelloRequest, payload)
        if request.protocol != wire.PROTOCOL:
            raise errors.VersionMismatch(
                f"kvorum: protocol version not supported: {request.protocol}, this server speaks {wire.PROTOCOL}"
            )
        # If a Hello with `watches` can be granted, its connection has gone to the watch process instead
        # (cluster/ipc/passing.py).
        if request.watches:
            raise errors.Refused(
                "kvorum: a Hello with watches must be the only request on a new connection to the request port",
                errors.Code.INVALID_ARGUMENT,
            )
        unauthenticated = (self._keyspace.auth.on or self._root.is_closed) and caller.principal is None
        reply = self._node.hello(() if unauthenticated else self._keyspace.members, self._request_bytes_max)
        reply.timeline.CopyFrom(self.timeline())
        self._replies.reply(caller, Result(0, self._revision, reply.SerializeToString()))

    def timeline(self) -> pb.Timeline:
        """The proof of this member's cluster for clients (docs/internals/client-design.md)."""
        keyspace = self._keyspace
        is_restored = bool(self._node.snapshot_id or keyspace.membership.roster.forced)
        return pb.Timeline(id=int.from_bytes(keyspace.journal.history[:8], "big"), restored=is_restored)

    def status(self, caller: Caller, payload: bytes) -> None:
        """Serve etcd's Maintenance.Status. The response includes metrics on request, for `kvorumctl top`."""
        request = parsed(pb.StatusRequest, payload)
        keyspace = self._keyspace
        node = self._node
        raft = self._raft.status
        mark = self._raft.high_water  # how far this member is known to have applied, even before a restart
        is_learner = self._raft.is_learner
        if is_learner is None:
            raise errors.Unavailable("kvorum: this member has not heard from its cluster yet")
        applied = keyspace.applied[0]
        size, in_use = self.sizes.measure()
        problems = [errors.NoLeader.text] if not raft.leader else []
        problems += [*map(alarm_text, keyspace.alarms.listed()), *self._reclaimer.status(), *self._catch_up.status()]
        availability = self.readiness.availability
        # Not being ready is listed as an error only if the member has sent its clients away, or still waits to join.
        if self.readiness.problem and (availability.has_left or availability.waits):
            problems.append(self.readiness.refusal)
        reply = pb.StatusResponse(
            version=node.etcd_version,
            dbSize=size,
            leader=raft.leader,
            raftIndex=max(raft.commit, applied, mark.index),
            raftTerm=mark.term,
            raftAppliedIndex=applied,
            errors=problems,
            dbSizeInUse=in_use,
            isLearner=is_learner,
            storageVersion=self.cluster_version or version.ETCD,
            dbSizeQuota=self._quota.quota_bytes,
            downgradeInfo=pb.DowngradeInfo(),
            metrics=self._measure() if request.metrics else (),
            cluster_version=self.cluster_version if request.cluster else "",
        )
        if request.cluster:
            reply.not_ready = self.readiness.problem
            reply.redirects = availability.redirects
        # An old store can have outdated permissions, and a damaged one may not be able to read its changes.
        if request.changes and not (self._recovery.behind or self._catch_up.health.damage):
            count = min(request.changes, CHANGES_MAX)
            try:
                busiest = busy_prefixes(keyspace.engine, keyspace.revision, keyspace.compacted, count)
                reply.changes.extend(pb.PrefixChanges(prefix=prefix, count=count) for prefix, count in busiest)
            except StoreDamaged as damage:  # the next Status reports it
                self._catch_up.health.found(damage)
        self._replies.reply(caller, Result(0, self._revision, reply.SerializeToString()))

    def member_list(self, caller: Caller, payload: bytes) -> None:
        if parsed(pb.MemberListRequest, payload).linearizable:
            self._reader.add(caller, payload)
        else:
            self._replies.reply(caller, self.read_members(caller, payload))

    def read_members(self, caller: Caller, payload: bytes) -> Result:
        """The response to MemberList, from the current state of the store."""
        published = [*self._keyspace.members, self._node.publication]
        reply = pb.MemberListResponse(members=list_members(self._keyspace.membership, published))
        return Result(0, 0, reply.SerializeToString())

    def downgrade(self, caller: Caller, payload: bytes) -> None:
        """Refuse etcd's Maintenance.Downgrade with the error that fits the request.

        No target is valid: going back to an earlier release needs no such request (docs/operate/upgrade.md).
        """
        request = parsed(pb.DowngradeRequest, payload)
        if request.action not in pb.DowngradeRequest.DowngradeAction.values():
            raise errors.Refused("etcdserver: unknown method", errors.Code.UNKNOWN)
        if request.action == pb.DowngradeRequest.CANCEL:
            raise errors.NoInflightDowngrade
        if not _VERSION.fullmatch(request.version):
            raise errors.WrongDowngradeVersionFormat
        raise errors.InvalidDowngradeTargetVersion

    # ---- leadership

    def move_leader(self, caller: Caller, payload: bytes) -> None:
        raft = self._raft
        target = parsed(pb.MoveLeaderRequest, payload).targetID
        if raft.status.leader != raft.member_id:
            raise errors.NotLeader
        if target not in self._keyspace.membership.configuration.voters:
            raise errors.BadLeaderTransferee
        if target == raft.member_id:
            self._replies.send(caller, 0, b"")
            return
        self._moves.append((caller, target, raft.ticks))
        raft.send(MoveLeader(raft.session, target))

    def _finish_move(self, caller: Caller, target: int, since: int) -> bool:
        """Respond to a MoveLeader that has succeeded or timed out. Returns False if the transfer is in progress."""
        if self._raft.status.leader == target:
            self._replies.send(caller, 0, b"")
        elif self._raft.ticks - since > 2 * self._raft.election_ticks:
            text = "etcdserver: request timed out, leader transfer took too long"
            self._replies.fail(caller, errors.Ambiguous(text, errors.Code.UNKNOWN))
        else:
            return False
        return True

    # ---- time

    def tick(self) -> None:
        self._moves = [move for move in self._moves if not self._finish_move(*move)]
        if self._members is not self._keyspace.members:  # the store replaces this list whenever it changes
            self._members = self._keyspace.members
            self._members_changed()
        if not self.is_published:
            self._publish()
        # The connection to the raft process has a new session (0 means none), or the members have changed.
        if self._raft.session not in (0, self._informed_session):
            self._send_priorities()

    def _members_changed(self) -> None:
        self._informed_session = 0
        self.is_published = self._node.publication in self._members
        before = self.cluster_version
        self.cluster_version = lowest_version(self._keyspace.membership, self._members)
        if before not in ("", self.cluster_version):
            log.info(f"the cluster's version is {self.cluster_version} now, the lowest of its members; it was {before}")

    def _send_priorities(self) -> None:
        """Send raft each member's published priority for becoming the leader. This member's own is its current one."""
        raft = self._raft
        priorities = {published.member.ID: published.leader_priority for published in self._members}
        priorities[raft.member_id] = self._node.publication.leader_priority
        self._informed_session = raft.session
        raft.send(Priorities(raft.session, pack_priorities(priorities)))

    def _publish(self) -> None:
        """Propose this member's name and URLs for the member list, at most once per election timeout."""
        raft = self._raft
        if raft.status.leader and raft.ticks - self._published_at >= raft.election_ticks:
            self._published_at = raft.ticks
            raft.propose(Method.MEMBER_PUBLISH, self._node.publication)


def alarm_text(alarm: pb.AlarmMember) -> str:
    """An alarm in Status.errors, as etcd writes it: protobuf's text form, with a space at the end."""
    member = f"memberID:{alarm.memberID} " if alarm.memberID else ""
    return f"{member}alarm:{alarm_name(alarm.alarm)} "


def alarm_name(type: int) -> str:
    return pb.AlarmType.Name(type) if type in pb.AlarmType.values() else str(type)
