"""Metric sets: the metrics of one process, in shared memory.

    raft  ──┐
    apply ──┼─ each writes its own file ───▶ <run dir>/metrics/NAME ──▶ supervisor ──▶ /metrics
    watch ──┘                            an mmapped array of float64   (cluster/supervisor/monitoring/metrics_text.py)

A metric set is backed by a file of doubles ("cells") with one writer and any number of readers. An update is a single
store into shared memory, so the processes that serve requests load no metrics library. The file outlives a killed
process, and the next process continues its counters; `reset_gauges` clears the values that were valid only while the
process ran.

The layout follows from the declarations (cluster/runtime/metrics.py) alone, and the file begins with a checksum of it.
If the layout differs, the writer recreates the file and a reader skips it. An aligned double is stored atomically on
the machines that kvorum runs on. A reader can see some updates of a loop turn without the others, which is harmless for
metrics.
"""

from __future__ import annotations

import fcntl
import mmap
import os
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar, cast
from zlib import crc32

from cluster.runtime.cells import Cells, Counter, Gauge, Histogram
from cluster.runtime.exits import lacks_space
from cluster.runtime.mapped_file import map_file

Labels = tuple[tuple[str, str], ...]
"""Label names and values of one series."""
M = TypeVar("M", Counter, Gauge, Histogram)


def _cells(memory: bytes | bytearray | mmap.mmap) -> Cells:
    return cast(Cells, memoryview(memory).cast("d"))


def exponential_buckets(start: float, count: int) -> tuple[float, ...]:
    """`count` histogram bounds that begin at `start` and double each time, as in etcd."""
    return tuple(start * 2**i for i in range(count))


class SeriesSpec(NamedTuple):
    """The declaration of one time series. `at` is the index of its first cell."""

    name: str
    kind: str  # counter | gauge | histogram
    help: str
    labels: Labels
    bounds: tuple[float, ...]
    at: int


OWN = "own"
"""A placeholder label value that /metrics replaces by the id of this member."""
_HEAD_CELLS = 1
SLOTS = 40
"""The most members that can have per-member metrics at one time. It equals storage.log.configuration.MEMBERS_MAX."""
_SLOT = "slot "


class MetricSet:
    """The metrics of one process. Subclasses declare them in `__init__`, always in the same order."""

    def __init__(self) -> None:
        self.series: list[SeriesSpec] = []
        self.path: str | None = None
        """The file that `open` has mapped; None for private memory."""
        self._size = _HEAD_CELLS
        self._cells = _cells(bytearray())
        self._cached_signature = b""
        self._sparse: set[int] = set()

    def open(self, path: str | None) -> None:
        """Store the metrics in the file `path`, continuing from its values. With None, use private memory.

        Private memory is also used when the file system is full. The node then runs without these metrics.
        """
        self.path = path
        size = self._size * 8
        if path is None:
            self._bind(_cells(bytearray(size)))
            return
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX)  # another process must not truncate a file that this one has mapped
            # A new file, or one with another layout, is reset to zeros.
            has_same_layout = os.pread(fd, 8, 0) == self._signature() and os.fstat(fd).st_size == size
            if not has_same_layout:
                os.ftruncate(fd, 0)
            memory = map_file(fd, size)
            memory[:8] = self._signature()
            self._bind(_cells(memory))
        except OSError as error:
            if not lacks_space(error):
                raise
            self.open(None)
        finally:
            fcntl.flock(fd, fcntl.LOCK_UN)  # the mapping keeps the file open
            os.close(fd)

    def read(self, path: str) -> Cells | None:
        """A copy of the cells in the file `path`. None if the file doesn't exist yet or has another layout."""
        try:
            with open(path, "rb") as file:
                content = file.read()
        except FileNotFoundError:
            return None
        if len(content) != self._size * 8 or content[:8] != self._signature():
            return None
        return _cells(content)

    def value(self, path: str, name: str) -> float:
        """The sum of the series of the metric `name` in the file `path`. 0 if the file doesn't exist yet."""
        cells = self.read(path)
        return sum(cells[series.at] for series in self.series if series.name == name) if cells else 0.0

    def reset_gauges(self, path: str) -> None:
        """Set all gauges to 0. The supervisor calls this when the process has ended. Raises OSError."""
        if self.read(path) is None:
            return
        with open(path, "r+b") as file:
            for series in self.series:
                if series.kind == "gauge":
                    file.seek(series.at * 8)
                    file.write(bytes(8))

    def counter(self, name: str, help: str, labels: Labels = ()) -> Counter:
        return Counter(self._cells, self._declare(name, "counter", help, labels, (), 1))

    def gauge(self, name: str, help: str, labels: Labels = ()) -> Gauge:
        return Gauge(self._cells, self._declare(name, "gauge", help, labels, (), 1))

    def histogram(self, name: str, help: str, bounds: tuple[float, ...], labels: Labels = ()) -> Histogram:
        at = self._declare(name, "histogram", help, labels, bounds, len(bounds) + 2)
        return Histogram(self._cells, at, bounds)

    def sparse(self, metric: M) -> M:
        """Hide `metric` from /metrics until its first update, and return it.

        It must be the histogram or counter that was declared last.
        """
        self._sparse.add(self.series[-1].at)
        return metric

    def _declare(self, name: str, kind: str, help: str, labels: Labels, bounds: tuple[float, ...], cells: int) -> int:
        at = self._size
        self._size = self._size + cells
        self.series.append(SeriesSpec(name, kind, help, labels, bounds, at))
        return at

    def labels(self, series: SeriesSpec, cells: Cells | None) -> Labels | None:
        """The labels of a series; None if the series is currently hidden."""
        if series.at in self._sparse and not (cells and any(cells[series.at : series.at + len(series.bounds) + 1])):
            return None
        return series.labels

    def _signature(self) -> bytes:
        if not self._cached_signature:
            layout = repr([(s.name, s.kind, s.labels, s.bounds, s.at) for s in self.series]).encode()
            self._cached_signature = crc32(layout).to_bytes(4, "little") + b"kvm1"
        return self._cached_signature

    def _bind(self, cells: Cells) -> None:
        """Make every declared metric write to `cells`.

        The metrics are found among this object's attributes: directly, in a dict, or in a PerMember.
        """
        self._cells = cells
        for value in vars(self).values():
            declarations = value.values() if type(value) is dict else (value,)
            for declared in declarations:
                metrics = declared.all if isinstance(declared, PerMember) else (declared,)
                for metric in metrics:
                    if isinstance(metric, Counter | Gauge | Histogram):
                        metric._cells = cells
                    elif isinstance(metric, Slots):
                        metric.bind(cells)


