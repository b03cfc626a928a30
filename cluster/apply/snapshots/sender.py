"""Sends snapshots of the store to clients, in pieces.

    begin ──▶ mark ──flush──▶ export process (cluster/apply/snapshots/exporter.py) ──▶ a piece for each request
                              opens the store as it is on disk, and writes the database file of etcd's tools;
                              for another member of the cluster, the files of the store

What a snapshot contains: the state after exactly one log entry, never part of a transaction, regardless of concurrent
writes. `begin` waits like a serializable read (cluster/apply/reads/read_index.py) and then takes the applied index as
the mark, so the snapshot contains everything that was visible on this node. When a flush has made the mark durable, the
export opens a view: the whole store at one moment, which must not be before the mark (storage/engine/rocks.py). The
applied index is in the same batch as the data.

What it costs: nothing waits for a snapshot. A thread flushes the store. A process of low priority reads, packs and
hashes it. This process only passes on a piece of PIECE_BYTES for each request of the client. The export is ahead of its
client by one piece and the contents of a pipe, and then sleeps. So memory is bounded, and a client that stops asking
costs only a sleeping process.

What it leaves behind: nothing, because it copies no data. The export only has the store's own files open, until it
ends. It ends when it has sent everything, when its client cancels, disconnects or is silent for long, when it fails,
and when this process ends (cluster/runtime/child.py). Until then, files that the store has replaced still take space.
So when the disk is nearly full, all snapshots are aborted.

The last bytes of a snapshot are a checksum, so a client can check that it has everything. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol

from cluster import version
from cluster.apply.proposer.callers import Caller, Principal
from cluster.apply.space.flushes import Flushes
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from storage.sizes.disk import remedy
from storage.sizes.memory import SIZES
from storage.snapshot.export import CHECKSUM_BYTES

PIECE_BYTES = 256 << 10
MEMBER_SNAPSHOTS_MAX = 2
"""The most snapshots that are sent to other members at once.

Clients' snapshots have a separate limit, so that they cannot block a member's catch-up.
"""
WINDOW_MAX = 128
"""The most requests for pieces that a member may have in flight. Their 32 MiB can wait in this node's memory, and allow
670 MB/s at a round trip of 50 ms."""
HAVE_MAX = 20_000
"""The number of files that a member can list as already present: 1 TB of tables, or 300 GB of blob files. Further ones
are sent although the member has them."""
WAIT_ELECTIONS = 1
"""After how many election timeouts a request whose piece is not ready gets an empty one, to avoid its timeout."""
SILENCE_ELECTIONS = 30
"""The number of election timeouts after which a silent client counts as gone, and a flush as failed."""
SIZE_BYTES = 8
"""The length of the little-endian number that begins an export: the size of the database, without the checksum.

If the number is NO_SIZE, the export has failed, and the reason follows.
"""
NO_SIZE = (1 << 64) - 1
_REASON_BYTES = 4096

TOO_MANY = errors.TooManyRequests("kvorum: too many snapshots in progress, try again later")
NO_SPACE = "kvorum: no space left on the disk to take a snapshot"
BEHIND = errors.Unavailable("kvorum: this member has not applied that entry yet", Code.UNAVAILABLE)
EMPTY = errors.Unavailable("kvorum: this member has no data yet: it has never reached a quorum", Code.UNAVAILABLE)
UNKNOWN = errors.Unavailable("kvorum: unknown snapshot on this member, begin a new one", Code.ABORTED)
BUSY = errors.Refused("kvorum: too many requests for pieces of a snapshot at a time", Code.FAILED_PRECONDITION)


class Export(Protocol):
    """A process that exports the store."""

    def read(self, size_max: int) -> bytes | None:
        """The next bytes, or b"" at the end. None if there are none yet; new ones then wake this process."""
        ...

    def close(self) -> None:
        """Kill the process without waiting for it to exit."""
        ...


class ExportOptions(NamedTuple):
    """The parameters of an export. Entry `mark` must be durable in the store."""

    mark: int
    member: int = 0
    """The ID of the member that gets the store's files, or 0 for a client, which gets a database."""
    have: tuple[str, ...] = ()
    """The files that the member has already (storage/snapshot/checkpoint.py)."""


class Transfers(Protocol):
    """Observes the snapshots that are sent to members."""

    def sending(self, member: int) -> None: ...
    def sent(self, member: int, *, complete: bool) -> None: ...


