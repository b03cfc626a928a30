"""Defragments the store to reclaim unused disk space.

    Defragment ──▶ wait for the sweep of the last compaction ──▶ engine.begin_defragment ──▶ respond when it is done

A full disk recovers without a Defragment call: a defragmentation starts automatically when a tenth of the data has been
deleted and compacted, and the rest fits into the free space. Writes leave space for that
(cluster/apply/space/quota.py). If other programs have taken it, the reserve file provides some.

A damaged store is neither defragmented nor are its blob files rewritten: RocksDB would stop all writes at the damage.
"""

from __future__ import annotations

import errno
from typing import Protocol

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.store_health import DAMAGED, StoreHealth
from cluster.apply.space.flushes import Flushes
from cluster.apply.space.quota import Quota
from cluster.apply.space.reported_sizes import ReportedSizes
from cluster.runtime import log
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.engine.base import Engine
from storage.engine.rocks_errors import StoreDamaged
from storage.sizes.disk import REWRITE_BYTES_MAX

CALLERS_MAX = 1000
"""The limit for callers that wait for a defragmentation."""
GARBAGE_BYTES_MIN = 4 << 20
"""The minimum of deleted data for an automatic defragmentation."""


def _saved_bytes(engine: Engine) -> int:
    return engine.uncompressed_blob_bytes().total - engine.blob_bytes().total


class Reserve(Protocol):
    """`file_bytes` of disk space that are kept from other programs (cluster/apply/space/reserve_file.py)."""

    held: bool
    file_bytes: int

    def hold(self) -> None: ...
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
        self._keyspace, self._quota, self._flushes = keyspace, quota, flushes
        self._replies, self._health, self._reserve = replies, health, reserve
        self._metrics, self._clock, self._began = session.metrics, session.clock, 0.0
        self.sizes = ReportedSizes(keyspace, quota.quota_bytes)
        self._waiting: list[Caller] = []
        self._running: list[Caller] | None = None
        # The most data that the files can hold.
        self._peak_bytes = (keyspace.engine.size_bytes() + keyspace.engine.blob_bytes().total) // 2
        # That figure until the first defragmentation. What compression has saved is known only later.
        self._opened_bytes = self._peak_bytes
        self._compacted = keyspace.compacted  # when the store was opened
        self.needs_reopen = False
        """A defragmentation ran out of space, so the next one can succeed only after this process has restarted."""

    def defragment(self, caller: Caller, payload: bytes) -> None:
        parsed(pb.DefragmentRequest, payload)
        if len(self._waiting) >= CALLERS_MAX:
            raise errors.TooManyRequests
        self._waiting.append(caller)

    def tick(self) -> None:
        """Raises StoreDamaged, or the OSError that has stopped the store."""
        if self._running is not None:
            self._finish(self._running)
        if self._health.damage:
            self._fail(self._waiting, errors.Refused(f"{DAMAGED}: cannot defragment", errors.Code.FAILED_PRECONDITION))
            self._waiting = []
            return
        self._keyspace.engine.collect_garbage(self._keyspace.size_bytes)
        self._peak_bytes = max(self._peak_bytes, self._keyspace.size_bytes)
        if self._opened_bytes and self._quota.disk_full:
            self._peak_bytes = max(self._peak_bytes, self._opened_bytes + _saved_bytes(self._keyspace.engine))
        if self._running is not None or self.needs_reopen:
            return
        wanted, sweeping = bool(self._waiting) or self._is_due(), self._keyspace.sweeping
        reserve = self._reserve
        if reserve is not None and reserve.held:
            if (wanted or sweeping) and self._quota.disk_free_bytes < self._quota.disk.reserve_bytes:
                reserve.release()
                return  # the next tick measures the new free space
        elif reserve is not None and self._quota.disk_headroom >= self._quota.disk.reserve_file_headroom:
            reserve.hold()
        if wanted and not sweeping:
            self._begin()

    def _is_due(self) -> bool:
        """Whether the disk is full, enough space can be reclaimed, and the live data fits into the free space."""
        if not self._quota.disk_full:
            return False
        size, free = self._keyspace.size_bytes, self._quota.disk_free_bytes
        if self._reserve is not None and self._reserve.held and free < self._quota.disk.reserve_bytes:
            free += self._reserve.file_bytes
        worthwhile = self._peak_bytes - size >= max(self._peak_bytes // 10, GARBAGE_BYTES_MIN)
        return worthwhile and self._rewrite_bytes(size) <= free

    def _rewrite_bytes(self, size: int) -> int:
        """The free space that a defragmentation of `size` bytes of data needs. Blob files are rewritten a few at a
        time, and only if they are partly live."""
        needed, engine = min(2 * size, REWRITE_BYTES_MAX), self._keyspace.engine
        if blobs := engine.blob_bytes().total:
            return min(needed, engine.size_bytes() - blobs + self._quota.disk.reserve_bytes)
        return needed

    def _begin(self) -> None:
        callers, self._waiting = self._waiting, []
        if not self._flushes.possible:  # it begins with a flush
            self._fail(callers, errors.NoSpace())
            return
        if not callers:
            log.info("the disk is full, and the store holds deleted data: defragmenting it")
        self._running, self._peak_bytes = callers, self._keyspace.size_bytes
        self._opened_bytes = 0
        self._began = self._clock()
        self._metrics.defragmenting.set(1)
        self._keyspace.engine.begin_defragment()

    def _finish(self, callers: list[Caller]) -> None:
        """Respond to the callers of the running defragmentation, if it has ended."""
        try:
            if not self._keyspace.engine.defragmented():
                return
        except StoreDamaged:
            raise
        except OSError as error:
            log.warn(f"cannot defragment: {error}")
            self._fail(callers, errors.Unavailable(f"kvorum: cannot defragment: {error}", errors.Code.INTERNAL))
            # Restart only for a caller or a new compaction; otherwise the retry would fail in the same way.
            is_new = bool(callers) or self._keyspace.compacted > self._compacted
            if error.errno == errno.ENOSPC and is_new:
                self.needs_reopen = True
                self._fail(self._waiting, errors.NoSpace())
                self._waiting = []
        else:
            self.sizes.on_defragmented()
            self._metrics.defragment_seconds.observe(self._clock() - self._began)
            for caller in callers:
                self._replies.send(caller, 0, b"")
        self._running = None
        self._metrics.defragmenting.set(0)

    def _fail(self, callers: list[Caller], error: errors.KvorumError) -> None:
        for caller in callers:
            self._replies.fail(caller, error)
