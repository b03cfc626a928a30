"""Defragments the store to reclaim unused disk space.

    Defragment ──▶ wait for the sweep of the last compaction ──▶ engine.begin_defragment ──▶ respond when it is done

A full disk recovers without a Defragment call: a defragmentation starts automatically when a tenth of the data has been
deleted and compacted, and the rest fits into the free space. Writes leave space for that
(cluster/apply/space/quota.py). If other programs have taken it, the reserve file provides some.

How much space a defragmentation takes is known only afterwards, so it is always tried. If it runs out of space twice,
its callers learn how many more bytes certainly suffice.

A damaged store is neither defragmented nor are its blob files rewritten: RocksDB would stop all writes at the damage.

The *sweep* deletes the rows of compacted revisions. *Blob files* are where RocksDB keeps large values. The *reserve
file* occupies disk space so that other programs cannot take it.
"""

from __future__ import annotations

import errno
import os
from typing import Protocol

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.store_health import DAMAGED, StoreHealth
from cluster.apply.space.flushes import Flushes
from cluster.apply.space.quota import Quota
from cluster.apply.space.reported_sizes import ReportedSizes, required_bytes
from cluster.runtime import log
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.engine.base import Engine
from storage.engine.rocks_errors import StoreDamaged
from storage.sizes.disk import BLOB_FILE_BYTES, REWRITE_BYTES_MAX, SEGMENT_BYTES, remedy

CALLERS_MAX = 1000
"""The limit for callers that wait for a defragmentation."""
GARBAGE_BYTES_MIN = 4 << 20
"""The least amount of deleted data for which a defragmentation starts automatically."""
SETTLE_SECONDS = 1.5
"""How long an attempt waits for Engine.is_settled. RocksDB keeps the files of a failed compaction for a second. Two
such waits fit into etcdctl's default timeout."""


def _saved_bytes(engine: Engine) -> int:
    """The bytes that compression has saved in blob files."""
    return engine.uncompressed_blob_bytes().total - engine.blob_bytes().total


class Reserve(Protocol):
    """A reserve of `file_bytes` of disk space that is kept from other programs
    (cluster/apply/space/reserve_file.py)."""

    held: bool
    is_lent: bool
    file_bytes: int

    def hold(self) -> None: ...
    def lend(self) -> None: ...
    def release(self) -> None: ...


