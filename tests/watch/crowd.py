"""Many clients of one watch process, behind a gateway or native, who check every response against the store."""

from __future__ import annotations

import struct
from collections import Counter
from dataclasses import dataclass, field

from cluster.ipc.message_types import Tick
from cluster.ipc.shared_records import ACCEPTS_SHARED, BOOKMARK, BOOKMARK_HEAD, SEPARATE, SHARED_HEAD
from cluster.ipc.transport import ClientFrame
from cluster.scheduler import TURN_SECONDS
from cluster.watch.streams import WatcherState
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.watch.harness import World

GATEWAY = b"gateway"
TURN_STEPS = 4
Place = tuple[bytes, int]
"""A connection and the id of a stream."""
PROBE_STREAM = 9


@dataclass
class Watch:
    """`next`: the first revision that it has not received; 0 until it is created. `resumes_at`: the lowest revision at
    which one of etcd's libraries would resume it. `bookmark`: the revision of the gateway's bookmark, or 0.
    `received`: its responses with events, each as the revision of its header and its events.
    `reported`: the revision in the header of its last response, if that had events or created it."""

    request: pb.WatchCreateRequest
    next: int = 0
    resumes_at: int = 0
    bookmark: int = 0
    reported: int = 0
    is_canceled: bool = False
    fragments: list[pb.Event] = field(default_factory=list)
    received: list[tuple[int, list[pb.Event]]] = field(default_factory=list)

    def wants(self, event: pb.Event) -> bool:
        key, end = self.request.key, self.request.range_end
        return (key <= event.kv.key < end if end else event.kv.key == key) and event.type not in self.request.filters