class PerMember(dict[int, M]):
    """One metric for each member, by its id. A member's first lookup assigns it a free metric from `all`."""

    def __init__(self, slots: Slots, all: Sequence[M]) -> None:
        super().__init__()
        self._slots = slots
        self.all: Sequence[M] = all

    def __missing__(self, member: int) -> M:
        metric: M = self.all[self._slots.assign(member)]
        self[member] = metric
        return metric


class Slots:
    """Assigns each member a slot, which is its index in every per-member metric.

    Members come and go while the process runs, but the file's layout is fixed. So the file has SLOTS instances of each
    per-member metric, and from cell `at` on it has the member id of each slot.
    """

    def __init__(self, at: int) -> None:
        self._cells = _cells(bytearray())
        self._at = at
        self._assigned: dict[int, int] = {}

    def bind(self, cells: Cells) -> None:
        """Keep the member ids in `cells` from now on, and adopt those that an earlier process has left there."""
        self._cells = cells
        ids = [id_at(cells, self._at, slot) for slot in range(SLOTS)]
        self._assigned = {member: slot for slot, member in enumerate(ids) if member}

    def assign(self, member: int) -> int:
        """The slot of this member, assigned on first use. If none is free, members share the last slot."""
        slot = self._assigned.get(member)
        if slot is None:
            slot = min(set(range(SLOTS)) - set(self._assigned.values()), default=SLOTS - 1)
            self._assigned[member] = slot
            self._cells[self._at + 2 * slot] = float(member >> 32)  # a double holds 53 bits
            self._cells[self._at + 2 * slot + 1] = float(member & 0xFFFFFFFF)
        return slot

    def keep(self, members: Iterable[int]) -> None:
        """Free the slots of all members that are not in `members`."""
        for member in set(self._assigned) - set(members):
            slot = self._assigned.pop(member)
            self._cells[self._at + 2 * slot] = 0.0
            self._cells[self._at + 2 * slot + 1] = 0.0


def id_at(cells: Cells, at: int, slot: int) -> int:
    """The id of the member in `slot`; 0 if it is free. The ids begin at cell `at`, and take two cells each."""
    return int(cells[at + 2 * slot]) << 32 | int(cells[at + 2 * slot + 1])


class MemberMetricSet(MetricSet):
    """A metric set that also has metrics for each member of the cluster."""

    def __init__(self) -> None:
        super().__init__()
        self.slots = Slots(self._size)
        self._ids_at = self._size
        self._size += 2 * SLOTS

    def per_member(
        self, declare: Callable[[str, str, Labels], M], name: str, help: str, labels: Labels
    ) -> PerMember[M]:
        """Declare a metric for each member, with a method such as `counter` or `gauge` as `declare`.

        /metrics shows the member's id as the value of the first of `labels`.
        """
        (label, _), *others = labels
        return PerMember(self.slots, [declare(name, help, ((label, f"{_SLOT}{i}"), *others)) for i in range(SLOTS)])

    def keep(self, members: Iterable[int]) -> None:
        """Drop the metrics of all members that are not in `members`."""
        members = set(members)
        self.slots.keep(members)
        for value in vars(self).values():
            is_group = isinstance(value, dict) and not isinstance(value, PerMember)
            declarations = value.values() if is_group else (value,)
            for metrics in declarations:
                if isinstance(metrics, PerMember):
                    for gone in set(metrics) - members:
                        metrics.pop(gone).clear()

    def labels(self, series: SeriesSpec, cells: Cells | None) -> Labels | None:
        """The labels of a series, with its member's id filled in; None if it is hidden or its slot is free."""
        if not series.labels or not series.labels[0][1].startswith(_SLOT):
            return super().labels(series, cells)
        slot = int(series.labels[0][1].removeprefix(_SLOT))
        member = id_at(cells, self._ids_at, slot) if cells else 0
        return ((series.labels[0][0], f"{member:x}"), *series.labels[1:]) if member else None
