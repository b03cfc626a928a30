"""The state that the watch process keeps for its clients.

    Connection ──▶ Client ──▶ Stream ──▶ Watcher          a gateway's connection has many clients, a native one has one
                     │                      ▲
                     └─▶ Task ──▶ Bundle ───┘             a bundle is a client's watchers of one WatchSpec in one Scan
                                    ▲
                        Scan ───────┘                     a scan matches changes with its bundles, in revision order

Matching costs the same for a bundle of any size: it queues one task. The work for each watcher is done when the
scheduler runs the client's tasks, strictly in order. So the following holds for every watcher in a bundle: each change
in its range, from its `next` up to the position of the scan, is in one of the bundle's queued tasks.

A *WatchSpec* is what a watcher asks for: a key range, filters and prev_kv. `head` is the newest revision that this
process has received from apply. A *job* is a unit of work that the scheduler runs in steps, and a `Share` is its place
in the scheduler's division of time. A *bookmark* is a progress notification that a gateway keeps for a watcher, to send
if it must end the stream itself. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

from cluster.ipc.owners import Owner
from cluster.scheduler import Share
from cluster.serving.budget import Holder
from cluster.serving.connection import Connection
from cluster.watch.broadcast import ParsedChange, WatchSpec, event_fields
from cluster.watch.guard import Login
from cluster.watch.range_index import RangeIndex
from kvorum import etcd_pb2 as pb

NEVER: Final = -1
BUFFERS_BYTES = 16 << 20
"""The most bytes that a client's buffers are assumed to take while its application does not read.

It is the largest flow-control window of gRPC for Go.
"""

Response = list[bytes]
"""An encoded WatchResponse, in parts."""


class WatcherState(Enum):
    """Where a watcher gets its next changes from. Only WatchClients.set_state changes a watcher's state.

    In all states but NEW, SYNCED and CLOSED, the watcher is *behind*: it lacks changes up to Delivery.head that are not
    queued for it.
    """

    NEW = auto()
    """The watcher's start revision has not been compared with `head` yet."""
    SYNCED = auto()
    """The watcher has joined the scan of new changes."""
    CATCHING_UP = auto()
    """The watcher is in a scan of older changes, or waits for one (cluster/watch/catch_up.py)."""
    STALLED = auto()
    """The watcher's stream did not accept a response. The watcher is in no scan until the stream can take one."""
    AWAITING_REVISION = auto()
    """The watcher waits for its next revision, which is so large that it is fetched separately
    (cluster/watch/large_revisions.py)."""
    CLOSED = auto()
    """The watcher was cancelled, or its stream has ended. This state is final."""


def spec_of(request: pb.WatchCreateRequest) -> WatchSpec:
    end = request.range_end
    bound: bytes | None
    if not end:
        bound = None
    elif end == b"\0":
        bound = b""
    else:
        bound = end
    filters = frozenset(request.filters)  # EventType has the numbers of FilterType
    return WatchSpec(request.key or b"\0", bound, filters, request.prev_kv)


class Watcher:
    """One watch of one stream.

    `next` is the first revision that has not been sent to it. `resumes_at` is the lowest revision at which a client
    library would resume the watch after a reconnect, given the responses so far. `owner` is the user whose permission
    the watch depends on. It is None until the watch has been authorized, which does not happen while auth is off.

    `reported` is the revision below which its headers must not fall. It can be ahead of the events sent, because the
    `created` response and merged responses have the newest revision in their header.
    """

    __slots__ = (
        "bundle",
        "fragment",
        "has_bookmark",
        "id",
        "next",
        "owner",
        "prev_kv",
        "progress",
        "reported",
        "resumes_at",
        "spec",
        "state",
        "stream",
        "written",
    )

    def __init__(self, stream: Stream, id: int, request: pb.WatchCreateRequest, next: int) -> None:
        self.stream = stream
        self.id = id
        self.next = next
        self.spec = spec_of(request)
        self.prev_kv = request.prev_kv
        self.fragment = request.fragment
        self.progress = request.progress_notify
        # Without a start revision, etcd's Go client and jetcd resume at the revision of the `created` response.
        self.resumes_at = request.start_revision or next - 1
        self.reported = 0
        self.has_bookmark = False  # the gateway holds a progress notification for it (cluster/watch/dismissal.py)
        self.owner: Owner | None = None
        self.state = WatcherState.NEW
        self.bundle: Bundle | None = None
        # The total bytes of changes that this process had received when the watcher last began to catch up
        # (cluster/watch/catch_up.py).
        self.written = NEVER