class Crowd(World):
    """A turn has TURN_STEPS steps. `room`: how many more frames a connection takes, if that is limited."""

    def __init__(self, response_bytes_max: int = 1 << 20, progress_ticks: int = 10) -> None:
        self.watches: dict[Place, dict[int, Watch]] = {}
        self.room: dict[bytes, int] = {}
        self.probes: dict[Place, list[dict[int, list[Watch]]]] = {}
        self.opened: set[Place] = set()
        self.closed: dict[Place, int] = {}
        self.seen: Counter[str] = Counter()
        self._truth: dict[int, list[pb.Event]] = {}
        self.compacted_elsewhere = 0
        self._known = 0
        super().__init__(response_bytes_max, progress_ticks=progress_ticks)
        self.step_seconds = TURN_SECONDS / TURN_STEPS * 1.01
        self.settle(2)

    # ---- what clients do

    def open(self, client: int, number: int = 1, *, native: bool = False, address: str = "10.0.0.1") -> Place:
        place = (b"native %d" % client, number) if native else (GATEWAY, client << 32 | number)
        if native:
            self.addresses[place[0]] = address
        else:
            announced = wire.encode(0, Kind.CLIENT, 0, client << 32, address.encode())
            self.to_watch.append(ClientFrame(GATEWAY, announced))
        self.watches[place] = {}
        self.tell(place, Kind.STREAM_OPEN, b"" if native else ACCEPTS_SHARED)
        return place

    def tell(self, place: Place, kind: Kind, payload: bytes = b"") -> None:
        if kind == Kind.STREAM_OPEN:
            self.opened.add(place)
        elif kind == Kind.STREAM_CLOSE:
            self.opened.remove(place)
        self.to_watch.append(ClientFrame(place[0], wire.encode(Method.WATCH, kind, 0, place[1], payload)))

    def dismiss(self, place: Place) -> None:
        """As a gateway does before a stop."""
        reason = wire.encode(
            Method.WATCH, Kind.STREAM_CLOSE, errors.Stopped.code, place[1], errors.Stopped.text.encode()
        )
        self.to_watch.append(ClientFrame(place[0], reason))

    def request(self, place: Place, **fields) -> None:
        self.tell(place, Kind.STREAM_MESSAGE, pb.WatchRequest(**fields).SerializeToString())

    def create(self, place: Place, **fields) -> Watch:
        id = len(self.watches[place]) + 1
        watch = self.watches[place][id] = Watch(pb.WatchCreateRequest(watch_id=id, **fields))
        self.request(place, create_request=watch.request)
        return watch

    def request_progress_of_all(self, identity: bytes) -> None:
        """On a stream without watches. The response applies to the watches that are created by now."""
        place = identity, PROBE_STREAM
        if place not in self.watches:
            self.watches[place] = {}
            self.tell(place, Kind.STREAM_OPEN)
        streams = {id: watches for (owner, id), watches in self.watches.items() if owner == identity}
        created = {id: [one for one in watches.values() if one.next] for id, watches in streams.items()}
        self.probes.setdefault(place, []).append(created)
        self.request(place, progress_request=pb.WatchProgressRequest(all_streams=True))

    def put_all(self, keys: list[bytes], value: bytes = b"v") -> None:
        """A revision for each key."""
        self.commit(*[(Method.PUT, pb.PutRequest(key=key, value=value).SerializeToString()) for key in keys])

    # ---- time

    def turn(self) -> int:
        """A turn of watch and of apply. Returns the work of the first."""
        before = self.watchd._clients.work
        self.watchd.turn()
        self.apply_turn()
        return self.watchd._clients.work - before

    def tick(self) -> None:
        self.feed.tick(1)
        self.to_watch.append(Tick())
        self.turn()

    def run(self) -> list[int]:
        """Take turns, without a tick, until there is nothing to do. Returns the work of each."""
        work = [self.turn()]
        while self.watchd.busy or self.to_watch:
            work.append(self.turn())
            assert len(work) < 20_000
        return work

    # ---- what clients receive

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        if identity in self.gone:
            return None
        if identity in self.room:
            if not self.room[identity]:
                return False
            self.room[identity] -= 1
        self.seen["frames"] += 1
        for record in wire.decode(frame):
            if record.kind == Kind.STREAM_CLOSE:
                self.closed.setdefault((identity, record.id), record.status)
            elif record.kind == BOOKMARK:
                assert identity == GATEWAY
                self._receive_bookmark((identity, record.id), record.payload)
            elif record.kind == Kind.STREAM_SHARE:
                self.seen["shared records"] += 1
                self.seen["mergeable records"] += record.status != SEPARATE
                end = SHARED_HEAD.size + 16 * SHARED_HEAD.unpack_from(record.payload)[0]
                response = pb.WatchResponse.FromString(record.payload[end:])
                for id, response.watch_id in struct.iter_unpack("<Qq", record.payload[SHARED_HEAD.size : end]):
                    self._receive((identity, id), response)
            else:
                self._receive((identity, record.id), pb.WatchResponse.FromString(record.payload))
        return True

    def _receive_bookmark(self, place: Place, payload: bytes) -> None:
        """The gateway may send it to the client at any time until it is withdrawn."""
        (id,) = BOOKMARK_HEAD.unpack_from(payload)
        watch = self.watches[place][id]
        response = pb.WatchResponse.FromString(payload[BOOKMARK_HEAD.size :])
        watch.bookmark = response.header.revision
        self.seen["bookmarks" if watch.bookmark else "withdrawn bookmarks"] += 1
        if watch.bookmark:
            assert response == pb.WatchResponse(header=response.header, watch_id=id)
            assert watch.next
            assert not any([watch.is_canceled, watch.fragments, self.missing(watch, watch.bookmark)])
            assert watch.next - 1 <= watch.bookmark <= self.keyspace.revision
            assert watch.resumes_at < self.keyspace.compacted

    def _receive(self, place: Place, response: pb.WatchResponse) -> None:
        watches, revision = self.watches[place], response.header.revision
        assert place not in self.closed
        if response.HasField("all_streams"):
            for id, created in self.probes[place].pop(0).items():
                is_open = (place[0], id) in self.opened and (place[0], id) not in self.closed
                is_covered = is_open and id not in response.all_streams.except_streams
                self.seen["covered streams" if is_covered else "streams left out"] += bool(created)
                if is_covered:
                    for watch in created:
                        assert watch.is_canceled or not self.missing(watch, revision)
            return
        if response.watch_id == -1:
            self.seen["requested progress"] += 1
            for one in watches.values():
                if one.next and not one.is_canceled:
                    self._advance(one, revision, [])
            return
        watch = watches[response.watch_id]
        assert not watch.is_canceled
        assert not watch.bookmark
        assert response.created == (not watch.next)
        if response.created or response.events:
            assert revision >= watch.reported
            watch.reported = revision
        if response.created:
            watch.next = watch.request.start_revision or revision + 1
            watch.resumes_at = watch.request.start_revision or revision
        elif response.canceled:
            watch.is_canceled = True
            self.seen["compacted"] += bool(response.compact_revision)
            assert not response.compact_revision or watch.next < response.compact_revision
        elif response.fragment:
            self.seen["fragments"] += 1
            watch.fragments += response.events
        elif response.events:
            events, watch.fragments = [*watch.fragments, *response.events], []
            watch.received.append((revision, events))
            self._advance(watch, events[-1].kv.mod_revision, events)
        else:
            is_unrequested = place[0] == GATEWAY and not watch.request.progress_notify
            self.seen["rescued" if is_unrequested else "periodic progress"] += 1
            assert not is_unrequested or watch.resumes_at < max(self.keyspace.compacted, self.compacted_elsewhere)
            self._advance(watch, revision, [])

    def _advance(self, watch: Watch, revision: int, events: list[pb.Event]) -> None:
        assert watch.next - 1 <= revision <= self.keyspace.revision
        assert not watch.bookmark
        assert not watch.fragments
        assert [(one.type, one.kv) for one in events] == [(one.type, one.kv) for one in self.missing(watch, revision)]
        watch.next = revision + 1
        watch.resumes_at = max(watch.resumes_at, revision + 1 if events else revision)

    def missing(self, watch: Watch, until: int = 0) -> list[pb.Event]:
        """The events that the watch has not received, up to a revision or to the newest."""
        for revision, event in self.events[self._known :]:
            self._truth.setdefault(revision, []).append(pb.Event.FromString(event))
        self._known = len(self.events)
        revisions = range(watch.next, (until or self.keyspace.revision) + 1)
        return [one for revision in revisions for one in self._truth.get(revision, ()) if watch.wants(one)]

    def check_state(self) -> None:
        """Compare the counters and indexes of the process with its watchers."""
        clients = self.watchd._clients
        watchers = [one for stream in clients.streams for one in stream.watchers.values()]
        for watcher in watchers:
            assert (watcher.state is WatcherState.STALLED) == (watcher in watcher.stream.stalled)
            assert watcher.state is not WatcherState.SYNCED or watcher.bundle is not None
            assert watcher.bundle is None or watcher in watcher.bundle.watchers
        if not self.watchd.busy:
            assert clients.watcher_count == len(watchers)
            assert clients.behind_count == sum(one.state is not WatcherState.SYNCED for one in watchers)
