"""A store whose change feed is written to an archive, as an agent would, with the state at every revision and time."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.layout import Head, History, Point, Position, RecordedHash
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup.writer import Writer
from kvorum.wire import Method
from storage import proposal_format
from storage.keyspace import Keyspace
from storage.mvcc import limits
from storage.mvcc.reads import run_steps
from storage.snapshot import export
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import batch, finished

START = 1_800_000_000


class State(NamedTuple):
    """What a restore must reproduce."""

    revision: int
    compacted: int
    kvs: list[pb.KeyValue]
    leases: dict[int, tuple[int, int, list[bytes]]]
    auth: tuple[object, ...]
    hash: int


def state_of(keyspace: Keyspace) -> State:
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0").SerializeToString()
    leases, auth = keyspace.leases, keyspace.auth
    assert not run_steps(keyspace.state_hashes()).inconsistent
    return State(
        keyspace.revision,
        keyspace.compacted,
        list(pb.RangeResponse.FromString(finished(keyspace.read(Method.RANGE, everything)).body).kvs),
        {id: (ttl, leases.remaining.get(id, 0), keyspace.attached(id)) for id, ttl in leases.granted.items()},
        (auth.on, auth.revision, dict(auth.users), dict(auth.roles)),
        pb.HashKVResponse.FromString(finished(keyspace.read(Method.HASH_KV, b"")).body).hash,
    )


class Archived:
    """Each request is one log entry, a second after the previous one."""

    def __init__(
        self, directory: Path, recipients: Sequence[Any] = (), generation: int = 1, start: int = START
    ) -> None:
        self.directory, self.keyspace, self.now = directory, Keyspace(MemoryEngine()), start
        self.history = History(generation, 0xABC + generation)
        self.by_revision: dict[int, State] = {}
        """The last state with each revision."""
        self.by_time: dict[int, State] = {}
        self.writer = Writer(open_store(str(directory), create=True), recipients)
        self.writer.marker()
        self.write()
        self._position = self.keyspace.change_feed().current().position
        self._stored, self._unstored = Position.of(self._position), b""

    def archive(self, identities: Sequence[Any] = ()) -> Archive:
        return Archive(open_store(str(self.directory)), identities)

    def write(self, *requests: Message) -> None:
        self.now += 1
        txn = self.keyspace.begin(prev=False)
        records = limits.MARK, proposal_format.time_record(self.now * 1000), batch(pb.ActFor(node=True), *requests)
        txn.apply(txn.index + 1, 1, proposal_format.pack_proposal(1, 1, txn.index + 1, *records), needs_results=False)
        self.keyspace.commit(txn)
        self.by_revision[self.keyspace.revision] = self.by_time[self.now] = state_of(self.keyspace)

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> None:
        self.write(pb.PutRequest(key=key, value=value, lease=lease))

    def snapshot(self) -> Path:
        keyspace = self.keyspace
        point = Point(Position(keyspace.revision, 0, keyspace.applied[0]), self.now)
        return (
            self.directory / self.writer.snapshot(self.history, point, export.snapshot(keyspace)[1], cluster_id=7).name
        )

    def segments(self, max_bytes: int = 0) -> list[Path]:
        """Store the new changes, in a segment for each response of the feed."""
        before, more = set(self.directory.glob("changes/*/*")), True
        while more:
            response = self.keyspace.change_feed().after(self._position, max_bytes)
            self._position, more = response.position, response.more
            self._unstored += response.changes
            end = Position.of(self._position)
            if end > self._stored:
                time = self._position.time_ms / 1000 if more else self.now
                resume = self._position.SerializeToString()
                self.writer.segment(self.history, self._stored, Point(end, time), self._unstored, resume)
                self._stored, self._unstored = end, b""
        self.writer.head(self.history, Head(self._stored, Point(self._stored, self.now)))
        return sorted(set(self.directory.glob("changes/*/*")) - before)

    def record_hash(self, *, wrong: bool = False) -> None:
        state = self.by_time[self.now]
        self.writer.hash(self.history, RecordedHash(state.revision, state.compacted, state.hash ^ wrong))
