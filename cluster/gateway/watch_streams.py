"""Watch streams at the gateway. The watch process serves them, and also ends them in good order.

    open ──dismiss──▶ ending ──the watch process sends its final notifications and the error──▶ ended
      └──────────────────┴────abort: it has exited, hangs, or accepts no more requests─────────▶ ended

A *bookmark* is a progress notification that the watch process has left here in advance. An abort sends the stream's
bookmarks in place of the final notifications (cluster/watch/dismissal.py). They must reach the *edge*, the gateway's C
code for client I/O, before it is given a further frame of the watch process, which could hold a later event. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.gateway.internal_calls import CONNECTION_LOST, InternalCalls
from cluster.gateway.outgoing import Outgoing
from cluster.gateway.responses import Responses
from cluster.ipc.shared_records import ACCEPTS_SHARED, BOOKMARK_HEAD
from cluster.runtime.stop_times import DISMISSAL_SECONDS
from kvorum import errors, wire
from kvorum.wire import Kind, Method


class WatchStreams:
    """The Watch streams of gRPC and JSON clients."""

    def __init__(
        self, outgoing: Outgoing, internal: InternalCalls, responses: Responses, clock: Callable[[], float]
    ) -> None:
        self._outgoing = outgoing
        self._internal = internal
        self._responses = responses
        self._clock = clock
        self.ids: dict[int, None] = {}
        self.ending: dict[int, tuple[float, errors.KvorumError]] = {}
        """The streams that the watch process was asked to end, the earliest first.

        Each has the time at which the gateway aborts it instead, and the error for its client.
        """
        self._bookmarks: dict[int, dict[int, bytes]] = {}  # by stream and watch id

    def begin(self, id: int, token: bytes) -> None:
        self.ids[id] = None
        self._to_watch(Kind.STREAM_OPEN, id, ACCEPTS_SHARED, self._internal.tokens["watch"].slot(token))

    def message(self, id: int, payload: bytes) -> None:
        self._to_watch(Kind.STREAM_MESSAGE, id, payload)

    def block(self, id: int, blocked: bool) -> None:
        """Pause or resume the stream when its client stops or resumes reading."""
        self._to_watch(Kind.STREAM_PAUSE if blocked else Kind.STREAM_RESUME, id)

    def _to_watch(self, kind: int, id: int, payload: bytes = b"", status: int = 0) -> None:
        self._outgoing.to_watch.append(wire.encode(Method.WATCH, kind, status, id, payload))

    def on_bookmark(self, id: int, payload: bytes) -> None:
        """Store a *bookmark*: a progress notification for one watch, to be sent if its stream is aborted.

        It lets the client resume at a revision that is not compacted. A payload with only the watch id removes it.
        """
        (watch_id,) = BOOKMARK_HEAD.unpack_from(payload)
        response = payload[BOOKMARK_HEAD.size :]
        if not response:
            self._bookmarks.get(id, {}).pop(watch_id, None)
        elif id in self.ids:
            self._bookmarks.setdefault(id, {})[watch_id] = response

    # ---- the end of a stream

    def dismiss(self, id: int, error: errors.KvorumError) -> None:
        """Ask the watch process to end the stream with `error`, unless it has been asked."""
        if id not in self.ending:
            self.ending[id] = self._clock() + DISMISSAL_SECONDS, error
            self._to_watch(Kind.STREAM_CLOSE, id, error.text.encode(), error.code)

    def dismiss_all(self, error: errors.KvorumError) -> None:
        if len(self.ending) < len(self.ids):
            for id in self.ids:
                self.dismiss(id, error)

    def abort_overdue(self) -> None:
        """Abort the dismissed streams that the watch process has not ended in time."""
        now = self._clock()
        overdue = []
        for id, (deadline, error) in self.ending.items():
            if deadline > now:
                break
            overdue.append((id, error))
        for id, error in overdue:
            self.abort(id, error)

    def abort(self, id: int, error: errors.KvorumError) -> None:
        """End the stream without waiting for the watch process."""
        self._to_watch(Kind.STREAM_CLOSE, id)
        self._end(id, error)

    def on_lost(self) -> None:
        """End all streams, because the watch process has exited or hangs."""
        for id in list(self.ids):
            self._end(id, self.ending[id][1] if id in self.ending else CONNECTION_LOST)

    def _end(self, id: int, error: errors.KvorumError) -> None:
        bookmarks = self._bookmarks.get(id, {})
        self.forget(id)
        for response in bookmarks.values():
            self._responses.send(id, response)
        self._responses.end(id, error.code, error.text)

    def cancel(self, id: int) -> None:
        """Close the stream of a client that no longer waits for it. Unknown ids are ignored."""
        if id in self.ids:
            self._to_watch(Kind.STREAM_CLOSE, id)
            self.forget(id)

    def forget(self, id: int) -> None:
        """Drop the state of a stream that has ended. Unknown ids are ignored."""
        self.ids.pop(id, None)
        self.ending.pop(id, None)
        self._bookmarks.pop(id, None)
