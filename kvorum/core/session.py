"""The client's session, in which a write can be sent again and is still applied once (docs/internals/protocol.md).

    none ──a write waits──▶ SessionOpen sent ──▶ open ──`session not found`──▶ none
      ▲                            │
      └──── paused ◀───────────────┘ the cluster refuses sessions: writes are sent once, without one

A write joins the session when it is first sent, and keeps its ID from then on. It is *in doubt* once an attempt has
ended without a definite outcome. A write that is not in doubt may leave its session and start again as a new one. A
write in doubt never does: it ends with its recorded result or as Ambiguous. Pure.
"""

from __future__ import annotations

from collections import deque

from kvorum import errors
from kvorum.core.call import Call
from kvorum.errors import KvorumError

SESSION_BYTES_MAX = 64
UNSUPPORTED_SECONDS = 10.0
"""How long writes go without a session after a cluster with older members has refused one."""
REFUSED_SECONDS = 1.0
"""How long writes go without a session after one was refused for a reason such as an alarm or a missing login. The
write itself then gets the proper error."""


class Session:
    """The session that new writes join, and its unfinished writes."""

    __slots__ = ("id", "paused_until", "writes")

    def __init__(self) -> None:
        self.id = b""
        """The ID of the session. Empty while there is none."""
        self.paused_until = 0.0
        self.writes: deque[Call] = deque()
        """The session's writes, in the order of their IDs. Finished writes are removed when they reach the front."""

    def acknowledgement(self) -> int:
        """The lowest ID of an unfinished write, or 0. It tells the cluster that it may forget the results of lower IDs.

        This also removes the finished writes from the front of `writes`, so it takes amortized O(1).
        """
        writes = self.writes
        while writes:
            first = writes[0]
            if not first.finished:
                return first.id
            writes.popleft()
        return 0

    def remove(self, call: Call) -> None:
        """Take a write that was certainly not applied out of its session. It gets a new ID when it is sent again."""
        if call.session == self.id:
            self.writes.remove(call)
        call.session = b""
        call.in_doubt = False

    def ended(self, id: bytes) -> None:
        """Forget the session `id`, which the cluster no longer knows, if it is the current one."""
        if id == self.id:
            self.id = b""
            self.writes.clear()

    def refused(self, error: KvorumError, now: float) -> None:
        """Send writes without a session for a while, because SessionOpen was refused with `error`."""
        unsupported = isinstance(error, errors.SessionsUnsupported) or error.code is errors.Code.UNIMPLEMENTED
        self.paused_until = now + (UNSUPPORTED_SECONDS if unsupported else REFUSED_SECONDS)


def ambiguous(error: KvorumError) -> KvorumError:
    """The Ambiguous error with which a write in doubt ends, after its last attempt has failed with `error`.

    `error` itself could suggest that the write was not applied, although an earlier attempt may have been.
    """
    if isinstance(error, errors.Ambiguous):
        return error
    if isinstance(error, errors.SessionNotFound):
        return errors.ResultNotKept()
    return errors.Ambiguous(f"kvorum: the write may have been applied, and its retry failed: {error.text}")
