"""The result types of the client's methods. They follow python-etcd3."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar

from kvorum import etcd_pb2 as pb

__all__ = [
    "Alarm",
    "DeleteEvent",
    "Event",
    "KVMetadata",
    "Member",
    "Permission",
    "PutEvent",
    "Status",
    "TxnResponses",
    "TxnResult",
    "WatchResponse",
    "event",
    "pair",
    "pairs",
    "txn_answers",
]

T = TypeVar("T")


class KVMetadata(NamedTuple):
    """A key's metadata, and the header of the response that contained it.

    `version` counts the puts since the key was created. `lease_id` 0 means no lease. `response_header.revision` is the
    store's revision at the time of the read, even if an older revision was read.
    """

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease_id: int
    response_header: pb.ResponseHeader


class Member(NamedTuple):
    """A member of the cluster.

    `client_urls` are for etcd's clients. The endpoints for kvorum's own protocol are in the response of hello().
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


class Alarm(NamedTuple):
    """An active alarm: NOSPACE or CORRUPT, and the id of the member that raised it."""

    alarm_type: str
    member_id: int


class Permission(NamedTuple):
    """A permission of a role. `kind` is "read", "write" or "readwrite". The keys are those of a range: an empty
    `range_end` means only `key`."""

    kind: str
    key: bytes
    range_end: bytes


class Status(NamedTuple):
    """The status of one node. `leader` is a member id, or 0 if the node has no leader. Sizes are in bytes."""

    version: str
    db_size: int
    leader: int
    raft_index: int
    raft_term: int
    raft_applied_index: int
    db_size_in_use: int
    is_learner: bool
    errors: tuple[str, ...]
    header: pb.ResponseHeader


class Event(NamedTuple):
    """One change of one key. `kv` is the new state. After a deletion it has only key and mod_revision."""

    kv: pb.KeyValue
    prev_kv: pb.KeyValue | None
    """The previous state. None if the watch did not ask for it, if there was none, or if it was compacted."""

    @property
    def key(self) -> bytes:
        """The key that has changed."""
        return self.kv.key

    @property
    def value(self) -> bytes:
        """The new value. Empty after a deletion."""
        return self.kv.value

    @property
    def prev_value(self) -> bytes | None:
        """The previous value, or None without `prev_kv`."""
        return self.prev_kv.value if self.prev_kv is not None else None

    @property
    def create_revision(self) -> int:
        """The revision that created the key. 0 after a deletion."""
        return self.kv.create_revision

    @property
    def mod_revision(self) -> int:
        """The revision of this change."""
        return self.kv.mod_revision

    @property
    def version(self) -> int:
        """The number of puts since the key was created. 0 after a deletion."""
        return self.kv.version

    @property
    def lease_id(self) -> int:
        """The ID of the key's lease, or 0."""
        return self.kv.lease

    @property
    def lease(self) -> int:
        """python-etcd3's name for `lease_id`."""
        return self.kv.lease

    @property
    def prev_key(self) -> bytes:
        """The key, or empty bytes without `prev_kv`."""
        return (self.prev_kv or pb.KeyValue()).key

    @property
    def prev_create_revision(self) -> int:
        """The previous `create_revision`, or 0 without `prev_kv`."""
        return (self.prev_kv or pb.KeyValue()).create_revision

    @property
    def prev_mod_revision(self) -> int:
        """The previous `mod_revision`, or 0 without `prev_kv`."""
        return (self.prev_kv or pb.KeyValue()).mod_revision

    @property
    def prev_version(self) -> int:
        """The previous `version`, or 0 without `prev_kv`."""
        return (self.prev_kv or pb.KeyValue()).version

    @property
    def prev_lease(self) -> int:
        """The previous `lease_id`, or 0 without `prev_kv`."""
        return (self.prev_kv or pb.KeyValue()).lease


class PutEvent(Event):
    """An event in which the key was put."""

    __slots__ = ()


class DeleteEvent(Event):
    """An event in which the key was deleted, by a client or because its lease ended."""

    __slots__ = ()


