"""Watch streams, their watchers, and the encoding of what is sent on them.

    changes in a watcher's range ──▶ split between revisions ──▶ WatchResponse, or fragments of one

If a client has several watchers of the same keys that are at the same revision, they can get one *shared* record: it
lists the watchers, and holds a WatchResponse without watch_id once. The gateway asks for this, because hundreds of etcd
clients with the same watch can be connected to it. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from cluster.watch.broadcast import ParsedChange, WatchSpec, event_field
from cluster.watch.guard import Login
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage import protobuf, tags
from storage.keyspace import Change
from storage.mvcc.range_tombstones import RangeTombstone, tombstone_of
from storage.protobuf import int_field

ACCEPTS_SHARED = b"\1"
"""Payload of the STREAM_OPEN of a client that accepts shared records. Any other payload is a WatchStreamOptions, which
this is not."""
SHARED_HEAD = struct.Struct("<I")
"""Number of watchers; then for each of them u64 stream, i64 watch_id; then a WatchResponse without watch_id."""
IS_FRAGMENT: Final = tags.WATCH_RESPONSE_FRAGMENT + tags.TRUE


Response = list[bytes]
"""An encoded WatchResponse, in parts."""


class StreamKey(NamedTuple):
    identity: bytes
    id: int


class WatcherState(Enum):
    """Only WatchClients.set_state changes a watcher's state. In all states but NEW, SYNCED and CLOSED, the watcher is
    *behind*: it lacks changes up to Delivery.head."""

    NEW = auto()
    """Not yet compared with `head`."""
    SYNCED = auto()
    """It has been sent everything up to `head`, and gets new changes as they arrive."""
    CATCHING_UP = auto()
    """The next turn serves it from the ring, or moves it to one of the following four states."""
    STALLED = auto()
    """Its stream did not accept a response. It catches up again at the next tick."""
    PAUSED = auto()
    """Its client has paused the stream. It catches up again when the stream is resumed."""
    AWAITING_HISTORY = auto()
    """Its next revision is older than the ring, and must come from apply."""
    AWAITING_REVISION = auto()
    """Its next revision is a large one (cluster/watch/large_revisions.py)."""
    CLOSED = auto()
    """Cancelled, or its stream has ended. This state is final."""


class Watcher:
    """One watch of one stream. `next`: the first revision that has not been sent to it (cluster/watchd.py)."""

    __slots__ = (
        "fragment",
        "id",
        "idle_ticks",
        "next",
        "prev_kv",
        "progress",
        "spec",
        "state",
        "stream",
    )

    def __init__(self, stream: Stream, id: int, request: pb.WatchCreateRequest, next: int) -> None:
        self.stream, self.id, self.next = stream, id, next
        end = request.range_end
        bound: bytes | None = None if not end else b"" if end == b"\0" else end
        filters = frozenset(request.filters)  # EventType has the numbers of FilterType
        self.spec = WatchSpec(request.key or b"\0", bound, filters, request.prev_kv)
        self.prev_kv, self.fragment, self.progress = request.prev_kv, request.fragment, request.progress_notify
        self.state = WatcherState.NEW
        self.idle_ticks = 0

    def matches(self, kind: int, key: bytes) -> bool:
        return kind not in self.spec.filters and self.spec.in_range(key)


class Stream:
    """One watch stream of a client: its watchers by id, and the records that did not fit into the client's queue."""

    __slots__ = (
        "accepts_shared",
        "blocked",
        "key",
        "login",
        "next_id",
        "paused",
        "unsent",
        "unsent_responses",
        "watchers",
    )

    def __init__(self, key: StreamKey, accepts_shared: bool = False, login: Login | None = None) -> None:
        self.key, self.accepts_shared, self.login = key, accepts_shared, login
        self.watchers: dict[int, Watcher] = {}
        self.next_id = 0
        self.paused = False  # by the client: nothing is sent until it resumes the stream
        self.blocked = False  # the last attempt to send events failed
        self.unsent: list[Response] = []  # in parts, because watchers of the same keys share large ones
        self.unsent_responses = 0  # responses to requests since `unsent` was last empty


def parse_changes(changes: Sequence[Change], tombstones: list[RangeTombstone] | None = None) -> list[ParsedChange]:
    """Parse the changes. Range tombstones are not returned, but added to `tombstones`. A newly created key has no
    previous state, even if the same txn deleted it first (etcd's IsCreateEvent).
    """
    parsed = []
    for change in changes:
        revision, event, prev = change.revision, change.event, change.prev
        if protobuf.is_range_tombstone(event):
            assert tombstones is not None
            tombstones.append(tombstone_of(event, 0))
            continue
        deleted = protobuf.is_deletion(event)
        if prev and not deleted and protobuf.creates_key(event):
            prev = b""
        kind = protobuf.DELETE if deleted else protobuf.PUT
        parsed.append(ParsedChange(revision, kind, protobuf.event_key(event), event, prev))
    return parsed


def encode_responses(
    watcher: Watcher, changes: Sequence[ParsedChange], covered: int, header: bytes, bytes_max: int
) -> Iterator[tuple[list[Response], int]]:
    """Split into messages of bounded size, between revisions. Yields (messages to send together, last revision)."""
    events: list[bytes] = []
    size = i = last = 0
    while i < len(changes):
        revision, of_revision = changes[i].revision, []
        while i < len(changes) and changes[i].revision == revision:
            of_revision.append(event_field(changes[i], watcher.prev_kv))
            i += 1
        weight = sum(map(len, of_revision))
        if events and size + weight > bytes_max:
            yield [encode_response(header, watcher.id, events)], last
            events, size = [], 0
        if weight > bytes_max and watcher.fragment:
            yield _fragments(watcher, of_revision, header, bytes_max), revision
        else:
            events += of_revision
            size += weight
        last = revision
    yield ([encode_response(header, watcher.id, events)] if events else []), covered


def _fragments(watcher: Watcher, events: list[bytes], header: bytes, bytes_max: int) -> list[Response]:
    """One revision in several messages, all but the last marked as fragments. Send all of them or none."""
    cut: list[list[bytes]] = [[]]
    size = 0
    for event in events:
        if cut[-1] and size + len(event) > bytes_max:
            cut.append([])
            size = 0
        cut[-1].append(event)
        size += len(event)
    marked = [encode_response(header, watcher.id, part, IS_FRAGMENT) for part in cut[:-1]]
    return [*marked, encode_response(header, watcher.id, cut[-1])]


def encode_response(header: bytes, watch_id: int, events: Sequence[bytes], extra: bytes = b"") -> Response:
    return [header, int_field(tags.WATCH_RESPONSE_WATCH_ID, watch_id), extra, *events]  # the id can be negative


def count_events(response: Response) -> int:
    """The number of events. It is too low for a large revision, where one part holds several events."""
    return max(len(response) - 3, 0)


def shared_record(watchers: Sequence[Watcher], header: bytes, events: Sequence[bytes]) -> bytes:
    """One record that delivers `events` to all of `watchers`."""
    ids = struct.pack(f"<{'Qq' * len(watchers)}", *(n for one in watchers for n in (one.stream.key.id, one.id)))
    payload = b"".join([SHARED_HEAD.pack(len(watchers)), ids, header, *events])
    return wire.encode(Method.WATCH, Kind.STREAM_SHARE, 0, 0, payload)