class Bundle:
    """One client's watchers of one WatchSpec in one Scan.

    `scan` is None once the bundle has left its scan. The bundle's last task then moves its watchers elsewhere.
    """

    __slots__ = ("client", "expected", "queued_after", "queued_bytes", "scan", "spec", "watchers")

    def __init__(self, client: Client, spec: WatchSpec, scan: Scan) -> None:
        self.client = client
        self.spec = spec
        self.scan: Scan | None = scan
        self.watchers: dict[Watcher, None] = {}
        self.queued_bytes = 0  # of its tasks; 0 only if it has none
        self.queued_after = 0  # if it has tasks: all their changes come after this revision
        self.expected = 0  # queued tasks that will move watchers into it

    def prune(self) -> None:
        """Leave the scan if the bundle is unused."""
        if self.scan is not None and not self.watchers and not self.expected:
            self.scan.remove(self)


class Scan:
    """A set of bundles that have been matched with all changes up to the revision `position`."""

    def __init__(self, position: int) -> None:
        self.position = position
        self.ranges: RangeIndex[Bundle] = RangeIndex()
        self.bundles: dict[tuple[Client, WatchSpec], Bundle] = {}
        self.is_synced = True
        """Whether the scan's watchers are in the state SYNCED, and not CATCHING_UP.

        It stays True for a scan of new changes that must fetch some from history, because its session with apply was
        interrupted.
        """

    def bundle(self, client: Client, spec: WatchSpec) -> Bundle:
        """The bundle of this client and spec, added if there is none."""
        bundle = self.bundles.get((client, spec))
        if bundle is None:
            bundle = self.bundles[client, spec] = Bundle(client, spec, self)
            self.ranges.add(spec.key, spec.end, bundle)
        return bundle

    def remove(self, bundle: Bundle) -> None:
        del self.bundles[bundle.client, bundle.spec]
        self.ranges.remove(bundle.spec.key, bundle.spec.end, bundle)
        bundle.scan = None


class Parcel:
    """The changes of one WatchSpec in the revisions from `first` to `covered`, shared by all bundles of that spec.

    `large` lists the revisions in that span whose changes must be fetched separately. `header` has the revision `head`.
    With `header_of`, which encodes the header for a revision, a gateway's watchers get a separate response for each
    revision.
    """

    __slots__ = (
        "_events",
        "_responses",
        "_responses_bytes",
        "changes",
        "covered",
        "first",
        "head",
        "header",
        "header_of",
        "large",
        "prev_kv",
        "size",
    )

    def __init__(
        self, changes: list[ParsedChange], size: int, first: int, covered: int, head: int, header: bytes, prev_kv: bool
    ) -> None:
        self.changes = changes
        self.size = size
        self.first = first
        self.covered = covered
        self.head = head
        self.header = header
        self.header_of: Callable[[int], bytes] | None = None
        self.prev_kv = prev_kv
        self.large: list[int] = []
        self._events = b""
        self._responses: list[tuple[bytes, bytes]] = []
        self._responses_bytes = 0

    @property
    def events(self) -> bytes:
        """All changes, encoded as the `events` fields of a WatchResponse."""
        if not self._events:
            self._events = event_fields(self.changes, self.prev_kv)
        return self._events

    @property
    def responses(self) -> list[tuple[bytes, bytes]]:
        """The header and the encoded events of each response that a gateway's watcher gets."""
        if not self._responses:
            self._encode_responses()
        return self._responses

    @property
    def responses_bytes(self) -> int:
        """The size of all events in `responses`."""
        if not self._responses:
            self._encode_responses()
        return self._responses_bytes

    def _encode_responses(self) -> None:
        header_of = self.header_of
        if header_of is None:
            self._responses.append((self.header, self.events))
            self._responses_bytes = len(self.events)
            return
        for changes in by_revision(self.changes):
            events = event_fields(changes, self.prev_kv)
            self._responses.append((header_of(changes[0].revision), events))
            self._responses_bytes += len(events)

    def joined(self, later: Parcel) -> Parcel:
        """This parcel and the next one of its spec, as one. Neither has large revisions."""
        changes = self.changes + later.changes
        size = self.size + later.size
        joined = Parcel(changes, size, self.first, later.covered, later.head, later.header, self.prev_kv)
        if self.header_of is not None:
            joined.header_of = later.header_of
        return joined


def by_revision(changes: list[ParsedChange]) -> list[list[ParsedChange]]:
    """Split changes that are in revision order into a list for each revision."""
    groups: list[list[ParsedChange]] = []
    revision = NEVER
    for change in changes:
        if change.revision != revision:
            revision = change.revision
            groups.append([])
        groups[-1].append(change)
    return groups


