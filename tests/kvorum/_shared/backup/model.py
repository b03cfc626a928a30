"""A cluster and a store in memory, for the backup agent. The cluster keeps every past state for comparison."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import layout
from kvorum._shared.backup.layout import History, Position, RecordedHash
from kvorum._shared.backup.objects import ObjectMissing, Store, StoredObject
from kvorum._shared.backup.streams import as_chunks


class Item(NamedTuple):
    """An event, or if `sub` is None a lease grant or a time mark. `id` is unique in all histories."""

    id: int
    revision: int
    sub: int | None
    entry: int
    time_ms: int = 0


class ModelCluster:
    """Implements the agent's Source and Member. `interrupt` is called wherever other things could happen."""

    def __init__(self, random: Random, clock: Callable[[], float], interrupt: Callable[[], None]) -> None:
        self._random, self._clock, self._interrupt = random, clock, interrupt
        self._ids = itertools.count(1)
        self.items: list[Item] = []
        self.timelines = [self.items]
        self.history = random.getrandbits(128)
        self.cluster_id, self.snapshot_id = 1, 0
        self.revision = self.applied = 1
        self.dropped = 0

    def write(self) -> None:
        self.applied += 1
        for _ in range(self._random.choice([0, 1, 1, 2, 4])):
            if self._random.random() < 0.5:
                self.items.append(Item(next(self._ids), self.revision, None, self.applied))
            else:
                self.revision += 1
                for sub in range(self._random.choice([1, 1, 3])):
                    self.items.append(Item(next(self._ids), self.revision, sub, self.applied))

    def go_back(self, *, restored_from: History | None) -> None:
        """Lose recent entries: by a restore on other machines, or by a return to old copies of the directories."""
        self.applied = max(self.applied - self._random.randrange(10), 1)
        self.items = [item for item in self.items if item.entry <= self.applied]
        self.timelines.append(self.items)
        self.revision = self.items[-1].revision if self.items else 1
        self.dropped = min(self.dropped, len(self.items))
        if restored_from is not None:
            self.history, self.cluster_id = self._random.getrandbits(128), self.cluster_id + 1
            self.snapshot_id = layout.restored_id(restored_from, 7)

    def changes(self, position: pb.ChangePosition | None) -> pb.ChangesResponse:
        self._interrupt()
        items, history = self.items, self.history.to_bytes(16, "big")
        start = end = len(items)
        if position is not None:
            start, last = json.loads(position.cursor)
            if position.history != history or position.index > self.applied or self._id_before(start) != last:
                raise errors.HistoryChanged
            if start < self.dropped:
                raise errors.ChangesDropped
            end = min(start + self._random.choice([1, 2, 5, 50]), len(items))
            if end < len(items) and items[end].sub is None and items[end - 1].sub is not None:
                end += 1  # a grant comes with the events before it
        found = pb.ChangePosition(history=history, revision=self.revision, index=self.applied)
        found.cursor = json.dumps([end, self._id_before(end)]).encode()
        if more := end < len(items):
            assert position is not None
            found.sub_revision = items[end].sub or 0
            found.revision = items[end - 1].revision - bool(found.sub_revision)
            found.index = max([position.index] + [item.entry for item in items[start:end] if item.sub is None])
        return pb.ChangesResponse(
            header=pb.ResponseHeader(cluster_id=self.cluster_id),
            changes=pb.ChangeList(changes=map(_encode, items[start:end])).SerializeToString(),
            position=found,
            more=more,
            complete_ms=0 if more else int(self._clock() * 1000),
            snapshot_id=self.snapshot_id,
        )

    def _id_before(self, count: int) -> int | None:
        return None if count > len(self.items) else count and self.items[count - 1].id

    def began_empty(self, revision: int) -> bool:
        return False

    @contextmanager
    def member(self) -> Iterator[_Member]:
        yield _Member(self)


class _Member:
    def __init__(self, cluster: ModelCluster) -> None:
        self._cluster, self.changes = cluster, cluster.changes
        self._position = Position(0)

    def snapshot(self) -> Iterator[bytes]:
        self._position = Position(self._cluster.revision, 0, self._cluster.applied)
        yield json.dumps([item.id for item in self._cluster.items]).encode()

    def snapshot_bytes(self) -> int:
        return 0

    def snapshot_position(self) -> Position:
        return self._position

    def hash(self) -> RecordedHash:
        return RecordedHash(self._cluster.revision, -1, 0)


def _encode(item: Item) -> pb.Change:
    if item.time_ms:
        return pb.Change(revision=item.revision, index=item.entry, time_ms=item.time_ms)
    if item.sub is None:
        return pb.Change(revision=item.revision, index=item.entry, lease=pb.LeaseState(ID=item.id))
    event = pb.Event(kv=pb.KeyValue(key=b"k", mod_revision=item.revision, version=item.id))
    return pb.Change(events=[event.SerializeToString()])


def ids_of(change: pb.Change) -> list[int]:
    return [pb.Event.FromString(event).kv.version for event in change.events] or [change.lease.ID]


class MemoryStore(Store):
    """`interrupt` is called before and after each change, and before each read."""

    location = "memory"

    def __init__(self, objects: dict[str, bytes], interrupt: Callable[[], None] = lambda: None) -> None:
        self._objects, self._interrupt = objects, interrupt

    def put(self, name: str, data: bytes | Iterable[bytes], *, replace: bool = False, expected_bytes: int = 0) -> int:
        content = b"".join(as_chunks(data))
        self._interrupt()
        self._objects[name] = content
        self._interrupt()
        return len(content)

    def get(self, name: str) -> Generator[bytes]:
        self._interrupt()
        if name not in self._objects:
            raise ObjectMissing(name)
        yield self._objects[name]

    def list(self, prefix: str = "", *, after: str = "") -> Iterator[StoredObject]:
        self._interrupt()
        names = sorted(name for name in self._objects if name.startswith(prefix) and name > after)
        return iter([StoredObject(name, len(self._objects[name]), 0.0) for name in names])

    def delete(self, name: str) -> None:
        self._interrupt()
        self._objects.pop(name, None)

    def clean_up(self, prefixes: Sequence[str] = ("",), is_own: object = None) -> int:
        return 0

    def close(self) -> None:
        pass
