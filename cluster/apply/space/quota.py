"""Decides whether there is space for a write, and raises the NOSPACE alarm.

    disk    less free space than a recovery needs,
            or the WAL's disk is full          ──▶ this member reports it. Unless the others can serve without it, it
                                                   also refuses writes until space is free
    quota   the data has reached its quota     ──▶ NOSPACE, as a Raft log entry ──applied──▶ all members refuse writes
                                                   that are proposed from then on (storage/state/alarms.py)

While the others serve, refusing a write would save no space, because their writes reach this disk too.

A member whose disk is full lists a NOSPACE alarm of its own (Alarms.local), so that /health and its status show the
reason, and it logs a warning. So does a member whose proposals the leader refuses because the disk of the leader's log
is full. The alarm is not in the log: one full disk must not stop a cluster that works without it. A member whose own
log is full could not even respond: the others commit a write without it, and it can't apply what its log doesn't have.

Writes must leave space to rewrite the store (storage/sizes/disk.py). What a running rewrite uses counts towards it.

Disk space and quota are checked before a request is proposed, so a refused request had no effect. The disk concerns
only this member, and it accepts writes again as soon as there is space. The quota works as in etcd: the member that
reaches its quota raises the alarm, and the alarm stays until an operator disarms it, even if deletions and a compaction
have freed space in the meantime. Only --auto-reclaim changes that (cluster/apply/space/reclaimer.py).

As in etcd, the caller of a write that exceeds the quota gets its response when the alarm is active here. So a client
that sees the refusal and then lists the alarms finds it. Without a leader the caller is refused when its request times
out.

The quota limits the size of the data (Keyspace.size_bytes), not that of the files: a value counts once for every
revision that can still be read. So data that fits into etcd's quota fits into the same quota here, and a compaction
frees quota without a defragmentation. The disk limits the files.

Writes in flight are not counted yet, so the data can exceed the quota by their size. If writes that other members
accepted cause the excess, this member raises the alarm when it applies puts, unless it is still deleting compacted
history. At most one alarm proposal is in flight. It is retried like any other (cluster/apply/proposer/proposals.py),
and expires like any other. Then the next request that exceeds the quota raises the alarm again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.features import JOURNAL
from cluster.runtime import log
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.sizes.disk import REWRITE_BYTES_MAX, DiskSizes, rewrite_bytes
from storage.state.alarms import NOSPACE
from storage.state.commit import Commit
from storage.state.costs import newest_size

WAITING_MAX = 10_000
"""The limit for callers that wait for the alarm. More are refused at once."""
HEADROOM_PER_BYTE_MAX: Final = 13
"""The most bytes by which one byte of new data can reduce the disk space that is left for writes.

