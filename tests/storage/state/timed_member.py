"""A store whose log entries have times, and the rows of its journal."""

from __future__ import annotations

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.mvcc import limits
from storage.proposal_format import pack_proposal, time_record
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import batch, contents

START_MS = 1_700_000_000_000


class Member:
    """A store with a log whose entries have times."""

    def __init__(self) -> None:
        self.keyspace = Keyspace(MemoryEngine())
        self.log: list[bytes] = []
        self.now = START_MS

    def write(self, *requests: Message, after_ms: int = 0, timed: bool = True) -> None:
        self.now += after_ms
        marks = limits.MARK + (time_record(self.now) if timed else b"")
        self.apply([pack_proposal(1, 1, len(self.log) + 1, marks, batch(*requests))])

    def put(self, key: bytes = b"k", value: bytes = b"", after_ms: int = 0) -> None:
        self.write(pb.PutRequest(key=key, value=value), after_ms=after_ms)

    def apply(self, entries: list[bytes]) -> None:
        txn = self.keyspace.begin()
        for data in entries:
            self.log.append(data)
            txn.apply(len(self.log), 1, data)
        self.keyspace.commit(txn)

    def copy(self) -> Member:
        other = Member()
        other.apply(self.log)
        other.now = self.now
        return other

    def position(self) -> pb.ChangePosition:
        return self.keyspace.change_feed().current().position

    def after(self, position: pb.ChangePosition, max_bytes: int = 0) -> pb.ChangesResponse:
        return self.keyspace.change_feed().after(position, max_bytes)


def journal_rows(member: Member) -> dict[bytes, bytes]:
    rows = contents(member.keyspace.engine)
    return {key: value for key, value in rows.items() if key[:1] in (b"j", b"w") or key == b"mjournal"}
