"""Runs the slices of a read against the store, and sends its result. cluster/apply/reads/reader.py decides when.

A long read runs in *slices*, between which other clients are served. A `Scan` is such a read that has slices left. A
method's *route* says how it is served, and can name handlers of its own for reading and for responding.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.routes import CallHandler
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.store_health import StoreHealth
from kvorum import errors
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Result, Scan
from storage.state.alarms import CORRUPT
from storage.state.results import error_result


class StoreReads:
    """Runs reads against the store. `guard` raises an error if the caller may not read
    (cluster/apply/auth/guard.py)."""

    def __init__(self, session: Session, calls: Calls, guard: CallHandler, health: StoreHealth) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._guard = guard
        self._health = health
        self._replies = calls.replies
        self._routes = calls.routes
        self._metrics = calls.request_metrics
        self.clock: Callable[[], float] = session.clock

    def start(self, caller: Caller, payload: bytes) -> Result | Scan | None:
        """Check that the read is allowed, and run its first slice on the current state of the store.

        Returns the Result, or a Scan if more slices are needed. Returns None if the caller has been sent an error, or
        the method's handler responds itself.
        """
        keyspace = self._keyspace
        route = self._routes[caller.method]
        try:
            if (
                keyspace.alarms.corrupt
                and route.reads_data
                and keyspace.alarms.is_active(CORRUPT, self._raft.member_id)
            ):
                raise errors.Corrupt
            if keyspace.auth.on:
                self._guard(caller, payload)
            handler = route.read
            return keyspace.read(caller.method, payload, in_parts=True) if handler is None else handler(caller, payload)
        except errors.KvorumError as error:
            self._replies.fail(caller, error)
        except StoreDamaged as damage:
            self._replies.fail(caller, self._health.found(damage))
        return None

    def is_repeatable(self, caller: Caller) -> bool:
        """Whether the result of `start` can be dropped and made again.

        That excludes a route with its own read handler, which may have recorded that the result was sent.
        """
        return self._routes[caller.method].read is None

    def step(self, scan: Scan) -> Result | Scan:
        """Run the next slice of a scan. Returns its Result if it has ended or met damage, and otherwise the scan."""
        try:
            return scan.step() or scan
        except StoreDamaged as damage:
            error = self._health.found(damage)
            # Unless `scan.reads`, the scan builds the response to an applied write, so its error must not invite a
            # retry.
            return error_result(error if scan.reads else errors.TimedOut(), self._keyspace.revision)

    def record(self, caller: Caller, result: Result, began: float) -> None:
        """Record the duration of a finished read in the metrics. `began` is the time of its first slice."""
        self._metrics.read(caller.method, began, result.status == 0)

    def respond(self, caller: Caller, result: Result) -> None:
        handler = self._routes[caller.method].respond
        if handler is None:
            self._replies.reply(caller, result)
        else:
            handler(caller, result)
