"""Checks that all members hold the same data, like etcd's corruption checks.

    leader, every --corrupt-check-time  ──┐
    a starting member, if configured    ──┴─▶ HashCheck ──applied at revision R──▶ each member hashes its keys up to R
                                              HashCheck with the hash ──applied──▶ compared when all have reported

HashKV at a revision depends only on the log and the compaction revision (storage/state/hashes.py). So members with the
same compaction revision must have the same hash. If more than half of the voters agree on a hash, every member with
another hash is corrupt. Without such a majority the correct hash is unknown, and the alarm names member 0, as in etcd.

HashKV covers the history. A report also has checksums of the current keys, the leases, the lease index and the client
sessions, which are compared in the same way, and a flag that is set if the member's current keys contradict its own
history or counts. These describe the store exactly as of the requesting entry, because apply ends its batch there.

The leader raises a CORRUPT alarm for each corrupt member. The cluster then refuses all changes, and the member refuses
reads of its data (cluster/apply/reads/reader.py). An operator removes the member, adds it again with an empty disk, and
disarms the alarm.

The whole exchange goes through the log, so members need no direct connection to each other, and all see the same
reports. If a member does not report, the others are compared when the next check begins. The hash is computed in
slices. After a restart, old checks in the log are skipped, because an operator may have disarmed their alarms since.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.proposer.store_health import StoreHealth
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Commit, Keyspace, Scan
from storage.log.configuration import members
from storage.mvcc.reads import Steps
from storage.state.alarms import CORRUPT
from storage.state.hashes import SUM_LEVEL

_SUMMED = -3
"""The constant with which a report marks its hash as the order-independent kind of HashKV, not the ordered kind.

