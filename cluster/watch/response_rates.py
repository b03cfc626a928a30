"""Decides whether the gRPC and JSON watchers of a range get a separate response for each revision.

etcd sends a watcher that keeps up one response for each revision, and programs rely on that. But a response costs the
gateway and the client several times as much as a further event in it. So revisions are merged while the watchers of a
range are due more than RESPONSES_PER_SECOND, whose cost would delay the writes on a small machine.

Each range has its own leaky bucket, so a crowd on one range does not affect the watchers of another. The bucket counts
the responses that are due, and not those that are sent. A steady overload therefore merges all the time. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.watch.range_index import Interval
from cluster.watch.streams import Bundle

RESPONSES_PER_SECOND = 20_000
"""The rate at which a bucket drains."""
BURST_RESPONSES = 2_000
"""The level up to which revisions stay separate, plus BURST_REVISIONS for each watcher. It covers concurrent writes."""
BURST_REVISIONS = 32
DELAY_SECONDS: Final = 0.5
"""The longest time over which the revisions of one delivery are assumed to have been written.

They accumulate while this process waits for a CPU, and that delay must not look like a higher rate.
"""
_PRUNE_SECONDS: Final = 1.0


class ResponseRates:
    """The buckets of the ranges that have changed lately."""

    def __init__(self) -> None:
        self._empty_at: dict[Interval[Bundle], float] = {}  # the time at which each bucket will have drained
        self._pruned_at = 0.0

    def admit(self, interval: Interval[Bundle], watchers: int, revisions: int, now: float) -> bool:
        """Count new revisions for the watchers of a range. Returns whether each may have its own response.

        `now` is in seconds.
        """
        earliest = now - DELAY_SECONDS
        if now - self._pruned_at >= _PRUNE_SECONDS:
            self._pruned_at = now
            self._empty_at = {key: at for key, at in self._empty_at.items() if at > earliest}
        burst = BURST_RESPONSES + BURST_REVISIONS * watchers
        empty_at = max(self._empty_at.get(interval, earliest), earliest)
        level = max((empty_at - now) * RESPONSES_PER_SECOND + watchers * revisions, 0.0)
        # The cap lets merging end soon after an overload, however long that has lasted.
        self._empty_at[interval] = now + min(level, 2.0 * burst) / RESPONSES_PER_SECOND
        return level <= burst
