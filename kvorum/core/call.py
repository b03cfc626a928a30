"""A call: one request of a client, and its outcome. kvorum.core.channel carries it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvorum.core.range_stream import Stream
from kvorum.errors import KvorumError
from kvorum.wire import Kind

__all__ = ["TIMEOUT_SECONDS", "Call"]

CALL = int(Kind.CALL)
OPEN = int(Kind.STREAM_OPEN)
TIMEOUT_SECONDS = 10.0
"""The default timeout of a call. It exceeds the server's 7 s, so that the server's more specific error arrives."""


def with_grace(timeout: float) -> float:
    """The total time limit of a method that waits up to `timeout` seconds for another client or an event.

    It adds a second for the method's own requests, and is at least 3 s, to outlast a change of leader.
    """
    return max(timeout + 1.0, 3.0)


def positive(seconds: float) -> float:
    """Return `seconds`. Raises ValueError if it is not positive."""
    if not seconds > 0:
        raise ValueError(f"a timeout is a positive number of seconds, not {seconds!r}")
    return seconds


class Call:
    """One request and its outcome.

    Once `finished` is true, either `error` is set or `reply` has the encoded response.
    """

    __slots__ = (
        "attempts",
        "callback",
        "deadline",
        "error",
        "finished",
        "id",
        "idempotent",
        "in_doubt",
        "kind",
        "method",
        "payload",
        "renewed",
        "reply",
        "session",
        "stream",
        "submitted_at",
        "token",
        "waiter",
    )

    def __init__(
        self,
        method: int,
        payload: bytes,
        deadline: float,
        callback: Callable[[Call], None] | None = None,
        *,
        idempotent: bool = False,
        stream: Stream | None = None,
    ) -> None:
        """Create a call that fails at the monotonic time `deadline`.

        Args:
          callback: called by the client when the call is finished.
          idempotent: the request may be sent twice.
          stream: the call reads the next part of this stream. Only the call that opens it is idempotent.
        """
        self.method = method
        self.payload = payload
        self.deadline = deadline
        self.callback = callback
        self.idempotent = idempotent
        self.stream = stream
        self.kind = CALL if stream is None else OPEN
        self.id = 0
        self.submitted_at = 0.0
        self.attempts = 0
        self.token = b""  # the auth token of its last attempt
        self.renewed = False  # whether it was sent again because its token was refused
        self.session = b""  # the exactly-once session in which this write was sent, if any (kvorum.core.session)
        self.in_doubt = False  # an earlier attempt of this write may have been applied
        self.finished = False
        self.reply = b""
        self.error: KvorumError | None = None
        self.waiter: Any = None  # the lock on which a thread of the synchronous client waits


def note_error(call: Call, error: KvorumError) -> None:
    """Keep the error to report if no further attempt is made. A call that was cancelled keeps its own."""
    if not call.finished:
        call.error = error
