"""The log on a disk that can be slow, full or broken, and that can lose unsynced data. It has only the real guarantees.

    append ──▶ waits ──▶ [one sync under way] ──▶ synced         kill -9, power loss: the first unsynced records stay,
                 └── unsynced records, in order ──┘              perhaps none or all; synced records are never lost
                                                                 fsync fails: OSError for good, then as a crash

A write can be torn at any record. An append consists of the hard state, the place where the log's tail is cut off, and
the entries one by one. As with the torn tail of the real journal, a crash keeps the first records that were not synced.
Everything that is read after a restart is synced, because opening the real journal makes it durable. Released entries
may still be there for a while, because space is freed in whole segments.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from storage.log.entry import Entry, HardState
from storage.log.wal import NoSpace, WalStats
from tests.simulation.world import MILLISECOND, World

FREE_BYTES = 1 << 30


class Found(NamedTuple):
    """The result of opening the disk, like Recovered in storage.log.wal."""

    hard_state: HardState
    prev: tuple[int, int]
    terms: list[tuple[int, int]]
    last_index: int


@dataclass(frozen=True, slots=True)
class Cut:
    """The log is cut off after `index`, because new entries replace the rest."""

    index: int


@dataclass(frozen=True, slots=True)
class Restored:
    """The log begins anew after this entry: a snapshot has replaced the others."""

    index: int
    term: int


Record = HardState | Cut | Restored | Entry


class Platter:
    """The hard state and the log that a sequence of records gives."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.prev = (0, 0)
        self.entries: list[Entry] = []

    @property
    def last_index(self) -> int:
        return self.prev[0] + len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.prev[1]

    def write(self, record: Record) -> None:
        if isinstance(record, HardState):
            self.hard_state = record
        elif isinstance(record, Restored):
            self.prev, self.entries = (record.index, record.term), []
        elif isinstance(record, Cut):
            assert self.prev[0] <= record.index <= self.last_index, (record, self.prev, self.last_index)
            del self.entries[record.index - self.prev[0] :]
        else:
            assert record.index == self.last_index + 1, (record.index, self.last_index)
            self.entries.append(record)

    def entry(self, index: int) -> Entry | None:
        at = index - self.prev[0] - 1
        return self.entries[at] if 0 <= at < len(self.entries) else None

    def release(self, index: int) -> None:
        count = index - self.prev[0]
        if count > 0:
            self.prev = (index, self.entries[count - 1].term)
            del self.entries[:count]


class Disk:
    """One member's disk. It outlives the processes. `open` returns a new SimWal and closes the previous one."""

    def __init__(self, world: World, wal: type[SimWal]) -> None:
        self.world, self._wal_class = world, wal
        self.synced = Platter()
        self.log_id = 1
        self.peer_logs: dict[int, int] = {}
        self.lost: Platter | None = None
        """The contents before the disk was replaced by an empty one."""
        self.unsynced: list[Record] = []
        self.released = 0
        self.sync_min, self.sync_max = MILLISECOND // 2, 3 * MILLISECOND
        self.full = False
        self.entries_max = 1 << 62
        """With more, the log is too large."""
        self.breaking = False
        """The next sync fails."""
        self.wal: SimWal | None = None

    def open(self, wake: Callable[[], None], writes: Callable[[Sequence[Entry]], None]) -> tuple[SimWal, Found]:
        """Returns the log for writing, and what is on the disk. `wake` is called when entries have become durable (or a
        sync has failed), `writes` with all entries that are to be written."""
        assert not self.unsynced, "the disk must be closed or crashed before it is opened again"
        platter = self.synced
        self.world.seen["opened without its beginning"] += self.released > 0
        self._give_back()
        self.released = platter.prev[0]  # what this process is shown stays until it releases that again
        terms: list[tuple[int, int]] = []
        for entry in platter.entries:
            if not terms or entry.term != terms[-1][1]:
                terms.append((entry.index, entry.term))
        self.wal = self._wal_class(self, wake, writes)
        return self.wal, Found(platter.hard_state, platter.prev, terms, platter.last_index)

    def replace(self) -> None:
        """Replace the disk by an empty one."""
        assert self.wal is None, "a process still writes"
        self.lost, self.synced = self.synced, Platter()
        self.log_id += 1
        self.peer_logs = {}
        self.released = 0

    def record(self, peer: int, log_id: int) -> int | None:
        """cluster.replica.identity.participation.PeerLogIds."""
        return None if self.full else self.peer_logs.setdefault(peer, log_id)

    def release(self, index: int) -> None:
        last = self.synced.last_index
        assert index <= last, f"the log is released up to {index}, but ends at {last} on disk"
        self.released = max(self.released, index)
        self._give_back()

    def _give_back(self) -> None:
        """Free some of the released entries, perhaps none or all, because only whole segments are freed."""
        kept = self.synced.prev[0]
        self.synced.release(self.world.rng.randint(kept, max(self.released, kept)))

    def crash(self, *, power: bool) -> None:
        """The process has died. After a power loss unsynced records may be lost; after a kill more of them stay."""
        rng, pending = self.world.rng, self.unsynced
        if self.wal is not None:
            self.wal.closed = True
        self.wal = None
        if len(pending) > 1 and self.world.happens(0.6):  # few crashes find several records
            keep = rng.randint(1, len(pending) - 1)
        elif power or self.world.happens(0.5):
            keep = rng.choice((0, len(pending), *(rng.randint(0, len(pending)) for _ in range(3))))
        else:
            keep = len(pending)
        self.world.seen["write torn"] += 0 < keep < len(pending)
        self.world.seen["write lost"] += keep < len(pending)
        for record in pending[:keep]:
            self.synced.write(record)
        self.unsynced = []
        self.breaking = False


