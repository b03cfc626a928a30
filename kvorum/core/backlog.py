"""A client's calls that are on no connection: those that wait to be sent, and the finished ones.

A write is *in doubt* if an earlier attempt may have been applied. It can be sent again only in a *session*, in which
the cluster applies each write once (kvorum.core.session).

A write that an overloaded node has rejected stays *behind* the oldest write in flight, because the node has no more
space until it has completed one. If the cluster fails to serve that one too, it has stalled: another attempt could only
turn a definite error into an ambiguous one. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random

from kvorum import errors
from kvorum.core import backoff
from kvorum.core.call import Call, note_error
from kvorum.core.login import NEVER
from kvorum.core.session import ambiguous
from kvorum.errors import KvorumError


class Backlog:
    """The calls that wait to be sent, and the finished calls that the client has yet to collect.

    A call is in at most one of `outbox`, `retries`, `held` and `finished`.
    """

    __slots__ = ("_ahead", "_rng", "finished", "held", "outbox", "retries", "retry_at")

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.outbox: deque[Call] = deque()
        self.retries: list[tuple[float, Call]] = []
        self.retry_at = NEVER
        """The earliest time in `retries`."""
        self._ahead: dict[Call, Call] = {}  # for a call in `retries`, the call that it stays behind
        self.held: list[Call] = []
        """The writes that wait until the cluster has opened a session for them. Other calls may overtake them."""
        self.finished: deque[Call] = deque()

    def __len__(self) -> int:
        """The number of calls that wait."""
        return len(self.outbox) + len(self.retries) + len(self.held)

    def finish(self, call: Call, error: KvorumError) -> None:
        """End a call with an error. If an earlier attempt of a write may have been applied, the error is Ambiguous."""
        if not call.finished:
            call.error = ambiguous(error) if call.in_doubt else error
            call.finished = True
            self.finished.append(call)

    def fail_all(self, error: KvorumError) -> None:
        for call in [*self.held, *self.outbox, *(call for _, call in self.retries)]:
            self.finish(call, error)
        self.held.clear()
        self.outbox.clear()
        self._set_retries([])

    def retry(self, call: Call, error: KvorumError, now: float, needs: float = 0.0) -> None:
        """Schedule a call to be sent again after a backoff, or end it with `error` if its deadline is too near.

        `needs` is how many seconds the new attempt is expected to take. A write in doubt is always scheduled.
        """
        when = now + backoff.RETRY.seconds(call.attempts + 1, self._rng)
        # A write in doubt gets no early error, which could only be Ambiguous. expire() ends it at its deadline.
        if when + needs >= call.deadline and not call.in_doubt:
            self.finish(call, error)
            return
        note_error(call, error)
        call.attempts = min(call.attempts + 1, 16)
        self.retries.append((when, call))
        self.retry_at = min(self.retry_at, when)

    def keep_behind(self, call: Call, ahead: Call) -> None:
        """Send a call that retry() has scheduled only after `ahead` has ended. If that shows a stall, end the call."""
        if not call.finished:
            self._ahead[call] = ahead

    def release_retries(self, now: float) -> None:
        """Move the retries that are due to the outbox, except those that stay behind another call."""
        if now < self.retry_at:
            return
        due = [(call, self._ahead.pop(call, None)) for when, call in self.retries if when <= now]
        self._set_retries([item for item in self.retries if item[0] > now])
        for call, ahead in due:
            if ahead is None:
                self.outbox.append(call)
                continue
            assert call.error is not None
            if not ahead.finished:
                self.retry(call, call.error, now)
                self.keep_behind(call, ahead)
            elif _shows_stall(ahead, call.deadline - now):
                self.finish(call, call.error)
            else:
                self.outbox.append(call)

    def release_held(self) -> None:
        self.outbox.extendleft(reversed(self.held))
        self.held.clear()

    def expire(self, now: float, unreachable: Callable[[], KvorumError]) -> float:
        """End the calls whose deadline has passed. Returns the earliest deadline of the remaining calls.

        A write in doubt ends with DeadlineExceeded. Any other call gets the error of its last attempt or, without one,
        the error that `unreachable` returns.
        """
        for call in self.held:
            if call.deadline <= now and call.error is None:
                call.error = errors.Unavailable("kvorum: the write was not sent: the cluster opened no session in time")
        earliest = NEVER
        for call in [*self.held, *self.outbox, *(call for _, call in self.retries)]:
            if call.deadline > now:
                earliest = min(earliest, call.deadline)
            elif call.in_doubt:
                self.finish(call, errors.DeadlineExceeded())
            else:  # the error of an earlier attempt is more specific
                self.finish(call, call.error or unreachable())
        self.held = [call for call in self.held if not call.finished]
        waiting = [call for call in self.outbox if not call.finished]
        self.outbox.clear()
        self.outbox.extend(waiting)
        self._set_retries([item for item in self.retries if not item[1].finished])
        return earliest

    def _set_retries(self, retries: list[tuple[float, Call]]) -> None:
        self.retries = retries
        self.retry_at = min((when for when, _ in retries), default=NEVER)
        if self._ahead:
            self._ahead = {call: ahead for call, ahead in self._ahead.items() if not call.finished}


def _shows_stall(finished: Call, seconds_left: float) -> bool:
    """Whether the outcome of a call shows that the cluster will not serve another one within `seconds_left`.

    A cancellation or a shorter timeout is the application's choice, and says nothing about the cluster.
    """
    error = finished.error
    if error is None or isinstance(error, errors.Refused) or error.code is errors.Code.CANCELLED:
        return False
    if isinstance(error, errors.DeadlineExceeded):
        return finished.deadline - finished.submitted_at >= seconds_left
    return True
