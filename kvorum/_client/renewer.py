"""The background work of a client, sync or asyncio: it renews leases, watches holders' keys, and repeats cleanups.

A *holder* owns a key on a lease, such as that of a lock. An Ending tells it when the key or the lease is gone. A
*cleanup* is a request that is repeated in the background, such as a failed release of a lock.

    any thread ──(commands)──▶ the renewer's thread ──▶ a second client, with its own connections
                                        └──(Ending)──▶ waiters, and the application's callbacks in other threads

The thread and the second client start with the first lease, and end when they have been idle for a while, so a client
that the application has dropped leaves nothing behind. They run none of the application's code. So neither a
callback, a blocked event loop nor a large message delays a renewal, or the news of a loss (docs/internals/protocol.md,
C3 to C8). No method but join() waits or takes a mutex, so they are safe in signal handlers and after asynchronous
exceptions.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any

from kvorum import errors
from kvorum._client.interfaces import RenewerClient
from kvorum._client.wakeup import Bell
from kvorum._client.workers import Workers
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.call import Call
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.lease import Cleanup, HeldLease, KeepAlives, Renewal
from kvorum.results import WatchResponse

CALL_SECONDS = 3.0
"""The timeout of the calls other than renewals."""
EARLY_SECONDS = 0.1
"""How long before its deadline a lease is reported as lost, so that the application knows before it can expire."""
TURN_SECONDS = 0.02
"""How long the thread pauses after it has run commands. New ones accumulate meanwhile, so that many briefly held locks
cost only a few wake-ups."""
GUARD_SECONDS = 0.05
"""The delay before guard() watches a key, so that a briefly held lock needs no watch. No deletion is missed, because
the watch starts right after the revision at which the key was last seen."""
DENIED_SECONDS = 60.0
"""The delay before the next attempt to watch a key that the user may not read. That is no error, because a process that
only registers itself under a key needs no permission to read it."""
IDLE_SECONDS = 5.0
RETRY_SECONDS_MIN = 0.05
RETRY_SECONDS_MAX = 1.0


class Renewer:
    """Renews leases, watches the keys of holders and repeats cleanups, in a thread with a client of its own.

    Args:
      connect: creates that client.
    """

    def __init__(self, connect: Callable[[], RenewerClient]) -> None:
        self.orphaned: Callable[[], bool] = lambda: False
        """A function that tells whether the application can no longer use its client, as after its event loop was
        closed. The renewer then closes itself."""
        self._connect = connect
        self._commands: deque[Callable[[], object]] = deque()
        self._bell = Bell()
        self._running = threading.Lock()
        self._thread: threading.Thread | None = None
        self._closed = False
        self._endings: dict[Ending, None] = {}  # of the leases and keys that depend on the thread
        self._watch_starter = Workers("kvorum-guard", 1)
        # Only the thread uses these:
        self._keepalives = KeepAlives()
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._unanswered = 0
        self._client: RenewerClient

    def keep(self, lease: HeldLease) -> None:
        """Renew a lease until it is lost or given up."""
        self._depend(lease.ending)
        self._post(partial(self._keep, lease))
        lease.ending.listen(partial(self._post, lambda: self._keepalives.drop(lease)))

    def refreshed(self, lease: HeldLease, ttl: int, sent_at: float) -> None:
        """Record a renewal that the application has made."""
        if ttl <= 0:
            lease.ending.lose()
        elif not lease.ending.happened:
            lease.deadline = max(lease.deadline, sent_at + ttl)

    def guard(self, key: bytes, created: int, seen: int, ending: Ending) -> None:
        """Watch a key, and report its deletion to `ending` as a loss. The key still existed at the revision `seen`.

        If the watch fails, the key is read instead, and also counts as deleted if its create revision is not `created`.
        With `created` 0, any key of that name counts as the same one.
        """
        self._depend(ending)
        self._post(partial(self._guard_later, GUARD_SECONDS, key, created, seen, ending))

    def finish(self, cleanup: Cleanup) -> None:
        """Repeat a request, with backoff, until it has done its work or is no longer needed."""
        self._post(partial(self._clean, cleanup, RETRY_SECONDS_MIN))

    def close(self) -> None:
        """Stop the thread and its renewals. The leases are not revoked; each expires after its TTL."""
        self._closed = True
        self._bell.ring()
        self._end_all(Ending.give_up)

    @property
    def running(self) -> bool:
        return self._thread is not None

    def join(self) -> None:
        """Wait until the thread has closed its connections. Call close() first."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(CALL_SECONDS)

    def _depend(self, ending: Ending) -> None:
        """Register an ending that must be reported if the thread stops. Raises ClientClosed after close()."""
        self._endings[ending] = None
        ending.listen(lambda: self._endings.pop(ending, None))
        if self._closed:
            raise ClientClosed()

    def _end_all(self, end: Callable[[Ending], None]) -> None:
        """Call `end`, which is Ending.lose or Ending.give_up, for each lease and guarded key of this renewer.

        They end in the order of their registration, so a lease ends before the keys on it. The holder of a lock thus
        sees its lease end first, and counts the lock as lost.
        """
        for ending in list(self._endings):
            end(ending)

    def _post(self, command: Callable[[], object]) -> None:
        if self._closed:
            return
        self._commands.append(command)
        if self._thread is None:
            threading.Thread(target=self._run, name="kvorum-leases", daemon=True).start()
        self._bell.ring()

    # ---- the thread

    def _run(self) -> None:
        # Several threads may be started at once. A command that is posted while this one ends starts none.
        while self._commands and not self._closed and self._running.acquire(False):
            self._bell = Bell()  # a Bell made before a monkey patch, such as gevent's, would block all green threads
            self._thread = threading.current_thread()
            try:
                self._serve()
            except BaseException:
                self._end_all(Ending.lose)
                raise
            finally:
                self._thread = None
                self._running.release()

    def _serve(self) -> None:
        """Create the second client, and work until close(), or until there has been nothing to do for IDLE_SECONDS."""
        with contextlib.closing(self._connect()) as self._client:
            self._send(api.hello(), lambda _: None)  # connects before the first renewal is due
            busy_at = monotonic()
            while not self._closed:
                if self._commands or self._endings or self._timers or self._unanswered:
                    busy_at = monotonic()
                elif monotonic() >= busy_at + IDLE_SECONDS:
                    return
                self._turn()

    def _turn(self) -> None:
        """Report expired leases, run the commands and the due timers, send the due renewals, and wait for more work."""
        if self.orphaned():
            self.close()
            return
        for lease in self._keepalives.expired(monotonic() + EARLY_SECONDS):
            lease.ending.lose()
        commands = len(self._commands)
        for _ in range(commands):
            self._commands.popleft()()
        now = monotonic()
        while self._timers and self._timers[0][0] <= now:
            heapq.heappop(self._timers)[2]()
        for renewal in self._keepalives.due(now + EARLY_SECONDS):
            self._renew(renewal)
        # Wait for responses, or let more commands accumulate, or sleep until a renewal, a timer or a command is due.
        if self._unanswered:
            self._client.drive(TURN_SECONDS)
        elif commands:
            time.sleep(TURN_SECONDS)
        else:
            waits = [self._keepalives.wait(now + EARLY_SECONDS), self._timers[0][0] - now if self._timers else None]
            self._bell.wait(min([IDLE_SECONDS, *(wait for wait in waits if wait is not None)]))

    def _later(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (monotonic() + seconds, next(self._order), action))

    def _send(self, request: Request[Any], then: Callable[[Any], None]) -> None:
        """Submit a request, and later call `then` in this thread with the response or the error."""

        def finished(call: Call) -> None:
            self._unanswered -= 1
            try:
                outcome = call.error or api.read(request, call.reply)
            except errors.Ambiguous as malformed:
                outcome = malformed
            then(outcome)

        try:
            self._client.submit(
                request.method,
                request.payload,
                lambda call: self._post(partial(finished, call)),
                timeout=request.timeout,
                idempotent=request.idempotent,
            )
        except errors.Unavailable as too_many:
            then(too_many)
        else:
            self._unanswered += 1

    def _keep(self, lease: HeldLease) -> None:
        if (earlier := self._keepalives.add(lease)) is not None:  # the ID was granted again, so `earlier` has ended
            earlier.ending.lose()

    def _renew(self, renewal: Renewal) -> None:
        lease = renewal.lease
        sent_at = monotonic()

        def then(outcome: Any) -> None:
            if isinstance(outcome, errors.KvorumError):
                self._keepalives.failed(lease, monotonic() + EARLY_SECONDS)
            else:
                self._keepalives.answered(lease, outcome.TTL, sent_at)

        self._send(api.refresh_lease(lease.id, timeout=renewal.timeout), then)

    def _clean(self, cleanup: Cleanup, backoff: float) -> None:
        def then(outcome: Any) -> None:
            if not cleanup.done(outcome):
                self._later(backoff, partial(self._clean, cleanup, min(2 * backoff, RETRY_SECONDS_MAX)))

        if cleanup.needed():
            self._send(cleanup.request, then)

    def _guard_later(self, seconds: float, key: bytes, created: int, seen: int, ending: Ending) -> None:
        def start() -> None:
            if not ending.happened:
                self._watch_starter.submit(partial(self._watch, key, created, seen, ending))

        self._later(seconds, start)

    def _watch(self, key: bytes, created: int, seen: int, ending: Ending) -> None:
        """Start the watch that reports the deletion of a guarded key. Runs in a worker thread.

        After any failure, this is called again with `seen` 0, and reads the key before it watches it. So if watches do
        not work at all, the key is polled.
        """

        def again(seconds: float = 0.0 if seen else RETRY_SECONDS_MAX) -> None:
            self._post(partial(self._guard_later, seconds, key, created, 0, ending))

        def receive(response: WatchResponse | errors.KvorumError) -> None:
            if isinstance(response, errors.KvorumError):
                ending.forget(cancel)
                again()
            elif response.events:
                ending.lose()

        def cancel() -> None:
            self._post(lambda: client.cancel_watch(watch))

        client = self._client
        revision = seen
        if ending.happened:
            return
        try:
            if not revision:
                current = client.call(api.get_response(key, keys_only=True))
                if not current.kvs or created not in (0, current.kvs[0].create_revision):
                    ending.lose()
                    return
                revision = current.header.revision
            watch = client.add_watch_callback(key, receive, start_revision=revision + 1, filters=["noput"])
        except errors.PermissionDenied:
            again(DENIED_SECONDS)
        except errors.KvorumError:
            again()
        except RuntimeError:
            if not (self._closed or ending.happened):  # otherwise the client was closed meanwhile
                raise
        else:
            ending.listen(cancel)