class WatchResponse:
    """All events of one or more revisions. A response without events is a progress notification.

    The watch has delivered all events up to `revision`. `events` is built lazily, so a program that only checks for a
    change does not pay for it.
    """

    __slots__ = ("_events", "_wire", "header")

    def __init__(self, header: pb.ResponseHeader, wire: Sequence[pb.Event]) -> None:
        self.header = header
        self._wire = wire
        self._events: tuple[Event, ...] | None = None

    @property
    def events(self) -> tuple[Event, ...]:
        """The events, in the order in which they happened."""
        if self._events is None:
            self._events = tuple([event(wire) for wire in self._wire])
        return self._events

    def __len__(self) -> int:
        """The number of events."""
        return len(self._wire)

    def __bool__(self) -> bool:
        """Always true, even for a progress notification, whose length is 0."""
        return True

    @property
    def revision(self) -> int:
        """The revision up to which the watch has delivered everything."""
        return self._wire[-1].kv.mod_revision if self._wire else self.header.revision

    def after(self, revision: int) -> WatchResponse:
        """The part of the response that comes after `revision`."""
        if self._wire and self._wire[0].kv.mod_revision <= revision:
            return WatchResponse(self.header, [event for event in self._wire if event.kv.mod_revision > revision])
        return self

    def __repr__(self) -> str:
        return f"WatchResponse(revision={self.revision}, events={self.events})"


class TxnResponses(list[Any]):
    """A list with one response for each operation of a transaction that ran.

    get(), put(), delete() and txn() return the response at an index with its precise type, or raise TypeError if the
    operation was of another kind. `revision` is the store's revision after the transaction.
    """

    revision = 0
    _message: pb.TxnResponse

    def get(self, index: int) -> list[tuple[bytes, KVMetadata]]:
        """The (value, KVMetadata) pairs that the get at this index has read."""
        return self._typed(index, list, "get")

    def put(self, index: int) -> pb.PutResponse:
        """The response of the put at this index."""
        return self._typed(index, pb.PutResponse, "put")

    def delete(self, index: int) -> pb.DeleteRangeResponse:
        """The response of the delete at this index."""
        return self._typed(index, pb.DeleteRangeResponse, "delete")

    def txn(self, index: int) -> TxnResult:
        """The result of the nested transaction at this index."""
        return self._typed(index, TxnResult, "txn")

    def _typed(self, index: int, kind: type[T], name: str) -> T:
        response = self[index]
        if not isinstance(response, kind):
            raise TypeError(f"operation {index} is not a {name}")
        return response


class TxnResult(NamedTuple):
    """Whether the comparisons of a transaction held, and the responses to the operations that ran."""

    succeeded: bool
    responses: TxnResponses

    @property
    def response_txn(self) -> pb.TxnResponse:
        """etcd's message, as python-etcd3 offers it for a nested transaction."""
        return self.responses._message


# python-etcd3 returns the ResponseOp around each of these messages, and kvorum the message itself. Programs rely on
# both, and protobuf's classes cannot be subclassed.
pb.PutResponse.response_put = property(lambda self: self)  # type: ignore[attr-defined]
pb.DeleteRangeResponse.response_delete_range = property(lambda self: self)  # type: ignore[attr-defined]


def event(wire: pb.Event) -> Event:
    """Convert an event's protobuf message into a PutEvent or a DeleteEvent."""
    prev = wire.prev_kv if wire.HasField("prev_kv") else None
    return (DeleteEvent if wire.type == pb.Event.DELETE else PutEvent)(wire.kv, prev)


def pair(kv: pb.KeyValue, header: pb.ResponseHeader) -> tuple[bytes, KVMetadata]:
    """(value, metadata), which is how python-etcd3 returns a key."""
    fields = kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.lease, header
    return kv.value, tuple.__new__(KVMetadata, fields)  # skips the constructor, which is written in Python


def pairs(answer: pb.RangeResponse) -> list[tuple[bytes, KVMetadata]]:
    """(value, KVMetadata) for each key of a RangeResponse."""
    header = answer.header
    return [pair(kv, header) for kv in answer.kvs]


def txn_answers(answer: pb.TxnResponse) -> TxnResponses:
    """Convert a TxnResponse into a list with one response for each operation.

    A get gives a list of (value, KVMetadata), a nested transaction gives (succeeded, responses), and a put or a delete
    gives its protobuf message.
    """
    return _txn_responses(answer, answer.header)


def _txn_responses(message: pb.TxnResponse, header: pb.ResponseHeader) -> TxnResponses:
    responses = TxnResponses(_txn_answers(message.responses, header))
    responses._message = message
    responses.revision = header.revision
    return responses


def _txn_answers(ops: Iterable[pb.ResponseOp], header: pb.ResponseHeader) -> Iterator[object]:
    for op in ops:
        which = op.WhichOneof("response")
        if which == "response_range":
            yield [pair(kv, header) for kv in op.response_range.kvs]
        elif which == "response_txn":
            yield TxnResult(op.response_txn.succeeded, _txn_responses(op.response_txn, header))
        elif which == "response_put":
            yield op.response_put
        else:
            yield op.response_delete_range
