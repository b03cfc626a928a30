"""Checks that the response headers of a member never go back in time, whichever of its processes restart.

When a member has sent a revision or a term in any header, each request that arrives afterwards gets at least that
revision and that term. A slow response to an earlier request may have older ones. Some responses have no revision, as
in etcd (MemberList, a watch that is canceled by a compaction), so a revision of 0 is not compared. Clients may miss a
short moment, so the revision of a store that serves reads is also checked after every turn. A write that is resent in a
session gets the revision of its first result.

Two losses excuse a member (cluster/apply/reads/recovery.py). Without its disk it knows nothing. After a power loss it
does not know a term that was never synced, and it may show an older revision if it has waited in vain for a leader.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.simulation.node import ELECTION_TICKS, Node
from tests.simulation.world import World


class Position(NamedTuple):
    revision: int = 0
    term: int = 0


class _Member:
    def __init__(self) -> None:
        self.sent = Position()
        """The newest in any header."""
        self.readable = 0
        """The newest revision at which its store has served reads."""
        self.floors: dict[tuple[bytes, int], Position] = {}
        """What was sent when a request arrived, by connection and id of the call or stream."""
        self.rebooted = False
        """It has lost power, and has not recovered since."""


class Headers:
    """`check(condition, text)` raises an error if the condition is false."""

    def __init__(self, world: World, check: Callable[[bool, str], None]) -> None:
        self._seen, self._check = world.seen, check
        self._members: dict[int, _Member] = defaultdict(_Member)
        self._session_calls: set[int] = set()

    def request(self, id: int, connection: bytes, frame: bytes) -> None:
        """A frame arrives at a member. If the id of a record is used again, its first request counts."""
        try:
            records = wire.decode(frame)
        except wire.MalformedBatch:
            return  # clients send such frames on purpose, and get an error without a header
        member, in_session = self._members[id], False
        for record in records:
            if record.kind == Kind.SESSION:
                in_session = True
            elif in_session and record.id in self._session_calls:
                member.floors[connection, record.id] = Position()
            else:
                member.floors.setdefault((connection, record.id), member.sent)
                if in_session:
                    self._session_calls.add(record.id)

    def response(self, node: Node, connection: bytes, frame: bytes) -> None:
        """A member sends a frame."""
        member = self._member(node)
        for record in wire.decode(frame):
            if record.status or record.kind not in (Kind.REPLY, Kind.STREAM_MESSAGE):
                continue
            header = pb.CompactionResponse.FromString(record.payload).header  # field 1 of every response
            if not header.member_id:
                continue
            here, floor = Position(header.revision, header.raft_term), member.floors[connection, record.id]
            if 0 < here.revision < floor.revision or here.term < floor.term:
                self._check(False, f"member {node.id} answers {Method(record.method).name} at {here} after {floor}")
            member.sent = Position(max(member.sent.revision, here.revision), max(member.sent.term, here.term))
            self._seen["response during recovery"] += node.applyd is not None and node.applyd._reads.pending.recovering

    def apply_turned(self, node: Node) -> None:
        assert node.applyd is not None
        member, revision = self._member(node), node.applyd.keyspace.revision
        if not node.applyd._reads.pending.recovering:
            if revision < member.readable:
                self._check(False, f"member {node.id} serves revision {revision} after {member.readable}")
            member.readable, member.rebooted = revision, False

    def rebooted(self, node: Node) -> None:
        member = self._members[node.id]
        member.sent = member.sent._replace(term=min(member.sent.term, node.disk.synced.hard_state.term))
        member.floors, member.rebooted = dict.fromkeys(member.floors, member.sent), True

    def forget(self, id: int) -> None:
        """The member may begin again at any revision and term."""
        before, self._members[id] = self._members[id], _Member()
        self._members[id].floors = dict.fromkeys(before.floors, Position())

    def _member(self, node: Node) -> _Member:
        waited = node.applyd is not None and node.applyd.raft.ticks > RECOVERY_ELECTIONS * ELECTION_TICKS
        if waited and self._members[node.id].rebooted:
            self._seen["no leader after a power loss"] += 1
            self.forget(node.id)
        return self._members[node.id]