The worst case is a long key on a lease: four copies, and the space to rewrite them.
"""


def operators_alarm(payload: bytes) -> bytes:
    """Remove the field `excess` from a client's AlarmRequest before it is proposed.

    That field says that the quota raised the alarm, so that --auto-reclaim may clear it. Only members may set it.
    """
    request = parsed(pb.AlarmRequest, payload)
    request.ClearField("excess")
    prepared: bytes = request.SerializeToString()
    return prepared


class Quota:
    """Admits writes against the quota and the free disk space.

    Args:
      quota_bytes: 0 means no quota.
      free_bytes: returns the free space on the store's disk.
      rewriting_bytes: returns the size of the files that RocksDB is writing or is about to delete.
    """

    def __init__(
        self,
        session: Session,
        replies: Replies,
        quota_bytes: int,
        disk: DiskSizes,
        free_bytes: Callable[[], int],
        rewriting_bytes: Callable[[], int],
    ) -> None:
        self._keyspace = session.keyspace
        self._node = session.node
        self._raft = session.raft
        self._replies = replies
        self.quota_bytes = quota_bytes
        self.free_bytes = free_bytes
        self._timeout_ticks = session.timeout_ticks
        self.rewriting_bytes = rewriting_bytes
        self._headroom_gauge = session.metrics.disk_headroom_bytes
        self.disk = disk
        self.lent_bytes = 0
        """The size of the reserve file (reserve_file.py) while its space is lent to a defragmentation; otherwise 0.

        That space looks free, but writes must not use it.
        """
        self.disk_free_bytes = free_bytes()
        """The free space on the store's disk, as measured at the last tick or since."""
        self._measured_data_bytes = self._keyspace.size_bytes  # at that moment
        self._disk_headroom = self.disk_free_bytes - self._reserved_bytes()
        self._headroom_gauge.set(self._disk_headroom)
        self._disk_full = False
        self._leader_full: tuple[int, int] | None = None  # the leader that refused a proposal, and the tick
        self._raised_at: int | None = None  # the tick in which the alarm was proposed, while it can be in flight
        self._waiting: list[tuple[Caller, int]] = []

    def _reserved_bytes(self) -> int:
        """The free disk space that writes must leave: a fixed margin, `lent_bytes`, and space to rewrite the store."""
        reserve = self.disk.reserve_bytes + self.lent_bytes
        if self.disk_free_bytes > 2 * REWRITE_BYTES_MAX:  # the size of the store cannot matter
            return reserve + REWRITE_BYTES_MAX
        engine = self._keyspace.engine
        uncompressed = engine.uncompressed_blob_bytes().total
        rewrite = rewrite_bytes(engine.size_bytes(), engine.blob_bytes().total, uncompressed, engine.mean_key_bytes())
        if self.disk_free_bytes < 2 * reserve + rewrite:  # only near the limit: it lists a directory
            rewrite = max(0, rewrite - self.rewriting_bytes())
        return reserve + rewrite

    @property
    def disk_headroom(self) -> int:
        """How many bytes writes can still add to the disk. Negative if it is full."""
        return self._disk_headroom

    @property
    def disk_full(self) -> bool:
        """Whether this member's disk has no space for writes."""
        return self._disk_full

    def headroom(self) -> int:
        """How many bytes requests can still add to the store."""
        if self.quota_bytes:
            return min(self._disk_headroom, self.quota_bytes - self._keyspace.size_bytes - 1)
        return self._disk_headroom

    def stored_size(self, key: bytes) -> int:
        """The approximate size that a put with ignore_value adds for this key."""
        return newest_size(self._keyspace.engine, key)

    def accepts(self, caller: Caller, growth: int) -> bool:
        """Whether a request that adds `growth` bytes can be proposed. If not, its caller gets the error, now or later.

        If the disk lacks space, this lists the local alarm. If the quota is exceeded, it proposes the NOSPACE alarm,
        and the caller's error waits for that alarm.
        """
        if growth <= self.headroom():
            return True
        lacks_disk = growth > self._disk_headroom
        if lacks_disk:
            self._update_disk_alarms(disk_full=True)
        # Refusing would save no space, because the others' writes reach this disk too. So only the quota counts, unless
        # the WAL is full: then this member could not apply the write.
        if lacks_disk and self._raft.others_serve:
            if self._raft.status.full:
                self._replies.fail(caller, errors.NoLeader())  # the one error after which every client tries another
                return False
            if not self.quota_bytes or self._keyspace.size_bytes + growth < self.quota_bytes:
                return True
            lacks_disk = False
        if lacks_disk or self._alarm_active or len(self._waiting) >= WAITING_MAX:
            self._replies.fail(caller, errors.NoSpace())
        else:
            self._waiting.append((caller, self._raft.ticks))
            self._raise_alarm(growth)
        return False

    def on_commit(self, commit: Commit, *, recovering: bool) -> None:
        """Measure the disk again if the commit may have filled it, and raise the alarm if its puts reached the quota.

        Once the alarm is active, refuse the callers that waited for it. `recovering` means that the entries are being
        replayed, so their alarms have already been raised.
        """
        puts = 0 if recovering else commit.operations.puts
        growth = self._keyspace.size_bytes - self._measured_data_bytes
        if 0 <= self._disk_headroom < growth * HEADROOM_PER_BYTE_MAX:  # a burst can fill the disk within a tick
            self._measure_disk()
        if self._alarm_active:
            self._raised_at = None
            self._refuse(self._raft.ticks)
        elif puts and 0 < self.quota_bytes <= self._keyspace.size_bytes and not self._keyspace.sweeping:
            self._raise_alarm(0)

    def refused_by_leader(self) -> None:
        """List a local NOSPACE alarm for the leader, which has refused a proposal because its WAL's disk is full."""
        self._leader_full = (self._raft.status.leader, self._raft.ticks)
        self._update_disk_alarms(self._disk_full)

    def _measure_disk(self) -> None:
        self.disk_free_bytes = self.free_bytes()
        self._measured_data_bytes = self._keyspace.size_bytes
        headroom = self.disk_free_bytes - self._reserved_bytes()
        self._headroom_gauge.set(headroom)
        self._disk_headroom = -1 if self._raft.status.full else headroom

    def tick(self) -> None:
        """Measure the disk, update the local alarms, and refuse the callers that have waited too long for the alarm."""
        self._measure_disk()
        limit = self._raft.ticks - self._timeout_ticks
        if self._leader_full is not None and self._leader_full[1] <= limit:
            self._leader_full = None
        # A full disk counts as full until `margin_bytes` are free, so that the state does not flap.
        self._update_disk_alarms(disk_full=self._disk_headroom < (self.disk.margin_bytes if self._disk_full else 0))
        if self._raised_at is not None and self._raised_at <= limit:
            self._raised_at = None
        self._refuse(limit)

    def _update_disk_alarms(self, disk_full: bool) -> None:
        """Update the local alarms for full disks, and log when this member's state changes."""
        full = {(NOSPACE, self._node.member_id)} if disk_full else set()
        if self._leader_full is not None:
            full.add((NOSPACE, self._leader_full[0]))
        self._keyspace.alarms.local = frozenset(full)
        if disk_full and not self._disk_full:
            left = f"only {self.disk_free_bytes >> 20} MiB left ({self._reserved_bytes() >> 20} are kept for recovery)"
            free = "no space for the WAL" if self._raft.status.full else left
            log.warn(f"the disk has {free}; this member accepts writes only while the others can serve without it")
        elif self._disk_full and not disk_full:
            log.info("the disk has free space again, so this member accepts writes")
        self._disk_full = disk_full

    @property
    def _alarm_active(self) -> bool:
        return self._keyspace.alarms.is_active(NOSPACE, self._node.member_id)

    def _raise_alarm(self, refused: int) -> None:
        """Propose the NOSPACE alarm, unless it is in flight. `refused` is the size of the refused write, or 0."""
        if self._raised_at is None:
            log.warn(f"the data has reached the quota of {self.quota_bytes} bytes: raising the NOSPACE alarm")
            self._raised_at = self._raft.ticks
            activate = pb.AlarmRequest.ACTIVATE
            agreed = self._raft.features.level() >= JOURNAL  # whether all members know QuotaExcess, new at that level
            excess = pb.QuotaExcess(quota=self.quota_bytes, refused=refused, agreed=agreed)
            request = pb.AlarmRequest(action=activate, memberID=self._node.member_id, alarm=pb.NOSPACE, excess=excess)
            self._raft.propose(Method.ALARM, request)

    def _refuse(self, limit: int) -> None:
        """Refuse the callers that have waited since tick `limit` or longer."""
        if self._waiting:
            waiting = self._waiting
            self._waiting = []
            for caller, since in waiting:
                if since <= limit:
                    self._replies.fail(caller, errors.NoSpace())
                else:
                    self._waiting.append((caller, since))
