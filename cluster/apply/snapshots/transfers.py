"""Logs and counts the snapshots that this member sends to others, and counts those that it gets from them."""

from __future__ import annotations

import os
from collections.abc import Callable

from cluster.apply.snapshots.sender import Export
from cluster.runtime import log
from cluster.runtime.metrics import ApplyMetrics, metrics_directory
from storage.keyspace import Keyspace


def count_sync(run_dir: str, seconds: float) -> None:
    """Record how long a fetched snapshot took to sync. Only the fetcher process writes this metric."""
    metrics = ApplyMetrics()
    metrics.open(os.path.join(metrics_directory(run_dir), "apply"))
    metrics.snapshot_sync_seconds.observe(seconds)


class TimedExport:
    """An export whose duration is measured."""

    def __init__(self, export: Export, metrics: ApplyMetrics, clock: Callable[[], float]) -> None:
        self._export = export
        self._metrics = metrics
        self._clock = clock
        self._began = clock()

    def read(self, size_max: int) -> bytes | None:
        return self._export.read(size_max)

    def close(self) -> None:
        self._export.close()
        self._metrics.export_seconds.observe(self._clock() - self._began)


class Transfers:
    """Logs and counts the snapshot transfers to and from each member.

    IDs that are not in the membership get no metrics of their own, because only a few members fit in the metrics.
    """

    def __init__(self, metrics: ApplyMetrics, clock: Callable[[], float], keyspace: Keyspace) -> None:
        self._metrics = metrics
        self._clock = clock
        self._keyspace = keyspace
        self._begun: dict[int, list[float]] = {}  # when each snapshot for a member began
        self._began = 0.0

    def _is_member(self, id: int) -> bool:
        return id in self._keyspace.membership.members

    def sending(self, member: int) -> None:
        log.info(f"sending a snapshot to member {member:x}")
        self._begun.setdefault(member, []).append(self._clock())
        if self._is_member(member):
            self._metrics.snapshots_sending[member].set(len(self._begun[member]))

    def sent(self, member: int, *, complete: bool) -> None:
        log.info(f"the snapshot for member {member:x} {'was sent' if complete else 'was interrupted'}")
        metrics = self._metrics
        began, *others = self._begun.pop(member)
        if others:
            self._begun[member] = others
        if not self._is_member(member):
            return
        metrics.snapshots_sending[member].set(len(others))
        if complete:
            metrics.snapshots_sent[member].add()
            metrics.snapshot_send_seconds[member].observe(self._clock() - began)
        else:
            metrics.snapshot_sends_failed[member].add()

    def fetching(self, source: int) -> None:
        """Record that a transfer from `source` has begun. Only one runs at a time."""
        self._began = self._clock()
        if self._is_member(source):
            self._metrics.snapshots_receiving[source].set(1)

    def fetched(self, source: int, *, complete: bool) -> None:
        metrics = self._metrics
        if complete:
            metrics.snapshot_save_seconds.observe(self._clock() - self._began)
        if not self._is_member(source):
            return
        metrics.snapshots_receiving[source].set(0)
        if complete:
            metrics.snapshots_received[source].add()
            metrics.snapshot_receive_seconds[source].observe(self._clock() - self._began)
        else:
            metrics.snapshot_receives_failed[source].add()
