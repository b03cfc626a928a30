"""Runs the apply process alone, with a store in memory. The test plays the raft process and the clients.

`ApplydHarness.raft` has the messages to raft, and `answers` returns the answers to a client.
"""

from __future__ import annotations

from typing import Any

from cluster.apply.applyd import Applyd
from cluster.apply.snapshots.sender import ExportOptions
from cluster.config import identity
from cluster.ipc.message_types import Attached, Committed, Message, Propose, ReadIndex, ReadReady, Status, Tick
from cluster.runtime.metrics import ApplyMetrics
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.keyspace import Keyspace
from storage.log.entry import Entry
from storage.protobuf import varint
from storage.state.membership import first
from tests.apply.exports import Export
from tests.apply.options import apply_options
from tests.support.memory_engine import MemoryEngine

ELECTION, TIMEOUT = 10, 70
MEMBERS = first(pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in (1, 2, 3))


class Node:
    """The part of cluster.config.identity.Node that Applyd uses."""

    member_id, name, version = 1, "one", "0.1"
    etcd_version, snapshot_id = "3.6.0", 0
    instance_id = "instance"
    endpoint = pb.Endpoint(member_id=1, native="tcp://one:1")
    publication = pb.MemberPublish(member=pb.Member(ID=1), endpoint=endpoint)

    hello = identity.Node.hello

    def header(self, revision: int, term: int) -> bytes:
        body = b"\x18" + varint(revision) if revision else b""
        return b"\x0a" + varint(len(body)) + body


class _Link:
    """The harness as a cluster.apply.applyd.Link. Its `send` is called `deliver` there, because in tests the clients
    send."""

    def __init__(self, harness: ApplydHarness) -> None:
        self._harness = harness

    def __getattr__(self, name: str) -> Any:
        return getattr(self._harness, "deliver" if name == "send" else name)


class ApplydHarness:
    """Applyd with a fake link. `raft` has its messages to raft, `inbox` its answers to the clients."""

    def __init__(self, quota_bytes: int = 0, engine: MemoryEngine | None = None, **options: Any) -> None:
        self.incoming: list[object] = []
        self.raft: list[Message] = []
        self.inbox: dict[bytes, list[wire.Record]] = {}
        self.keyspace = Keyspace(engine or MemoryEngine(), MEMBERS)
        self.shown = 0
        self._address = options.pop("address", lambda identity: "")
        self.exports: list[Export] = []
        metrics = ApplyMetrics()
        metrics.open(None)
        options.setdefault("epoch", 7)
        options |= {"election_ticks": ELECTION, "timeout_ticks": TIMEOUT}
        built = apply_options(self.keyspace, metrics, quota_bytes=quota_bytes, export=self.export, **options)
        self.apply = Applyd(self.keyspace, _Link(self), Node(), metrics, built)  # type: ignore[arg-type]
        self.apply.maintenance._published_at = 1 << 60  # no entries about members
        self.apply._lessor._lead_proposed = (1, 1 << 60)  # and none about leases
        self.session = 0
        self.index = 0

    # cluster.apply.applyd.Link

    def receive(self) -> list[object]:
        items, self.incoming = self.incoming, []
        return items

    def to_raft(self, message: Message) -> None:
        self.raft.append(message)

    def to_watch(self, message: Message) -> None:
        raise AssertionError("there is no watch process")

    def share_trouble(self, trouble: int) -> None:
        self.trouble = trouble

    def set_visible_revision(self, revision: int) -> None:
        self.shown = max(self.shown, revision)

    def deliver(self, identity: bytes, frame: bytes) -> bool | None:
        self.inbox.setdefault(identity, []).extend(wire.decode(frame))
        return True

    def address(self, identity: bytes) -> str | None:
        return self._address(identity)

    def queued_bytes(self, identity: bytes) -> int:
        return 0

    def disconnect(self, identity: bytes) -> None:
        raise AssertionError("every client reads")

    def pause_input(self, identity: bytes, paused: bool) -> None:
        """Frames that arrive all the same are queued behind the others."""

    def export(self, order: ExportOptions) -> Export:
        self.exports.append(Export(order))
        return self.exports[-1]

    # Events

    def turn(self, *items: object) -> None:
        self.incoming += items
        self.apply.turn()

    def attach(self, leader: int = 1, term: int = 1) -> None:
        self.session += 1
        self.turn(Attached(self.session), Status(self.session, term, leader, 0))

    def catch_up(self) -> None:
        """Answer the read index request of a restarted process."""
        for asked in self.sent_to_raft(ReadIndex):
            self.turn(ReadReady(self.session, asked.context, self.index))  # type: ignore[attr-defined]

    def sent_to_raft(self, kind: type[Message]) -> list[Message]:
        """Take the messages of this kind that the process has sent to raft."""
        found = [message for message in self.raft if isinstance(message, kind)]
        self.raft = [message for message in self.raft if not isinstance(message, kind)]
        return found

    def commit(self, *proposals: Propose) -> None:
        entries = []
        for proposal in proposals:
            self.index += 1
            entries.append(Entry(1, self.index, 0, proposal.data))
        self.turn(Committed(self.session, entries))

    def commit_all(self) -> None:
        """Commit until no write waits, and no job has work."""
        while (pending := proposals(self)) or not self.apply.idle:
            self.commit(*pending)

    def answers(self, identity: bytes = b"c") -> dict[int, tuple[int, bytes]]:
        return {record.id: (record.status, record.payload) for record in self.inbox.pop(identity, [])}

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.turn(Tick())


def attached(quota_bytes: int = 0, **options: Any) -> ApplydHarness:
    """A process that is attached to a leader, has answered its first read index, and has sent nothing since."""
    made = ApplydHarness(quota_bytes=quota_bytes, **options)
    made.attach()
    made.catch_up()
    made.raft.clear()
    return made


def put(id: int, key: bytes, value: bytes = b"v") -> bytes:
    return wire.encode(
        Method.PUT, Kind.CALL, 0, id, pb.PutRequest(key=key, value=value, prev_kv=True).SerializeToString()
    )


def get(id: int, key: bytes, serializable: bool = False) -> bytes:
    request = pb.RangeRequest(key=key, serializable=serializable)
    return wire.encode(Method.RANGE, Kind.CALL, 0, id, request.SerializeToString())


def proposals(harness: ApplydHarness) -> list[Propose]:
    return [message for message in harness.sent_to_raft(Propose) if isinstance(message, Propose)]
