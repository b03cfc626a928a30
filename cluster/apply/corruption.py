"""Finds out whether all members hold the same data, as etcd's corruption checks do.

    leader, every --corrupt-check-time  ──┐
    a member that starts, if it is told ──┴─▶ HashCheck ──applied at revision R──▶ each member hashes its keys up to R
                                              HashCheck with the hash ──applied──▶ compared when all have answered

HashKV at a revision depends on the log and on the compaction point alone (storage/hashes.py). So members that name the
same point must have the same hash. If more than half of the voters have one hash, any other member is corrupt. If there
is no such majority, it is unknown which one is right, and the alarm names member 0, as in etcd.

The leader raises a CORRUPT alarm for each corrupt member. Then the cluster refuses all changes, and the member refuses
reads of its data (cluster/apply/reader.py). An operator removes it, adds it again with an empty disk, and disarms the
alarm.

All of it goes through the log, so no member need be reachable by another one, and all see the same answers. If a member
does not answer, the others are compared when the next check begins. The hash is computed in slices. After a restart,
old checks in the log are skipped: an operator may have disarmed their alarms since.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from cluster.apply.raft_client import RaftClient
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.alarms import CORRUPT
from storage.configuration import members
from storage.keyspace import Keyspace, Result, Scan
from storage.turn import Check


class Hash(NamedTuple):
    compacted: int
    hash: int


def corrupt(hashes: Mapping[int, Hash], voters: int) -> list[int]:
    """The members whose data are wrong, by the hashes of all that have answered; [0] if it can't be told which ones.
    Hashes as of different compaction points can't be compared, so only those of the most frequent one count."""
    if not hashes:
        return []
    point, _ = Counter(each.compacted for each in hashes.values()).most_common(1)[0]
    comparable = {member: each.hash for member, each in hashes.items() if each.compacted == point}
    common, count = Counter(comparable.values()).most_common(1)[0]
    wrong = sorted(member for member, hash in comparable.items() if hash != common)
    return wrong if not wrong or count > voters // 2 else [0]


class CorruptionCheck:
    """Args:
    seconds: between two checks; 0: the leader begins none.
    initial: begin one when this process has started.
    """

    def __init__(
        self, keyspace: Keyspace, raft: RaftClient, seconds: int, initial: bool, clock: Callable[[], float]
    ) -> None:
        self._keyspace, self._raft = keyspace, raft
        self._seconds, self._initial, self._clock = seconds, initial, clock
        self._next_at = clock() + seconds
        self._revision = 0  # of the present check
        self._hashes: dict[int, Hash] = {}
        self._scan: Scan | None = None

    @property
    def busy(self) -> bool:
        """Whether the next turn can continue the hash."""
        return self._scan is not None

    def tick(self, *, recovering: bool) -> None:
        raft, now = self._raft, self._clock()
        due = False
        if self._seconds and now >= self._next_at:
            self._next_at = now + self._seconds
            due = raft.status.leader == raft.member_id
        if self._initial and not recovering and raft.status.leader:
            self._initial, due = False, True
        if due:
            raft.propose(Method.HASH_CHECK, pb.HashCheck())

    def applied(self, checks: Sequence[Check]) -> None:
        """The store has applied these records."""
        for member, revision, check in checks:
            if not check.hash_revision:
                self._compare()
                self._revision, self._hashes = revision, {}
                request = pb.HashKVRequest(revision=revision)
                self._continue(self._keyspace.read(Method.HASH_KV, request.SerializeToString()))
            elif check.hash_revision == self._revision:
                self._hashes[member] = Hash(check.compact_revision, check.hash)
                if len(self._hashes) == len(members(self._keyspace.membership.configuration)):
                    self._compare()

    def turn(self) -> None:
        """Do a slice of the hash."""
        if self._scan is not None:
            self._continue(self._scan.step() or self._scan)

    def _continue(self, found: Result | Scan) -> None:
        self._scan = found if isinstance(found, Scan) else None
        if isinstance(found, Result) and not found.status:  # else the revision was compacted meanwhile
            answer = pb.HashKVResponse.FromString(found.body)
            check = pb.HashCheck(
                hash_revision=answer.hash_revision, compact_revision=answer.compact_revision, hash=answer.hash
            )
            self._raft.propose(Method.HASH_CHECK, check)

    def _compare(self) -> None:
        """End the present check."""
        wrong = corrupt(self._hashes, len(self._keyspace.membership.configuration.voters))
        self._hashes = {}
        for member in wrong:
            which = f"member {member:x} differs from the majority" if member else "there is no majority"
            log.error(f"the members' data are not the same at revision {self._revision}: {which}")
            alarm = (CORRUPT, member)
            if self._raft.status.leader == self._raft.member_id and alarm not in self._keyspace.alarms.raised:
                activate = pb.AlarmRequest.ACTIVATE
                self._raft.propose(Method.ALARM, pb.AlarmRequest(action=activate, memberID=member, alarm=pb.CORRUPT))