class SimWal:
    """The log of a running raft process, with the interface of storage.log.wal.WriteAheadLog. `wake` is its eventfd."""

    newest = 0

    def __init__(self, disk: Disk, wake: Callable[[], None], writes: Callable[[Sequence[Entry]], None]) -> None:
        self.disk, self._wake, self._writes = disk, wake, writes
        self.closed = False
        self.log_id = disk.log_id
        self._position = 0
        self._durable = 0
        self._last_index = disk.synced.last_index
        self._marks: list[tuple[int, int]] = []  # (position, records up to it), not yet durable
        self._syncing = False
        self.said = False
        """The descriptor is readable."""
        self._failed = False

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> int:
        self._check()
        if self.disk.full and any(entry.data for entry in entries):
            raise NoSpace("more was written than room() had promised")
        if entries:
            self._writes(entries)
        records: list[Record] = [] if hard_state is None else [hard_state]
        if entries and entries[0].index <= self._last_index:
            records.append(Cut(entries[0].index - 1))
            self.disk.world.seen["log tail replaced"] += 1
        records += entries
        if entries:
            self._last_index = entries[-1].index
        return self._write(records, sum(32 + len(entry.data) for entry in entries))

    def restore(self, index: int, term: int) -> int:
        self._check()
        self._last_index = index
        return self._write([Restored(index, term)], 40)

    def _write(self, records: list[Record], size: int) -> int:
        self.disk.unsynced += records
        self._position += 1 + size
        self._marks.append((self._position, len(records)))
        self._start_sync()
        return self._position

    def durable(self) -> int:
        self._check()
        self.said = False
        return self._durable

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Read entries. They must have been reported durable."""
        self.disk.world.seen["log read from disk"] += 1
        found: list[Entry] = []
        for index in range(first, last + 1):
            entry = self.disk.synced.entry(index)
            assert entry is not None, f"entry {index} was read and is not there (any more)"
            if found and sum(len(one.data) for one in found) + len(entry.data) > max_bytes:
                break
            found.append(entry)
        return found

    def release(self, index: int) -> None:
        self.disk.world.seen["log released"] += 1
        self.disk.release(index)

    def excess(self, bytes_max: int) -> int:
        return max(0, self.disk.synced.last_index - self.disk.entries_max)

    def stats(self) -> WalStats:
        return WalStats(0, 0, 0, 0, 0, 0, 0, 0, 0.0, [], 0.0, [])

    def free_bytes(self) -> int:
        return 0 if self.disk.full else FREE_BYTES

    def _check(self) -> None:
        assert not self.closed, "a dead process wrote"
        if self._failed:
            raise OSError("fsync failed")

    def _start_sync(self) -> None:
        """Sync all waiting records at once. Records that arrive meanwhile wait for the next sync."""
        if self._syncing or not self._marks:
            return
        self._syncing = True
        covered = len(self._marks)
        disk = self.disk
        disk.world.after(disk.world.between(disk.sync_min, disk.sync_max), lambda: self._synced(covered))

    def _synced(self, covered: int) -> None:
        if self.closed:
            return
        disk = self.disk
        self.said = True
        if disk.breaking:
            self._failed = True
            self._wake()
            return
        records = sum(count for _, count in self._marks[:covered])
        self._durable = self._marks[covered - 1][0]
        del self._marks[:covered]
        for record in disk.unsynced[:records]:
            disk.synced.write(record)
        del disk.unsynced[:records]
        self._syncing = False
        self._start_sync()
        self._wake()
