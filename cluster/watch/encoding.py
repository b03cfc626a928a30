"""Parses changes, and encodes what is sent on watch streams.

    changes in a watcher's range ──▶ split between revisions ──▶ WatchResponse, or fragments of one

If a client has several watchers of the same keys that are at the same revision, they can get one *shared* record: it
lists the watchers, and holds a WatchResponse without watch_id once. The gateway asks for this, because hundreds of etcd
clients with the same watch can be connected to it. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from cluster.ipc.shared_records import BOOKMARK, BOOKMARK_HEAD, SEPARATE, SHARED_HEAD
from cluster.watch.broadcast import ParsedChange, event_field
from cluster.watch.streams import Response, Watcher
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage import protobuf, tags
from storage.keyspace import Change
from storage.mvcc.range_tombstones import RangeTombstone, tombstone_of
from storage.protobuf import int_field

IS_FRAGMENT: Final = tags.WATCH_RESPONSE_FRAGMENT + tags.TRUE


def parse_changes(changes: Sequence[Change], tombstones: list[RangeTombstone] | None = None) -> list[ParsedChange]:
    """Parse the changes. Range tombstones are not returned, but added to `tombstones`. A newly created key has no
    previous state, even if the same txn deleted it first (etcd's IsCreateEvent).
    """
    parsed = []
    for change in changes:
        revision = change.revision
        event = change.event
        prev = change.prev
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
    watcher: Watcher, changes: Sequence[ParsedChange], header: bytes, bytes_max: int
) -> Iterator[tuple[list[Response], int]]:
    """Encode the changes as responses of about `bytes_max`, split between revisions.

    Yields pairs of the responses that must be sent together, and their last revision.
    """
    events: list[bytes] = []
    size = 0
    i = 0
    last = 0
    while i < len(changes):
        revision = changes[i].revision
        of_revision = []
        while i < len(changes) and changes[i].revision == revision:
            of_revision.append(event_field(changes[i], watcher.prev_kv))
            i += 1
        weight = sum(map(len, of_revision))
        if events and size + weight > bytes_max:
            yield [encode_response(header, watcher.id, events)], last
            events = []
            size = 0
        if weight > bytes_max and watcher.fragment:
            yield _fragments(watcher, of_revision, header, bytes_max), revision
        else:
            events += of_revision
            size += weight
        last = revision
    if events:
        yield [encode_response(header, watcher.id, events)], last


def _fragments(watcher: Watcher, events: list[bytes], header: bytes, bytes_max: int) -> list[Response]:
    """Split one revision into several responses, all but the last marked as fragments. Send all of them or none."""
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
    """The number of events in a response. A Response is a list of encoded parts: the header, the watch ID, any other
    fields, and then the events.

    The count is too low where several events were joined into one part.
    """
    return max(len(response) - 3, 0)


def watch_id_of(response: Response) -> int:
    """The watch_id of a response. It is in the second part, unless the response has only one."""
    return pb.WatchResponse.FromString(b"".join(response[:2])).watch_id


def bookmark_record(watcher: Watcher, response: Response) -> bytes:
    """Encode a *bookmark*: a progress notification that a gateway keeps, to send if it must end the stream itself.

    An empty `response` withdraws the watcher's bookmark.
    """
    return wire.join(Method.WATCH, BOOKMARK, 0, watcher.stream.id, [BOOKMARK_HEAD.pack(watcher.id), *response])


def shared_records(watchers: Sequence[Watcher], responses: Sequence[tuple[bytes, bytes]], *, separate: bool) -> bytes:
    """A record for each of `responses` (a header and events), which delivers it to all of `watchers`.

    Unless they are `separate`, the gateway may merge them with their neighbours.
    """
    ids = struct.pack(f"<{'Qq' * len(watchers)}", *(n for watcher in watchers for n in (watcher.stream.id, watcher.id)))
    head = SHARED_HEAD.pack(len(watchers)) + ids
    status = SEPARATE if separate else 0
    return b"".join(
        [wire.join(Method.WATCH, Kind.STREAM_SHARE, status, 0, [head, header, events]) for header, events in responses]
    )