class Task:
    """A piece of work in a client's queue: call `action` for each of `watchers`, and then `done`.

    `watchers` is copied when the task begins. An action returns False if it must be repeated later. With a `bundle`,
    watchers that have left it are skipped.
    """

    __slots__ = ("action", "bundle", "done", "first", "held", "parcel", "queued_at", "rest", "size", "watchers")

    def __init__(
        self,
        watchers: dict[Watcher, None],
        action: Callable[[Watcher], bool],
        bundle: Bundle | None = None,
        done: Callable[[], None] | None = None,
    ) -> None:
        self.watchers = watchers
        self.action = action
        self.bundle = bundle
        self.done = done
        self.rest: list[Watcher] | None = None  # in reverse order; None until the task begins
        self.size = 0  # the bytes of its changes
        self.held = 0  # the part of `size` that its client is charged for
        self.first = 0  # the first revision that it covers, if its watchers are SYNCED; otherwise 0
        self.parcel: Parcel | None = None  # what `action` sends
        self.queued_at = 0.0


class Client:
    """One user of one client connection. That connection is either native, or ends at a gateway. `job` runs `tasks`.

    `number` identifies the connection at its gateway, and is 0 for a native client.
    """

    def __init__(self, connection: WatchConnection, number: int, account: str, share: Share, holder: Holder) -> None:
        self.connection = connection
        self.number = number
        self.account = account
        self.share = share
        self.holder = holder
        self.job = Share(share)
        self.tasks: deque[Task] = deque()
        self.parcels = 0  # the number of its tasks that have a parcel
        self.watchers: dict[Watcher, None] = {}
        self.extensible: dict[Bundle, Task] = {}
        """For each bundle, the queued task to which its further changes can be added, instead of queuing a new task.

        An entry is removed when its task begins, or when a task that sends no changes is queued behind it.
        """
        self.streams = 0
        self.recheck: Task | None = None  # the last task that checks its permissions
        self.bookmarking: Task | None = None  # the last task that renews its bookmarks
        self.waiting_since = NEVER  # the tick of the first refused response since the last accepted one
        self.waited = 0  # the ticks for which its tasks have waited for it to read


class Request(NamedTuple):
    """An encoded WatchRequest, with the revision that was visible when it arrived, and the time of its arrival."""

    payload: bytes
    revision: int
    arrived: float


class Stream:
    """One watch stream. Its `job` sends `unsent`, then continues the `stalled` watchers, then serves `requests`."""

    __slots__ = (
        "accepts_shared",
        "awaits_progress",
        "client",
        "closed",
        "connection",
        "has_resumed",
        "id",
        "job",
        "last_record",
        "login",
        "next_id",
        "paused",
        "requests",
        "sent_bytes",
        "stalled",
        "stalled_at",
        "unsent",
        "waited",
        "watchers",
    )

    def __init__(self, client: Client, id: int, accepts_shared: bool = False, login: Login | None = None) -> None:
        self.client = client
        self.connection = client.connection
        self.id = id
        self.accepts_shared = accepts_shared
        self.login = login
        self.job = Share(client.share)
        self.watchers: dict[int, Watcher] = {}
        self.next_id = 0
        self.paused = False  # by the client: nothing is sent until it resumes the stream
        self.closed = False  # its job removes the remaining watchers
        self.requests: list[Request] = []
        self.awaits_progress = False  # a task responds to its last request
        self.unsent: list[Response] = []  # in parts, because watchers of the same keys share large ones
        self.stalled: dict[Watcher, None] = {}
        self.has_resumed = False  # its client has fallen behind, and then read on
        self.sent_bytes = 0
        self.stalled_at = 0  # the tick since which it has stalled watchers
        self.waited = 0  # the ticks for which it had stalled watchers before `stalled_at`
        self.last_record = 0  # the number of its last record in the outbox

    @property
    def is_read(self) -> bool:
        """Whether the stream's client has shown that it reads.

        It has if it read on after the stream was paused or full, or if it was sent more than BUFFERS_BYTES.
        """
        return self.has_resumed or self.sent_bytes > BUFFERS_BYTES

    @property
    def is_untried(self) -> bool:
        """Whether the stream belongs to a gateway's client, and `is_read` is still False."""
        return self.client.number > 0 and not self.is_read


class WatchConnection(Connection):
    """A connection to the watch port. `share` has the jobs that read its input and that close it."""

    def __init__(self, identity: bytes, address: str, holder: Holder, share: Share) -> None:
        super().__init__(identity, address, holder)
        self.share = share
        self.clients: dict[tuple[int, str], Client] = {}  # by number and account
        self.streams: dict[int, Stream] = {}
