"""Logs cluster events: a new leader, the loss of the leader, and peers that become unreachable or return.

2026-11-23T07:38:10.123Z info  n1/raft: member 8e9e05c52164694d at http://10.0.0.2:2380 leads the cluster in term 7
2026-11-23T07:39:12.456Z warn  n1/raft: lost member 91bc3c398fb3c146 at http://10.0.0.3:2380: no message for 3.0 s
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.runtime import log

LINES = 20
"""The limit on log lines within a period of `SECONDS`, so that flapping members cannot flood the log. Lines about the
leader and lines about peers are counted separately."""
SECONDS = 60.0


class ClusterLog:
    """Logs changes of the leader and of the peers' reachability. `own` is this member's id. A peer counts as lost after
    `reach_ticks` ticks of `tick_seconds` without a message."""

    def __init__(self, own: int, reach_ticks: int, tick_seconds: float) -> None:
        self._own = own
        self._reach_ticks = reach_ticks
        self._silence = f"{reach_ticks * tick_seconds:.1f} s"
        self._leader = 0
        self._lost: dict[int, None] = {}
        self._known_since: dict[int, int] | None = None  # the tick at which each peer was added; 0: before the start
        self._leaders, self._peers = (log.RateLimited(SECONDS, LINES) for _ in range(2))

    def leader(self, leader: int, term: int, urls: Mapping[int, str]) -> None:
        """Log a change of the leader. `leader` is 0 if none is known."""
        before = self._leader
        self._leader = leader
        if leader == before:
            return
        if leader:
            subject = "this member" if leader == self._own else f"member {leader:x} at {urls.get(leader, '?')}"
            self._leaders.info(f"{subject} leads the cluster in term {term}")
        elif before:
            subject = (
                "this member no longer leads" if before == self._own else f"the leader, member {before:x}, is lost"
            )
            self._leaders.warn(f"{subject}: there is no leader in term {term}")

    def peers(self, urls: Mapping[int, str], reachable: Mapping[int, bool], tick: int) -> None:
        """Log the peers whose reachability has changed. `tick` counts from the start of this process."""
        # Note since when each peer has been a member, so that a new one gets `reach_ticks` for its first message.
        known = dict.fromkeys(urls, 0) if self._known_since is None else self._known_since
        self._known_since = known = {peer: known.get(peer, tick) for peer in urls}
        self._lost = {peer: None for peer in self._lost if peer in urls}
        for peer, is_reachable in reachable.items():
            if is_reachable and peer in self._lost:
                del self._lost[peer]
                self._peers.info(f"member {peer:x} at {urls[peer]} is back")
            elif not is_reachable and peer not in self._lost and tick - known[peer] > self._reach_ticks:
                self._lost[peer] = None
                self._peers.warn(f"lost member {peer:x} at {urls[peer]}: no message for {self._silence}")
