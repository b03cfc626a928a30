"""Decides whether a view is current.

    current ──(the watch's stream ends, or a change waits for LAG_SECONDS)──▶ stale ──(a stream is live)──▶ checking
       ▲                                                                                                      │
       └──(the view has applied everything up to that revision)── catching up ◀──(the read returns a revision)┘

A new stream proves nothing, because its member may lag or have no leader. So a *check*, a linearizable read, tells the
revision that the view must reach. While all is well, nothing is sent, and the view *rests*: it needs no timer, because
its watch delivers a response for each change and for the loss of its stream. Pure.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from kvorum.core.watch import State, Watch

LAG_SECONDS = 3.0
"""How long a change that the client has received may wait for the view, as behind a slow callback."""
RETRY_SECONDS = 0.5


@dataclass(slots=True)
class Check:
    """A linearizable read that began while `stream` was live, and had delivered everything up to `delivered`.

    Whoever sends the read, in any thread, sets `revision` or calls fail().
    """

    stream: int
    delivered: int
    revision: int | None = None
    retry_at: float = inf

    def fail(self, now: float) -> None:
        self.retry_at = now + RETRY_SECONDS


class Currency:
    """Whether the view that reads `watch` is current. `applied` is always the revision that the view shows.

    Any thread may call holds(). The view calls update() after each response and, unless it rests, several times within
    LAG_SECONDS.

    Args:
      is_current: the view begins as current, on the watch's present stream.
    """

    def __init__(self, watch: Watch, now: float, *, is_current: bool) -> None:
        self._watch = watch
        self._stream = watch.stream if is_current else None  # the stream on which the view has caught up
        self._check: Check | None = None
        self._fresh_at = now  # the view has applied every change that had arrived by then
        self._mark = (watch.changed, now)  # the next value of `_fresh_at`, once the view has reached that revision
        self._is_resting = False
        watch.tells_interruptions = True

    def holds(self, applied: int, now: float) -> bool:
        watch = self._watch
        return watch.state is State.LIVE and watch.stream == self._stream and not self._lags(applied, now)

    @property
    def has_gone_back(self) -> bool:
        """Whether the cluster has lost revisions that the watch had delivered, as after a restore."""
        check = self._check
        return check is not None and check.revision is not None and check.revision < check.delivered

    def update(self, applied: int, now: float) -> Check | None:
        """Take note of the view's progress. Returns a check if one is due. Only one is pending at a time."""
        self._measure_lag(applied, now)
        watch = self._watch
        stream = watch.stream
        if watch.state is not State.LIVE or stream == self._stream or self.has_gone_back:
            return None
        check = self._check
        if check is None or now >= check.retry_at or (check.revision is not None and check.stream != stream):
            self._check = Check(stream, watch.next - 1)
            return self._check
        if check.revision is not None and self._has_reached(check.revision, applied):
            self._stream = stream
            self._check = None
        return None

    def rest(self, applied: int, now: float) -> bool:
        """Begin to rest if the view is current and has applied every change. Returns whether it did."""
        self._is_resting = self.holds(applied, now) and applied >= self._watch.changed
        return self._is_resting

    def wake(self, now: float) -> None:
        """End the rest, if any, because a response has arrived. No change has waited until now."""
        if self._is_resting:
            marked, _ = self._mark
            self._mark = (marked, now)
            self._fresh_at = now
            self._is_resting = False  # last, for other threads

    def _has_reached(self, revision: int, applied: int) -> bool:
        """Whether the watch has delivered everything up to `revision`, and the view has applied it."""
        return self._watch.next > revision and applied >= min(revision, self._watch.changed)

    def _lags(self, applied: int, now: float) -> bool:
        return applied < self._watch.changed and not self._is_resting and now - self._fresh_at > LAG_SECONDS

    def _measure_lag(self, applied: int, now: float) -> None:
        """Advance `_fresh_at`. A view that still lags then has to catch up as on a new stream."""
        changed = self._watch.changed
        marked, marked_at = self._mark
        if applied >= marked:
            self._fresh_at = now if applied >= changed else marked_at
            self._mark = (changed, now)
        if self._lags(applied, now):
            self._stream = None
