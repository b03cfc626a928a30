"""Surveys the cluster as `top` does, from the console's start on, and keeps the figures for the charts."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable
from typing import NamedTuple

from kvorum import errors
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum._shared.overview.tables import Change, View, view

INTERVAL_SECONDS = 2.0
UNWATCHED_SECONDS = 15.0
"""The interval between surveys while no page shows the cluster."""
SAMPLES_MAX = 300
"""The most samples that are kept. Beyond that, every second one is dropped."""


class Sample(NamedTuple):
    """The cluster's figures at one time; None if unknown. The latency and the size are the highest of all members."""

    time: float
    writes: float | None = None
    reads: float | None = None
    read_ms: float | None = None
    data_bytes: float | None = None


class Latest(NamedTuple):
    survey: Survey
    view: View
    time: float


def _known(numbers: Iterable[float | None]) -> list[float]:
    return [number for number in numbers if number is not None]


def _sample(before: Survey, now: Survey) -> Sample:
    earlier = {member.id: member for member in before.members}
    changes = [Change(earlier.get(member.id), member) for member in now.members]
    writes = _known(change.per_second("etcd_mvcc_put_total", "etcd_mvcc_delete_total") for change in changes)
    reads = _known(change.per_second("etcd_mvcc_range_total") for change in changes)
    # Every member applies every write, so the highest rate is the cluster's. Each read is served by one member, so
    # those rates add up.
    return Sample(
        time.time(),
        max(writes, default=None),
        sum(reads) if reads else None,
        max((1000 * member.read_seconds for member in now.members if member.read_seconds), default=None),
        max((status.dbSizeInUse for _, status in now.answering), default=None),
    )


class Sampler:
    """Surveys the cluster in a thread. `error` is that of the last survey, if it has failed."""

    def __init__(self, surveyor: Surveyor) -> None:
        self._surveyor = surveyor
        self._wanted = threading.Event()
        self._has_result = threading.Event()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.latest: Latest | None = None
        self.error: errors.KvorumError | None = None
        self.samples: list[Sample] = []

    def __enter__(self) -> Sampler:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._wanted.set()
        self._thread.join()

    def watch(self, seconds: float) -> None:
        """Note that a page shows the cluster, so that the next survey comes after INTERVAL_SECONDS instead of
        UNWATCHED_SECONDS. If there is no recent survey, wait up to `seconds` for one."""
        if self.latest is not None and time.time() - self.latest.time > 2 * INTERVAL_SECONDS:
            self._has_result.clear()
        self._wanted.set()
        self._has_result.wait(seconds)

    def _run(self) -> None:
        while not self._stopped.is_set():
            self._survey()
            self._has_result.set()
            self._stopped.wait(INTERVAL_SECONDS)
            self._wanted.wait(UNWATCHED_SECONDS - INTERVAL_SECONDS)
            self._wanted.clear()

    def _survey(self) -> None:
        """Survey the cluster once, and append a sample. After a failure the sample is empty, which leaves a gap in the
        charts."""
        try:
            now = self._surveyor.survey()
        except errors.KvorumError as error:
            self.error = error
            sample = Sample(time.time())
        else:
            before = self.latest.survey if self.latest else now
            sample = _sample(before, now)
            self.latest = Latest(now, view(before, now), sample.time)
            self.error = None
        self.samples = [*(self.samples if len(self.samples) < SAMPLES_MAX else self.samples[::2]), sample]
