"""Runs the backup agent: one thread for each of its tasks, so that none delays another, by its size or by failing.

The *store* is the directory or bucket that holds the archive. To *follow* the cluster is to fetch its changes.

Until the agent has begun to follow the cluster, a refusal by the store is a mistake in the settings, and ends the
service. Every other failure of the store is reported and retried. Stopping never waits long for a thread, because a
kill is harmless.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from kvorum import errors
from kvorum._shared.backup import layout
from kvorum._shared.backup.archive import Archive, DamagedPiece
from kvorum._shared.backup.objects import Store, StoreError, StoreUnavailable
from kvorum._shared.backup.store import open_store
from kvorum._shared.backup.targets import show_time
from kvorum.ctl.backup.agent.agent import Agent
from kvorum.ctl.backup.agent.failures import Failures, log
from kvorum.ctl.backup.agent.metrics import BackupMetrics, Task
from kvorum.ctl.backup.agent.source import ClusterSource
from kvorum.ctl.backup.retention import Retention, SteadyClock
from kvorum.ctl.backup.space import MemberSpace

POLL_SECONDS = 0.25
RETENTION_SECONDS = 600.0
SPACE_SECONDS = 30.0
"""How often the agent asks the members how much free space they need, if the archive is a directory and so may share
their disk."""
FOLLOW_RETRY_SECONDS_MAX = 0.5
RETRY_SECONDS_MAX = 15.0
STOP_SECONDS = 3.0

NOT_PERMITTED = (errors.PermissionDenied, errors.UserEmpty, errors.UserNotFound)
"""The errors of a user that may not back up.
UserNotFound is for a client certificate whose common name is not a user."""
_FINAL = (*NOT_PERMITTED, errors.AuthFailed, errors.VersionMismatch)


def await_archive(
    location: str, metrics: BackupMetrics, should_stop: Callable[[], bool], space: MemberSpace | None = None
) -> Archive | None:
    """Open an archive, and retry every second while its store is unavailable. Returns None if `should_stop()` becomes
    true first."""
    failures = Failures(metrics, time.monotonic)
    while not should_stop():
        store: Store | None = None
        try:
            store = open_store(location, create=True, wait=False, admit=space.check if space else None)
            return Archive(store)
        except BaseException as error:
            if store is not None:
                store.close()
            if not isinstance(error, StoreUnavailable):
                raise
            failures.failed("changes", error)
        time.sleep(1)
    return None


class Service:
    """Runs the agent's tasks in threads, and retries them. `space` is None for an archive in a bucket."""

    def __init__(
        self,
        agent: Agent,
        archive: Archive,
        source: ClusterSource,
        retention: Retention,
        metrics: BackupMetrics,
        space: MemberSpace | None = None,
    ) -> None:
        self._agent = agent
        self._store = archive.store
        self._source = source
        self._retention = retention
        self._reports = Failures(metrics, time.monotonic)
        self._clock = SteadyClock(time.time, time.monotonic)
        self._retention_pause = min(RETENTION_SECONDS, max(retention.seconds / 10, 1.0))
        self._space = space
        self._retention_due = 0.0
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
        # The first thread stores the latest changes, so it is awaited without a limit. The others share STOP_SECONDS.
        threads[0].join()
        deadline = time.monotonic() + STOP_SECONDS
        for thread in threads[1:]:
            thread.join(max(deadline - time.monotonic(), 0))
        if self._failures:
            raise self._failures[0]

    def _tasks(self) -> list[Callable[[], None]]:
        agent = self._agent
        pause = min(self._retention_pause, SPACE_SECONDS)
        return [
            self._follow,
            lambda: self._once_following("snapshot", agent.take_snapshot, POLL_SECONDS, RETRY_SECONDS_MAX),
            lambda: self._once_following("hash", agent.record_hash, POLL_SECONDS, RETRY_SECONDS_MAX),
            lambda: self._once_following("check", agent.check_archive, POLL_SECONDS, RETRY_SECONDS_MAX),
            lambda: self._once_following("retention", self._remove_old, pause, pause),
            lambda: self._once_following("uploads", self._remove_unfinished, RETENTION_SECONDS, RETENTION_SECONDS),
        ]

    def _guarded(self, task: Callable[[], None]) -> None:
        try:
            task()
        except BaseException as error:
            self._failures.append(error)
            self._stopping.set()

    def _follow(self) -> None:
        """Back up the cluster's changes until the service stops. Then fetch the remaining ones for up to STOP_SECONDS,
        and store them."""
        try:
            self._repeat("changes", self._follow_step, FOLLOW_RETRY_SECONDS_MAX)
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
        """Fetch one batch of changes, and return the seconds to pause before the next. The first success lets the other
        tasks begin."""
        # Learn how much space the members need before anything is written to the disk.
        if self._space is not None and not self._following.is_set():
            self._source.connect()  # first, so that the connector adapts its timeouts to slow machines
            with _disk_errors(self._space):
                self._space.measure()
        try:
            more = self._agent.follow()
        except errors.KvorumError:
            self._agent.flush()  # the cluster may be gone for good
            raise
        self._following.set()
        return 0.0 if more else POLL_SECONDS

    def _remove_old(self) -> None:
        """Give up the oldest snapshot if a member needs the disk's space, and remove the expired backups if that is
        due."""
        if (history := self._agent.history) is None:
            return
        if self._space is not None:
            with _disk_errors(self._space):
                self._make_room(self._space, history)
        if time.monotonic() >= self._retention_due:
            if removed := self._retention.run(self._clock.now(), _warn, history):
                log.info("removed %d old objects", removed)
            self._retention_due = time.monotonic() + self._retention_pause

    def _make_room(self, space: MemberSpace, history: layout.History) -> None:
        # If the members cannot be asked, the space that they last needed applies. The task "changes" reports outages.
        with suppress(errors.KvorumError):
            space.measure()
        if space.is_short() and (base := self._retention.shorten(self._clock.now(), _warn, history)):
            log.warning("a member needs the disk's space, so the archive now begins at %s", show_time(base.point.time))

    def _remove_unfinished(self) -> None:
        self._store.clean_up((layout.SNAPSHOTS, layout.CHANGES), layout.is_piece_name)

    def _once_following(self, task: Task, work: Callable[[], object], pause: float, retry_seconds_max: float) -> None:
        """Call `work` every `pause` seconds, but only after the agent has begun to fetch the cluster's changes. Before
        that, the archive may yet turn out to be another cluster's."""

        def step() -> float:
            if not self._following.is_set():
                return POLL_SECONDS
            work()
            return pause

        self._repeat(task, step, retry_seconds_max)

    def _repeat(self, task: Task, step: Callable[[], float], retry_seconds_max: float) -> None:
        """Call `step`, which returns the pause before its next call, until the service stops.

        A failure is reported, and retried with a pause that doubles up to `retry_seconds_max`. Errors that need the
        operator are raised: a refused user or version and, before the first changes were fetched, wrong settings or a
        cluster of too old a release.
        """
        pause = 0.0
        retry_seconds = 0.0
        while not self._stopping.wait(pause):
            try:
                pause = step()
            except (StoreError, DamagedPiece, errors.KvorumError) as error:
                if self._stopping.is_set():
                    return
                if isinstance(error, _FINAL):
                    raise
                if not self._following.is_set() and _is_final_at_start(error):
                    raise
                self._reports.failed(task, error)
                pause = retry_seconds = min(max(retry_seconds * 2, retry_seconds_max / 16), retry_seconds_max)
            else:
                self._reports.succeeded(task)
                retry_seconds = 0.0


def _warn(damage: DamagedPiece) -> None:
    log.warning("%s", damage)


@contextmanager
def _disk_errors(space: MemberSpace) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreUnavailable(f"cannot read the free space of {space.directory}: {error.strerror}") from error


def _is_final_at_start(error: Exception) -> bool:
    """Whether the error shows wrong settings of the storage or of a client URL (kvorum._connections.grpc), or a cluster
    that has no journal of changes."""
    if isinstance(error, errors.ChangesUnsupported):
        return True
    if isinstance(error, StoreError):
        return not isinstance(error, StoreUnavailable)
    return type(error) is errors.Refused and error.code is errors.Code.FAILED_PRECONDITION