Such a report has `compact_revision` = _SUMMED - the real compaction revision, a value that no report of an ordered hash
has. Every release compares only reports with equal compaction revisions. So the two kinds are never compared, and a
check that runs while the feature level changes raises no false alarm.
"""


class Hash(NamedTuple):
    compacted: int
    hash: int


def corrupt(hashes: Mapping[int, Hash], voters: int, learners: Collection[int] = ()) -> list[int]:
    """The corrupt members, judging by the reported hashes, or [0] if they cannot be identified. Hashes with different
    compaction revisions are not comparable, so only those with the most frequent one count."""
    if not hashes:
        return []
    usual_compacted, _ = Counter(each.compacted for each in hashes.values()).most_common(1)[0]
    comparable = {member: each.hash for member, each in hashes.items() if each.compacted == usual_compacted}
    return _outvoted(comparable, voters, learners)


def corrupt_state(reports: Mapping[int, pb.HashCheck], voters: int, learners: Collection[int] = ()) -> list[int]:
    """The corrupt members, judging by the checksums of their current state, or [0] if they cannot be identified.

    A member that contradicts itself is corrupt even if it is in the majority.
    """
    wrong = {member for member, report in reports.items() if report.inconsistent}
    if wrong and len(wrong) == len(reports):
        return [0]
    others = {member: report for member, report in reports.items() if member not in wrong}
    for part in ("keys_hash", "leases_hash", "lease_index_hash", "sessions_hash"):
        # A checksum of 0 was not reported, and is not compared.
        checksums = {member: getattr(report, part) for member, report in others.items() if getattr(report, part)}
        wrong.update(_outvoted(checksums, voters, learners))
    return sorted(wrong)


def _outvoted(hashes: Mapping[int, int], voters: int, learners: Collection[int]) -> list[int]:
    """The members whose hash is not that of a majority of the voters; [0] if they differ and there is no majority."""
    if len(set(hashes.values())) <= 1:
        return []
    for common, votes in Counter(hash for member, hash in hashes.items() if member not in learners).items():
        if votes > voters // 2:
            return sorted(member for member, hash in hashes.items() if hash != common)
    return [0]


class CorruptionCheck:
    """Starts corruption checks, reports this member's hashes, and compares the reports of all members.

    Args:
      seconds: the interval between the end of the leader's hash and the next check; 0 disables periodic checks.
      initial: start a check when this process has started.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        raft: RaftClient,
        health: StoreHealth,
        seconds: int,
        initial: bool,
        clock: Callable[[], float],
    ) -> None:
        self._keyspace = keyspace
        self._raft = raft
        self._health = health
        self._seconds = seconds
        self._initial = initial
        self._clock = clock
        self._next_at = clock() + seconds
        self._revision = 0  # the revision of the current check
        self._entry = 0  # the index of the entry that requested it
        self._reports: dict[int, pb.HashCheck] = {}
        self._steps: Steps[None] | None = None

    @property
    def busy(self) -> bool:
        """Whether this member's hash is partly computed, so that the next turn of the event loop has work to do."""
        return self._steps is not None

    def tick(self, *, recovering: bool) -> None:
        """Propose a check if one is due: the periodic one on the leader, or the initial one after `recovering`."""
        raft = self._raft
        now = self._clock()
        due = False
        if self.busy:  # a new check would abort this one, so a large store might never be checked
            self._next_at = now + self._seconds
        elif self._seconds and now >= self._next_at:
            self._next_at = now + self._seconds
            due = raft.status.leader == raft.member_id
        if self._initial and not recovering and raft.status.leader:
            self._initial = False
            due = True
        if due:
            raft.propose(Method.HASH_CHECK, pb.HashCheck())

    def on_commit(self, commit: Commit, *, recovering: bool) -> None:
        """Process the commit's HashCheck records, which are all in its last entry. They are ignored while `recovering`,
        when the log is replayed after a restart.

        A record without a hash ends the previous check, and makes this member begin to hash. One with a hash is a
        member's report, and the reports are compared once all members have sent theirs.
        """
        if recovering or not commit.checks:  # replayed entries raised their alarms long ago
            return
        for member, revision, check in commit.checks:
            if not check.hash_revision:
                self._compare()
                self._revision = revision
                self._entry = self._keyspace.applied[0]
                self._steps = self._hash_and_report(revision, self._entry)
                self.turn()
            elif check.hash_revision == self._revision and check.entry == self._entry:  # a report for the current check
                self._reports[member] = check
                if len(self._reports) == len(members(self._keyspace.membership.configuration)):
                    self._compare()

    def turn(self) -> None:
        """Compute one slice of the hash."""
        if self._steps is not None:
            try:
                next(self._steps)
            except StopIteration:
                self._steps = None
            except StoreDamaged as damage:  # this member sends no hash
                self._health.found(damage)
                self._steps = None

    def _hash_and_report(self, revision: int, entry: int) -> Steps[None]:
        """Hash the store as it is at the first step, and propose the result."""
        state_steps = self._keyspace.state_hashes()
        features = self._raft.features
        # Use the order-independent kind of HashKV only if every member is known to support it.
        summed = features.level() >= SUM_LEVEL and features.all_published()
        request = pb.HashKVRequest(revision=revision, ordered=not summed)
        result = self._keyspace.read(Method.HASH_KV, request.SerializeToString())
        while isinstance(result, Scan):
            yield
            result = result.step() or result
        if result.status:
            log.warn(f"the corruption check at revision {revision} is abandoned: a compaction has overtaken it")
            return
        history = pb.HashKVResponse.FromString(result.body)
        state = yield from state_steps
        check = pb.HashCheck(
            hash_revision=history.hash_revision,
            compact_revision=_SUMMED - history.compact_revision if summed else history.compact_revision,
            hash=history.hash,
            entry=entry,
            keys_hash=state.keys,
            leases_hash=state.leases,
            lease_index_hash=state.lease_index,
            inconsistent=state.inconsistent,
            sessions_hash=state.sessions,
        )
        self._raft.propose(Method.HASH_CHECK, check)

    def _compare(self) -> None:
        """End the current check: compare the reports, and raise alarms."""
        reports = self._reports
        self._reports = {}
        hashes = {member: Hash(report.compact_revision, report.hash) for member, report in reports.items()}
        configuration = self._keyspace.membership.configuration
        voters = len(configuration.voters)
        learners = set(members(configuration)) - set(configuration.voters)
        wrong = sorted({*corrupt(hashes, voters, learners), *corrupt_state(reports, voters, learners)})
        for member in wrong:
            which = f"member {member:x} differs from the majority" if member else "there is no majority"
            if member in reports and reports[member].inconsistent:
                which = f"the keys of member {member:x} contradict its own history or counts"
            elif all(report.inconsistent for report in reports.values()):
                which = "the keys of every member contradict its own history or counts"
            log.error(f"the members' data are not the same at revision {self._revision}: {which}")
            alarm = (CORRUPT, member)
            if self._raft.status.leader == self._raft.member_id and alarm not in self._keyspace.alarms.raised:
                activate = pb.AlarmRequest.ACTIVATE
                self._raft.propose(Method.ALARM, pb.AlarmRequest(action=activate, memberID=member, alarm=pb.CORRUPT))