class Defragmenter:
    """Runs one defragmentation at a time. Calls that arrive meanwhile share the next one, because the running one might
    already have passed the data that they want reclaimed."""

    def __init__(
        self,
        session: Session,
        quota: Quota,
        flushes: Flushes,
        replies: Replies,
        health: StoreHealth,
        reserve: Reserve | None,
    ) -> None:
        keyspace = session.keyspace
        self._keyspace = keyspace
        self._quota = quota
        self._flushes = flushes
        self._replies = replies
        self._health = health
        self._reserve = reserve
        self._metrics = session.metrics
        self._clock = session.clock
        self._began = 0.0
        self.sizes = ReportedSizes(keyspace, quota.quota_bytes)
        self._waiting: list[Caller] = []
        self._running: list[Caller] | None = None
        # The largest size that the data has had since the last defragmentation, at first estimated from the files.
        engine = keyspace.engine
        self._peak_bytes = (engine.size_bytes() + engine.saved_table_bytes() + engine.blob_bytes().total) // 2
        # The initial peak, or 0 after the first defragmentation. The blob files' savings are known only later.
        self._opened_bytes = self._peak_bytes
        self._compacted = keyspace.compacted  # when the store was opened
        self._bytes_at_loan = engine.size_bytes()  # when the reserve file was lent, or this process started
        if reserve is not None and reserve.is_lent:  # by the previous process
            quota.lent_bytes = reserve.file_bytes
        self._attempts = 0  # that the running defragmentation has begun
        self._attempt_by: float | None = None  # while an attempt waits for the engine, when it begins in any case
        self._sufficient_bytes = self._measure_sufficient_bytes()  # kept, because a failed store cannot be measured

    def defragment(self, caller: Caller, payload: bytes) -> None:
        parsed(pb.DefragmentRequest, payload)
        if len(self._waiting) >= CALLERS_MAX:
            raise errors.TooManyRequests
        self._waiting.append(caller)

    def protect_sweep(self) -> str:
        """Give up the reserve file if the sweep's next step may cause a flush that fails without it. Returns "" if the
        step may run, and otherwise the space that it lacks.

        A failed flush would end the process, and the next one would fail at the same step.
        """
        if not self._flushes.endangers_sweep():
            return ""
        if self._reserve is not None and self._reserve.held:
            self._reserve.release()
        if not self._flushes.blocks_sweep():
            return ""
        shortage = self.shortage()
        if self._keyspace.sweeping:
            self._refuse(self._waiting, shortage)
            self._waiting = []
        return shortage

    def shortage(self, returning_bytes: int = 0) -> str:
        """The text for work that has run out of disk space: what it lacks, and the remedy. `returning_bytes` are
        about to become free. It does not touch the store."""
        available = self._quota.free_bytes() + returning_bytes
        if self._reserve is not None and self._reserve.held:
            available += self._reserve.file_bytes
        cause = os.strerror(errno.ENOSPC)
        if available >= self._sufficient_bytes:
            return f"{cause}, although {available} bytes are free now: check the member's disk for quotas and inodes"
        return f"{cause}: {remedy(self._sufficient_bytes - available)}"

    @property
    def has_callers(self) -> bool:
        return bool(self._running or self._waiting)

    def abandon(self, shortage: str) -> None:
        """Fail all callers, because a full disk has stopped the store and the process is about to end."""
        self._refuse([*(self._running or ()), *self._waiting], shortage)
        self._running = None
        self._waiting = []

    def tick(self) -> None:
        """Finish the running defragmentation, begin one if it is wanted, and let the engine collect blob garbage.

        Raises StoreDamaged, or the OSError that has stopped the store.
        """
        self._sufficient_bytes = self._measure_sufficient_bytes()
        if self._running is not None and self._attempt_by is None:
            self._finish(self._running)
        if self._health.damage:
            damaged = errors.Refused(f"{DAMAGED}: cannot defragment", errors.Code.FAILED_PRECONDITION)
            self._fail(self._waiting, damaged)
            self._waiting = []
            if self._running is not None and self._attempt_by is not None:
                self._fail(self._running, damaged)
                self._end()
            return
        self._peak_bytes = max(self._peak_bytes, self._keyspace.size_bytes)
        # The initial peak was estimated from compressed files, so add what the compression of blob files has saved.
        if self._opened_bytes and self._quota.disk_full:
            self._peak_bytes = max(self._peak_bytes, self._opened_bytes + _saved_bytes(self._keyspace.engine))
        if self._running is None:
            self._begin_if_wanted()
        if self._attempt_by is not None:
            self._attempt_if_settled(self._attempt_by)
        else:  # not while an attempt waits: a busy store cannot be reopened
            self._keyspace.engine.collect_garbage(self._keyspace.size_bytes)

    def _begin_if_wanted(self) -> None:
        wanted = bool(self._waiting) or self._is_due()
        sweeping = self._keyspace.sweeping
        if self._reserve is not None and self._fit_reserve(self._reserve, defragments=wanted, sweeps=sweeping):
            return  # the next tick measures the new free space
        # An automatic defragmentation is not repeated soon, so it waits until its flush is safe.
        if wanted and not sweeping and (self._waiting or self._flushes.possible):
            self._begin()

    def _fit_reserve(self, reserve: Reserve, *, defragments: bool, sweeps: bool) -> bool:
        """Give up the reserve file's space if pending work may need it, or take the space back when it is free.

        `defragments` and `sweeps` say whether a defragmentation and the deletion of compacted history are pending.
        Returns True if space was just given up.

        A defragmentation borrows the space in advance, because RocksDB gives up when the disk is full. Afterwards the
        file takes it back, unless it no longer fits, or writes still lack space although the store's files have shrunk
        by a tenth.
        """
        quota = self._quota
        if reserve.held:
            if (defragments or sweeps) and quota.disk_free_bytes < quota.disk.reserve_bytes:
                reserve.release()
            elif defragments and quota.disk_free_bytes < self._rewrite_bytes_max():
                reserve.lend()
                quota.lent_bytes = reserve.file_bytes
                self._bytes_at_loan = self._keyspace.engine.size_bytes()
            return not reserve.held
        if defragments:
            return False
        if reserve.is_lent:
            quota.lent_bytes = 0
            fits = quota.disk_free_bytes >= reserve.file_bytes + quota.disk.reserve_bytes
            has_shrunk = self._keyspace.engine.size_bytes() <= self._bytes_at_loan * 9 // 10
            if fits and not (quota.disk_full and has_shrunk):
                reserve.hold()
            else:
                reserve.release()
        elif quota.disk_headroom >= quota.disk.reserve_file_headroom:
            reserve.hold()
        return False

    def _is_due(self) -> bool:
        """Whether the disk is full, enough space can be reclaimed, and the live data fits into the free space."""
        if not self._quota.disk_full:
            return False
        free = self._quota.disk_free_bytes
        if self._reserve is not None and self._reserve.held:
            free += self._reserve.file_bytes
        deleted = self._peak_bytes - self._keyspace.size_bytes
        is_worthwhile = deleted >= max(self._peak_bytes // 10, GARBAGE_BYTES_MIN)
        return is_worthwhile and self._rewrite_bytes() <= free

    def _rewrite_bytes_max(self) -> int:
        """The free space that certainly suffices to rewrite the tables."""
        engine = self._keyspace.engine
        tables = engine.size_bytes() - engine.blob_bytes().total
        return min(tables, REWRITE_BYTES_MAX) + self._quota.disk.reserve_bytes

    def _measure_sufficient_bytes(self) -> int:
        """The free space that certainly suffices for a defragmentation: for the tables, one blob file, and the segment
        that the WAL on a large disk takes as soon as it can."""
        blob_file = min(self._keyspace.engine.blob_bytes().total, BLOB_FILE_BYTES)
        segment = 0 if self._quota.disk.is_small else SEGMENT_BYTES
        return self._rewrite_bytes_max() + blob_file + segment

    def _rewrite_bytes(self) -> int:
        """The free space that a defragmentation probably needs. Blob files are rewritten a few at a time, and only if
        they are partly live."""
        needed = min(required_bytes(self._keyspace).total, REWRITE_BYTES_MAX)
        if self._keyspace.engine.blob_bytes().total:
            return min(needed, self._rewrite_bytes_max())
        return needed

    def _begin(self) -> None:
        if not self._waiting:
            log.info("the disk is full, and the store holds deleted data: defragmenting it")
        self._running = self._waiting
        self._waiting = []
        self._attempts = 0
        self._peak_bytes = self._keyspace.size_bytes
        self._opened_bytes = 0
        self._began = self._clock()
        self._attempt_by = self._began + SETTLE_SECONDS
        self._metrics.defragmenting.set(1)

    def _attempt_if_settled(self, deadline: float) -> None:
        engine = self._keyspace.engine
        if engine.is_settled() or self._clock() >= deadline:
            self._attempt_by = None
            self._attempts += 1
            engine.begin_defragment()

    def _finish(self, callers: list[Caller]) -> None:
        """Respond to the callers of the running defragmentation, if it has ended."""
        try:
            if not self._keyspace.engine.defragmented():
                return
        except StoreDamaged:
            raise
        except OSError as error:
            if error.errno != errno.ENOSPC:
                log.warn(f"cannot defragment: {error}")
                self._fail(callers, errors.Unavailable(f"kvorum: cannot defragment: {error}", errors.Code.INTERNAL))
            elif self._repeat(callers):
                return
            else:
                shortage = self.shortage(self._quota.rewriting_bytes())
                log.warn(f"cannot defragment: {shortage}")
                self._refuse(callers, shortage)
        else:
            self.sizes.on_defragmented()
            self._metrics.defragment_seconds.observe(self._clock() - self._began)
            for caller in callers:
                self._replies.send(caller, 0, b"")
        self._end()

    def _end(self) -> None:
        self._running = None
        self._attempt_by = None
        self._metrics.defragmenting.set(0)

    def _repeat(self, callers: list[Caller]) -> bool:
        """Give a defragmentation that has run out of space a second attempt. Returns False if it gets none.

        An automatic compaction may have taken the space, and has returned it when it failed too. Or another program
        has taken space that the reserve file can replace.
        """
        # Without a caller or a new compaction, the previous process has probably failed in the same way.
        is_new = bool(callers) or self._keyspace.compacted > self._compacted
        if self._attempts > 1 or not is_new or self._health.damage:
            return False
        if self._reserve is not None and self._fit_reserve(self._reserve, defragments=True, sweeps=False):
            return True  # the next tick measures the new free space, and finds the same failure
        log.info("the defragmentation has run out of disk space: trying once more")
        self._attempt_by = self._clock() + SETTLE_SECONDS
        return True

    def _refuse(self, callers: list[Caller], shortage: str) -> None:
        text = f"kvorum: cannot defragment: {shortage}, and try again"
        self._fail(callers, errors.Unavailable(text, errors.Code.RESOURCE_EXHAUSTED))

    def _fail(self, callers: list[Caller], error: errors.KvorumError) -> None:
        for caller in callers:
            self._replies.fail(caller, error)
