"""Serves reads, either at once or in slices.

    add  ──▶ the store is recent enough (read_index.py) ──▶ read
    read ──▶ the client has space for the response (calls/outbox.py) ──▶ first slice ──▶ more slices ──▶ response

A read that needs more than one slice of work continues in the next turns, a few slices per turn. It holds its whole
response in memory, so other reads of its client wait meanwhile. A hash needs little memory, but reads the whole store:
other hashes wait until it is done, while their clients' other reads continue. The response to a deletion of very many
keys is also built in slices, because the keys must be counted. No read waits for it.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.requests import parsed
from cluster.apply.calls.routes import CallHandler
from cluster.apply.reads.long_responses import LongResponses
from cluster.apply.reads.read_index import PendingReads, Read
from cluster.apply.session.builder import Session
from cluster.apply.session.callers import Caller
from cluster.apply.session.store_health import StoreHealth
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Result, Scan
from storage.state.alarms import CORRUPT
from storage.state.results import error_result

READS_MAX: Final = 100_000
READS_BYTES_MAX: Final = 64 << 20
SCANS_PER_TURN: Final = 4
HASHES_MAX = 100
"""The limit for hashes that wait for the running one."""
_HASHES = (Method.HASH, Method.HASH_KV)


class Reader:
    """`guard` raises an error if the caller may not perform a read (cluster/apply/auth/guard.py)."""

    def __init__(
        self, session: Session, calls: Calls, pending: PendingReads, guard: CallHandler, health: StoreHealth
    ) -> None:
        self.health = health
        self._keyspace, self._raft, self._pending = session.keyspace, session.raft, pending
        self._outbox, self._replies, self._metrics = calls.outbox, calls.replies, calls.request_metrics
        self._origins, self._routes, self.guard = calls.origins, calls.routes, guard
        self._long = LongResponses(calls.replies, calls.outbox)
        self._scans: deque[tuple[Caller, Scan, float]] = deque()  # with their start times
        self._hashing = False
        self._hashes: deque[tuple[Caller, bytes]] = deque()

    @property
    def busy(self) -> bool:
        """Whether the next turn can continue a read."""
        return bool(self._scans) or self._long.busy

    @property
    def scans(self) -> int:
        """The number of reads in progress that take several slices."""
        return len(self._scans)

    def add(self, caller: Caller, payload: bytes, *, serializable: bool = False) -> None:
        """Serve the read when the store is recent enough. Raises TooManyRequests."""
        pending = self._pending
        if (serializable or self._raft.is_single_member) and not pending.recovering:
            self.read(caller, payload)
        elif pending.waiting >= READS_MAX or pending.bytes + len(payload) > READS_BYTES_MAX:
            raise errors.TooManyRequests
        else:
            pending.add(Read(caller, payload, self._raft.ticks), serializable=serializable)

    def hash(self, caller: Caller, payload: bytes) -> None:
        """Hash or HashKV. The response describes this member's store, so it needs no read index."""
        parsed(wire.METHODS[Method(caller.method)].request, payload)
        self.add(caller, payload, serializable=True)

    def snapshot(self, caller: Caller, payload: bytes) -> None:
        """Start a snapshot, which is as recent as a serializable read, or continue one."""
        if parsed(pb.SnapshotRequest, payload).snapshot:
            self.read(caller, payload)
        else:
            self.add(caller, payload, serializable=True)

    def read(self, caller: Caller, payload: bytes, *, admitted: bool = False) -> None:
        """Serve the read from the current state of the store. Unless it is already `admitted`, it can be deferred in
        the outbox."""
        outbox, alarms, route = self._outbox, self._keyspace.alarms, self._routes[caller.method]
        if alarms.corrupt and route.reads_data and alarms.is_active(CORRUPT, self._raft.member_id):
            self._replies.fail(caller, errors.Corrupt())
            return
        if not (admitted or outbox.unlimited or outbox.may_read(caller, payload)):
            if not outbox.wait(caller, payload):
                self._replies.fail(caller, errors.TooManyRequests())
            return
        handler, began = route.read, self._metrics.clock()
        try:
            if self._keyspace.auth.on:
                self.guard(caller, payload)
            if handler is None:
                result: Result | Scan | None = self._keyspace.read(caller.method, payload, in_parts=True)
            else:
                result = handler(caller, payload)
        except errors.KvorumError as error:
            self._replies.fail(caller, error)
            return
        except StoreDamaged as found:
            self._replies.fail(caller, self.health.found(found))
            return
        if isinstance(result, Scan):
            self._scans.append((caller, result, began))
            if caller.method in _HASHES:
                self._hashing = True
            else:
                outbox.begin_scan(caller.identity)
        elif result is not None:
            self._metrics.read(caller.method, began, result.status == 0)
            self._respond(caller, result)
        else:
            self._metrics.streamed(caller.method)

    def on_disconnect(self, identity: bytes) -> None:
        """Drop the long responses to a client that has disconnected."""
        self._long.on_disconnect(identity)

    def _respond(self, caller: Caller, result: Result) -> None:
        if result.parts is not None and self._origins.accepts_parts(caller.identity, caller.id):
            self._long.begin(caller, result)
        else:
            self._replies.reply(caller, result)

    def finish(self, caller: Caller, scan: Scan) -> None:
        """Build the response to a write in slices."""
        self._scans.append((caller, scan, self._metrics.clock()))

    def turn(self) -> None:
        """Start the deferred reads that now have space for their responses, and continue a few long reads."""
        if not self._outbox.unlimited:
            for caller, payload in self._outbox.due():
                self.read(caller, payload, admitted=True)
        for _ in range(min(SCANS_PER_TURN, len(self._scans))):
            caller, scan, began = self._scans.popleft()
            result = self._step(scan)
            if result is None:
                self._scans.append((caller, scan, began))
                continue
            self._metrics.read(caller.method, began, result.status == 0)
            if scan.reads and caller.method not in _HASHES:
                self._outbox.end_scan(caller.identity)
            self._respond(caller, result)
            if caller.method in _HASHES:
                self._next_hash()
        self._long.turn()

    def _step(self, scan: Scan) -> Result | None:
        try:
            return scan.step()
        except StoreDamaged as found:
            error = self.health.found(found)
            # A write was applied, so its error must not invite a retry.
            return error_result(error if scan.reads else errors.TimedOut(), self._keyspace.revision)

    def read_hash(self, caller: Caller, payload: bytes) -> Result | Scan | None:
        """Start a hash, or queue it until the running one is done."""
        if not self._hashing:
            return self._keyspace.read(caller.method, payload)
        if len(self._hashes) >= HASHES_MAX:
            raise errors.TooManyRequests
        self._hashes.append((caller, payload))
        return None

    def _next_hash(self) -> None:
        self._hashing = False
        while self._hashes and not self._hashing:
            caller, payload = self._hashes.popleft()
            self.read(caller, payload, admitted=True)
