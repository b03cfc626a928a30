"""Measures the round trips from a leader to the other members, with the rounds that its periodic heartbeats begin.

A *round* is a numbered set of heartbeats; a response names the round that it answers.

A member's distance is its shortest round trip in the last election timeout. Unlike the mean, that hardly grows with the
load. A member that has not responded in that time has none. Distances only choose among members, and any choice is
safe. Pure, except for the clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from cluster.raft.core import Raft


class _Heartbeat(NamedTuple):
    round: int
    sent_at: float
    round_trips: dict[int, float]


class Distances:
    """Times the responses to a leader's periodic heartbeats. `clock` returns seconds."""

    def __init__(self, core: Raft, clock: Callable[[], float]) -> None:
        self._core = core
        self._clock = clock
        self._heartbeats: deque[_Heartbeat] = deque(maxlen=core.config.election_ticks)  # the newest first

    def tick(self) -> None:
        """At a leader, give the core each member's shortest recent round trip, and start timing the new heartbeat. Call
        this after the core's tick, whose heartbeats are about to be sent."""
        core = self._core
        if core.leader != core.id:
            self._heartbeats.clear()
            return
        shortest: dict[int, float] = {}
        for heartbeat in self._heartbeats:
            for member, seconds in heartbeat.round_trips.items():
                shortest[member] = min(seconds, shortest.get(member, seconds))
        core.set_distances(shortest)
        self._heartbeats.appendleft(_Heartbeat(core.read_round, self._clock(), {}))

    def on_response(self, member: int, round: int) -> None:
        """Record the round trip of a member's first response to the periodic heartbeat of `round`. The rounds that
        reads have opened are not timed."""
        for heartbeat in self._heartbeats:
            if heartbeat.round <= round:
                if heartbeat.round == round and member not in heartbeat.round_trips:
                    heartbeat.round_trips[member] = self._clock() - heartbeat.sent_at
                return
