"""Runs the backup agent: one thread for the changes, one for snapshots and hashes, and one for retention.

So neither a large snapshot nor a long deletion delays the changes. Failures that can pass are logged and retried; any
other ends the service with that exception. Stopping never waits long for a thread, because a kill is harmless.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from kvorum import errors
from kvorum.backup import layout
from kvorum.backup.archive import Archive
from kvorum.backup.objects import StoreError, StoreUnavailable
from kvorum.backup.retention import Retention
from kvorum.backup_agent.agent import Agent, log
from kvorum.backup_agent.metrics import BackupMetrics
from kvorum.backup_agent.source import ClusterSource

POLL_SECONDS = 0.25
RETENTION_SECONDS = 600.0
FOLLOW_RETRY_SECONDS_MAX = 0.5
RETRY_SECONDS_MAX = 15.0
LOG_SECONDS = 10.0
"""The least time between two reports of the same task's failure."""
STOP_SECONDS = 3.0

_FINAL = (errors.PermissionDenied, errors.AuthFailed, errors.UserEmpty, errors.VersionMismatch)


class Service:
    def __init__(
        self, agent: Agent, archive: Archive, source: ClusterSource, retention_seconds: float, metrics: BackupMetrics
    ) -> None:
        self._agent, self._store, self._source, self._metrics = agent, archive.store, source, metrics
        self._retention = Retention(archive, retention_seconds)
        self._retention_pause = min(RETENTION_SECONDS, max(retention_seconds / 10, 1.0))
        self._following = threading.Event()
        self._stopping = threading.Event()
        self._failures: list[BaseException] = []

    def run(self, should_stop: Callable[[], bool]) -> None:
        """Work until `should_stop()`, and then store the latest changes.

        Raises:
          ArchiveError, StoreError, EncryptionError, KvorumError: the operator must act.
        """
        threads = [threading.Thread(target=self._guarded, args=(task,), daemon=True) for task in self._tasks()]
        for thread in threads:
            thread.start()
        while not should_stop() and not self._stopping.wait(0.1):
            pass
        self._stopping.set()
        self._source.stop()
        threads[0].join()
        deadline = time.monotonic() + STOP_SECONDS
        for thread in threads[1:]:
            thread.join(max(deadline - time.monotonic(), 0))
        if self._failures:
            raise self._failures[0]

    def _tasks(self) -> list[Callable[[], None]]:
        return [
            self._follow,
            lambda: self._repeat("take a snapshot or hash", self._snapshot_step, RETRY_SECONDS_MAX),
            lambda: self._repeat("remove old backups", self._retention_step, RETRY_SECONDS_MAX),
        ]

    def _guarded(self, task: Callable[[], None]) -> None:
        try:
            task()
        except BaseException as error:
            self._failures.append(error)
            self._stopping.set()

    def _follow(self) -> None:
        try:
            self._repeat("back up changes", self._follow_step, FOLLOW_RETRY_SECONDS_MAX)
            deadline = time.monotonic() + STOP_SECONDS
            try:
                while self._following.is_set() and self._agent.follow() and time.monotonic() < deadline:
                    pass
            except errors.KvorumError as error:
                log.warning("cannot fetch the latest changes: %s", error.text)
            self._agent.flush()
        finally:
            self._source.close()

    def _follow_step(self) -> float:
        try:
            more = self._agent.follow()
        except errors.KvorumError:
            self._agent.flush()  # the cluster may be gone for good
            raise
        self._following.set()
        return 0.0 if more else POLL_SECONDS

    def _snapshot_step(self) -> float:
        return 0.0 if self._agent.take_snapshot() or self._agent.record_hash() else POLL_SECONDS

    def _retention_step(self) -> float:
        if not self._following.is_set():  # the archive may yet turn out to be another cluster's
            return POLL_SECONDS
        try:
            self._store.clean_up((layout.SNAPSHOTS, layout.CHANGES))
        except StoreError as error:  # listing uploads is a separate permission, which backups can do without
            log.warning("cannot remove unfinished uploads: %s", error)
        if removed := self._retention.run(time.time(), lambda damage: log.warning("%s", damage)):
            log.info("removed %d old objects", removed)
        return self._retention_pause

    def _repeat(self, purpose: str, step: Callable[[], float], retry_seconds_max: float) -> None:
        """Call `step`, which returns the pause before its next call, until the service stops."""
        pause, retry_seconds, logged_at = 0.0, 0.0, -LOG_SECONDS
        reported = False
        while not self._stopping.wait(pause):
            try:
                pause = step()
            except (StoreUnavailable, errors.KvorumError) as error:
                if self._stopping.is_set():
                    return
                if isinstance(error, _FINAL):
                    raise
                if _is_older_release(error) and not self._following.is_set():  # later, it may be a member that returns
                    raise errors.ChangesUnsupported from error
                self._metrics.failed("store" if isinstance(error, StoreUnavailable) else "cluster")
                if time.monotonic() - logged_at >= LOG_SECONDS:
                    log.warning("cannot %s, and will retry: %s", purpose, error)
                    logged_at, reported = time.monotonic(), True
                pause = retry_seconds = min(max(retry_seconds * 2, POLL_SECONDS / 2), retry_seconds_max)
            else:
                if reported:
                    log.info("can %s again", purpose)
                retry_seconds, reported = 0.0, False


def _is_older_release(error: Exception) -> bool:
    unknown = isinstance(error, errors.Refused) and error.code == errors.Code.UNIMPLEMENTED
    return unknown or isinstance(error, errors.ChangesUnsupported)