def window_for(member: int) -> int:
    """The most requests for pieces that this member, or a client (0), may have in flight.

    The pieces of all clients take at most half of the memory for unread responses, and those of one client stay within
    the share of a connection (cluster/serving/budget.py).
    """
    if member:
        return WINDOW_MAX
    return min(WINDOW_MAX, SIZES.unread // max(2 * SIZES.exports, 8) // PIECE_BYTES)


class _Snapshot:
    def __init__(self, caller: Caller, order: ExportOptions, tick: int) -> None:
        self.owner = caller.identity
        self.principal = caller.principal
        self.order = order
        self.complete = False
        self.export: Export | None = None
        self.callers: deque[Caller] = deque()  # they wait for the next pieces
        self.begun = tick
        self.since = tick  # the tick since which the callers have waited or the client has been idle
        self.buffer = b""  # the part of the next piece that has been read
        self.left: int | None = None  # bytes of the database that were not sent yet, if the size is known
        self.failure: errors.KvorumError | None = None

    @property
    def wanted(self) -> int:
        """The size of the next piece."""
        if self.left is None:
            return SIZE_BYTES
        return min(self.left, PIECE_BYTES) or CHECKSUM_BYTES


class Snapshots:
    """The snapshots in progress.

    Args:
      start: starts an export. Raises OSError.
      send: sends a response with this status and payload.
      is_gone: whether the connection of a client has ended.
      epoch: the epoch of this process. It makes the ids of snapshots unique.
    """

    def __init__(
        self,
        start: Callable[[ExportOptions], Export],
        send: Callable[[Caller, int, bytes], None],
        flushes: Flushes,
        transfers: Transfers,
        *,
        is_gone: Callable[[bytes], bool],
        epoch: int,
        election_ticks: int,
    ) -> None:
        self._start = start
        self._send = send
        self._flushes = flushes
        self._transfers = transfers
        self._is_gone = is_gone
        self._wait_ticks = WAIT_ELECTIONS * election_ticks
        self._silence_ticks = SILENCE_ELECTIONS * election_ticks
        self._snapshots: dict[int, _Snapshot] = {}
        self._last_id = epoch << 32
        self._tick = 0

    def __len__(self) -> int:
        return len(self._snapshots)

    # ---- requests

    def principal_of(self, caller: Caller, request: pb.SnapshotRequest) -> Principal | None:
        """The user whose permissions a request needs. A gateway continues a snapshot with the node's token, but for the
        user who began it. So the stream outlives that user's token, and ends if the user loses the root role."""
        snapshot = self._snapshots.get(request.snapshot)
        is_node = caller.principal is not None and caller.principal.node
        if snapshot is None or not is_node or snapshot.order.member or request.cancel:
            return caller.principal
        owner = snapshot.principal
        return None if owner is None else owner._replace(began=owner.auth_revision)

    def read(self, caller: Caller, payload: bytes) -> None:
        """Respond to a SnapshotRequest, now or later. Raises KvorumError for the caller."""
        request = pb.SnapshotRequest.FromString(payload)
        if request.snapshot:
            self.request(caller, request)
        else:
            self.begin(caller, request)

    def begin(self, caller: Caller, request: pb.SnapshotRequest) -> None:
        """Register a new snapshot, start the flush that it needs, and respond with its ID. Raises the caller's error.

        `turn` starts the export when the flush has ended.
        """
        if not self._flushes.possible:
            raise self._no_space()
        self._end_abandoned()
        if request.member:
            self._end_earlier(request.member)
        same_kind = [other for other in self._snapshots.values() if bool(other.order.member) == bool(request.member)]
        if len(same_kind) >= (MEMBER_SNAPSHOTS_MAX if request.member else SIZES.exports):
            raise TOO_MANY
        mark = self._flushes.flush()
        if mark < request.applied:
            raise BEHIND
        # Nothing is applied. An initial member that has lost its disk looks like this until it meets a peer with data.
        if not mark:
            raise EMPTY
        order = ExportOptions(mark, request.member, tuple(request.have))
        self._last_id += 1
        self._snapshots[self._last_id] = _Snapshot(caller, order, self._tick)
        if order.member:
            self._transfers.sending(order.member)
        window = window_for(order.member)
        self._reply(caller, pb.SnapshotResponse(snapshot=self._last_id, window=window, version=version.ETCD))

    def request(self, caller: Caller, request: pb.SnapshotRequest) -> None:
        """Handle a request for a running snapshot: send its next piece, keep it alive, or cancel it."""
        snapshot = self._snapshots.get(request.snapshot)
        if snapshot is None or snapshot.owner != caller.identity:
            raise UNKNOWN
        snapshot.since = self._tick
        if request.cancel:
            self._end(request.snapshot)
            self._reply(caller, pb.SnapshotResponse())
        elif request.hold:
            self._reply(caller, pb.SnapshotResponse())
        elif len(snapshot.callers) >= window_for(snapshot.order.member):
            raise BUSY
        else:
            snapshot.callers.append(caller)
            self._advance(request.snapshot, snapshot)

    # ---- progress

    def turn(self) -> None:
        """Start exports whose flush has ended, and respond to requests whose data is ready."""
        if not self._snapshots:
            return
        durable = self._flushes.durable
        for id, snapshot in list(self._snapshots.items()):
            if snapshot.export is None and snapshot.failure is None and durable >= snapshot.order.mark:
                try:
                    snapshot.export = self._start(snapshot.order)
                except OSError as error:
                    self._fail(snapshot, _failed(f"could not be started: {error}"))
            self._advance(id, snapshot)

    def tick(self, tick: int) -> None:
        """End the snapshots of silent or disconnected clients, and fail those without disk space or a timely flush.

        Requests that have waited too long for their piece get an empty one.
        """
        self._tick = tick
        self._end_abandoned()
        if self._snapshots and not self._flushes.possible:
            self.abort_all(self._no_space())
        for id, snapshot in list(self._snapshots.items()):
            flushing = snapshot.export is None and snapshot.failure is None
            if flushing and tick - snapshot.begun >= self._silence_ticks:
                self._fail(snapshot, _failed("could not be started: the store was not written to its disk in time"))
                self._advance(id, snapshot)
            elif snapshot.callers and tick - snapshot.since >= self._wait_ticks:
                while snapshot.callers:
                    self._send_piece(snapshot, pb.SnapshotResponse(version=version.ETCD))
            elif not snapshot.callers and tick - snapshot.since >= self._silence_ticks:
                self._end(id)

    def _no_space(self) -> errors.Unavailable:
        return errors.Unavailable(f"{NO_SPACE}: {remedy(self._flushes.lacking_bytes)}", Code.RESOURCE_EXHAUSTED)

    def _end_earlier(self, member: int) -> None:
        """End the snapshots that this member began earlier.

        A member fetches one snapshot at a time, but the connection of an earlier one may be stuck and look open.
        """
        for id, snapshot in list(self._snapshots.items()):
            if snapshot.order.member == member:
                self._end(id)

    def _end_abandoned(self) -> None:
        """End the snapshots of disconnected clients. Their slots would be lost until the silence timeout."""
        for id, snapshot in list(self._snapshots.items()):
            if self._is_gone(snapshot.owner):
                self._end(id)

    def abort_all(self, error: errors.KvorumError) -> None:
        """End all snapshots. Each client gets this error with its next request."""
        for id, snapshot in list(self._snapshots.items()):
            if snapshot.failure is None:
                self._fail(snapshot, error)
            self._advance(id, snapshot)

    # ---- pieces

    def _advance(self, id: int, snapshot: _Snapshot) -> None:
        """Send the pieces that are ready to the waiting callers. End the snapshot after its checksum or a failure."""
        self._read(snapshot)
        while snapshot.callers:
            if snapshot.failure is not None:
                self._end(id)
                return
            if snapshot.left is None or len(snapshot.buffer) < snapshot.wanted:
                return
            last = not snapshot.left  # all data has been sent, so this piece is the checksum
            snapshot.left = max(0, snapshot.left - len(snapshot.buffer))
            piece = snapshot.buffer
            snapshot.buffer = b""
            self._send_piece(
                snapshot, pb.SnapshotResponse(remaining_bytes=snapshot.left, blob=piece, version=version.ETCD)
            )
            if last:
                snapshot.complete = True
                self._end(id)
            else:
                self._read(snapshot)

    def _read(self, snapshot: _Snapshot) -> None:
        """Fill the snapshot's buffer with the next piece, as far as the export has produced it. This does not block.

        The export begins with its size, or with the reason why it has failed. A failure is recorded in the snapshot.
        """
        while snapshot.export is not None and snapshot.failure is None:
            missing = snapshot.wanted - len(snapshot.buffer)
            data = snapshot.export.read(missing) if missing else None
            if data is None:
                return
            snapshot.buffer += data
            if not data:
                self._fail(snapshot, _failed("has broken off"))
            elif snapshot.left is None and len(snapshot.buffer) == SIZE_BYTES:
                size = int.from_bytes(snapshot.buffer, "little")
                snapshot.buffer = b""
                if size == NO_SIZE:
                    reason = snapshot.export.read(_REASON_BYTES) or b""  # written together with the size
                    self._fail(snapshot, _failed(reason.decode("utf-8", "replace")))
                else:
                    snapshot.left = size

    def _send_piece(self, snapshot: _Snapshot, response: pb.SnapshotResponse) -> None:
        snapshot.since = self._tick
        self._reply(snapshot.callers.popleft(), response)

    def _reply(self, caller: Caller, response: pb.SnapshotResponse) -> None:
        self._send(caller, 0, response.SerializeToString())

    def _fail(self, snapshot: _Snapshot, error: errors.KvorumError) -> None:
        snapshot.failure = error
        snapshot.buffer = b""
        if snapshot.export is not None:
            snapshot.export.close()

    def _end(self, id: int) -> None:
        snapshot = self._snapshots.pop(id)
        error = UNKNOWN if snapshot.failure is None else snapshot.failure
        while snapshot.callers:
            self._send(snapshot.callers.popleft(), error.code, error.text.encode())
        if snapshot.export is not None and snapshot.failure is None:
            snapshot.export.close()
        if snapshot.order.member:
            self._transfers.sent(snapshot.order.member, complete=snapshot.complete)


def _failed(reason: str) -> errors.KvorumError:
    return errors.Unavailable(f"kvorum: the snapshot {reason}; see the node's log for details", Code.ABORTED)
