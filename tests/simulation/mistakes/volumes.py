"""The simulator's WAL and store, each kept in one file while it is closed. So they are copied, lost and discarded with
the real directory around them."""

from __future__ import annotations

import pickle
import struct
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

from cluster.apply.proposer.store_health import StoreHealth
from cluster.config.identity import first_members
from cluster.config.node import NodeConfig
from cluster.ipc.snapshot_sources import Source as SnapshotSource
from native.segments import Segment, segment_name
from storage import formats
from storage.keyspace import Keyspace
from storage.log.entry import HardState
from storage.log.wal import Damaged
from storage.migrations.detection import WAL_MAGIC
from storage.sizes.disk import DiskSizes
from storage.state.membership import Contents
from tests.apply.options import NoFetcher
from tests.simulation import node
from tests.simulation.disk import Disk, Found, Platter, SimWal
from tests.simulation.mistakes.kernel import current
from tests.simulation.mistakes.sockets import Source
from tests.simulation.snapshots import applied

SEGMENT = segment_name(1)
_HEADER = struct.Struct("<8sI4xQQQ")
"""The magic, the format, and the IDs of the cluster, the member and the log, as in a real segment."""


class Wal(SimWal):
    """Stands in for storage.log.wal.WriteAheadLog."""

    event: Source

    @classmethod
    def open(
        cls, directory: Path, *, cluster_id: int, member_id: int, prev: tuple[int, int] = (0, 0), log_id: int = 0
    ) -> tuple[Wal, Found]:
        process = current()
        disk = Disk(process.host.world, cls)
        path = directory / SEGMENT
        if path.exists():
            _, _, *owner, disk.log_id = _HEADER.unpack_from(path.read_bytes())
            if owner != [cluster_id, member_id]:
                raise Damaged(path, 0, "it belongs to another member")
            disk.synced = _platter(directory)
        else:
            directory.mkdir(parents=True, exist_ok=True)
            disk.log_id = log_id or disk.world.rng.getrandbits(64)
            disk.synced.prev = prev
            disk.synced.hard_state = HardState(prev[1], 0, prev[0])
        event = Source()
        wal, found = disk.open(event.notify, lambda entries: None)
        header = _HEADER.pack(WAL_MAGIC, formats.WAL, cluster_id, member_id, disk.log_id)
        wal.event = event
        wal.save = lambda: path.write_bytes(header + pickle.dumps(disk.synced))
        wal.save()
        process.resources.callback(wal.close)
        return wal, found

    def fileno(self) -> Source:
        return self.event

    def durable(self) -> int:
        self.event.is_readable = False
        return super().durable()

    def release(self, index: int) -> None:
        """So short a log has one segment, which stays."""

    def close(self) -> None:
        if not self.closed:
            self.disk.crash(power=False)
            self.save()


def _platter(directory: Path) -> Platter:
    return pickle.loads((directory / SEGMENT).read_bytes()[_HEADER.size :])


def walk(directory: Path) -> Iterator[Segment]:
    log = _platter(directory)
    blank = Segment._make([None] * len(Segment._fields))
    hard = log.hard_state.term, log.hard_state.vote, log.hard_state.commit
    yield blank._replace(header=SimpleNamespace(prev=log.prev), last=(log.last_index, log.last_term), hard=hard)


def dump(directory: Path) -> Iterator[SimpleNamespace]:
    log = _platter(directory)
    yield SimpleNamespace(type="header", fields={"prev index": log.prev[0]})
    for entry in log.entries:
        yield SimpleNamespace(type="entry", fields={"kind": entry.kind}, data=entry.data)


class Store(node.Store):
    """Stands in for RocksEngine. The end of its process keeps the unflushed batches, as a stop does, or loses them."""

    disk = DiskSizes()

    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir(exist_ok=True)
        self._path = directory / "CURRENT"
        if self._path.exists():
            self._disk.update(pickle.loads(self._path.read_bytes()))
        self.crash()
        self._is_open = True
        current().resources.callback(self.close, flushes=current().host.world.happens(0.7))

    @classmethod
    def for_import(cls, directory: Path) -> Store:
        return cls(directory)

    def begin_flush(self, mark: int) -> None:
        super().begin_flush(mark)
        self.finish_flush()

    def close(self, *, flushes: bool = True) -> None:
        if self._is_open:
            self._is_open = False
            self._path.write_bytes(pickle.dumps(dict(self._map if flushes else self._disk)))

    def _nothing(self) -> int:
        return 0

    flush = check = rewriting_bytes = _nothing


class StoreRepair:
    """Opens a store that is never damaged."""

    may_compact = False

    def __init__(self, config: NodeConfig, metrics: object) -> None:
        self._config = config
        self.health = StoreHealth(str)

    def open(self) -> tuple[Store, Keyspace]:
        store = Store(Path(self._config.store_dir))
        keyspace = current().host.keyspace = Keyspace(store, first_members(self._config))
        return store, keyspace

    def check(self, keyspace: Keyspace, flushed: int) -> None: ...


class Fetcher(NoFetcher):
    """Copies the store of a reachable member at once."""

    def __init__(self, config: NodeConfig, transfers: object) -> None:
        self._config = config
        self._host = current().host
        self.discard()

    def start(self, source: SnapshotSource, index: int) -> None:
        for other in self._host.network.values():
            if other.keyspace is None or not other.is_running or not self._host.reaches(other):
                continue
            is_source = (other.config.history_id, other.config.member_id) == (self._config.history_id, source.member)
            if is_source and other.keyspace.applied[0] >= index:
                self._host.snapshot = other.keyspace.engine.copy()

    def ready(self) -> Contents | None:
        return None if self._host.snapshot is None else applied(self._host.snapshot)

    def discard(self) -> None:
        self._host.snapshot = None


def install(store: Path) -> None:
    (store / "CURRENT").write_bytes(pickle.dumps(dict(current().host.snapshot._map)))
