"""Chooses the successor whenever a leader gives up the leadership on purpose and nobody has named one.

The leader refuses writes during a transfer, so health comes first. The voters are ranked by:

    1. health     it responds, has not reported that it can't lead, and keeps up with the log
    2. priority   --leader-priority
    3. distance   it has every committed entry, so it is among the fastest to acknowledge; then the round trip

A leader without a problem yields only to a strictly higher priority, so such moves form no cycle. The member must also
have responded and kept up without a break for a period in this term, its *probation*. Each attempt to yield to it
doubles its next probation, so a member that keeps crashing, or that fails to take over, disturbs the cluster less and
less. An orderly handover by that member, as for a restart, resets its probation.

Any choice is safe, because the successor must win an election. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

from cluster.raft.config import Config
from cluster.raft.log import Log
from cluster.raft.progress import Progress, ProgressState

READY_ENTRIES: Final = 1000
"""How many entries a member may be behind, and still count as able to take over at once."""
PROMPT_HEARTBEATS: Final = 2
"""The heartbeat intervals within which a healthy member responds, and acknowledges a committed entry."""
PROBATION_ELECTIONS: Final = 5
"""The initial probation, in election timeouts: how long a voter of higher priority must have responded and kept up
without a break before the leader yields to it."""
MEMORY_ELECTIONS: Final = 600
"""How long a member's doubled probation is remembered after the last attempt to yield the leadership to it, in election
timeouts. After that, the probation has its initial length again."""


class Succession:
    """Ranks the voters that could succeed this member as the leader. The object outlives the terms.

    In all methods, `voters` are the other voters, as the leader sees them, and a result of 0 means nobody.
    """

    def __init__(self, config: Config, log: Log) -> None:
        self._config = config
        self._log = log
        self._prompt_ticks = PROMPT_HEARTBEATS * config.heartbeat_ticks
        self._commits: deque[int] = deque([0], maxlen=config.election_ticks)  # at the last ticks, the newest first
        self._ticks = 0
        self._attempts: dict[int, tuple[int, int]] = {}  # by member: the last attempt's tick, and the next probation
        self.priorities: dict[int, int] = {}
        """The members' --leader-priority, by member id. Priorities of 0 are omitted."""
        self.unable: set[int] = set()
        """The other members that have reported that they can't lead."""

    def tick(self, voters: Mapping[int, Progress]) -> None:
        """Advance the time, and count for each voter how long it has been silent and how long it has been steady. A
        voter is steady if it has responded within an election timeout, has not reported that it can't lead, and has the
        entries that were committed an election timeout ago."""
        self._ticks += 1
        self._commits.appendleft(self._log.committed)
        for id, progress in voters.items():
            progress.silent_ticks += 1
            is_steady = self._is_active(progress) and id not in self.unable and progress.match >= self._commits[-1]
            progress.steady_ticks = progress.steady_ticks + 1 if is_steady else 0

    def on_disconnected(self, progress: Progress) -> None:
        """Count a member as silent until its next response, because it may have died."""
        progress.silent_ticks = max(progress.silent_ticks, self._prompt_ticks + 1)
        progress.steady_ticks = 0

    def best(self, voters: Mapping[int, Progress], transferee: int) -> int:
        """The highest ranked voter that has responded within an election timeout, even an unhealthy one. A leader that
        cannot continue hands over to it. `transferee`, the target of a pending transfer, ranks first
        while it is healthy."""
        return self._first(voters, transferee, self.priorities)

    def nearest(self, voters: Mapping[int, Progress]) -> int:
        """The best voter by health and distance alone, for a task other than leading, such as sending a snapshot."""
        return self._first(voters, 0, {})

    def _first(self, voters: Mapping[int, Progress], transferee: int, priorities: Mapping[int, int]) -> int:
        active = {id: progress for id, progress in voters.items() if self._is_active(progress)}
        ranks = [(self._rank(id, progress, transferee, priorities.get(id, 0)), id) for id, progress in active.items()]
        return max(ranks)[1] if ranks else 0

    def ready(self, voters: Mapping[int, Progress], transferee: int) -> int:
        """The successor of a leader that still serves: the best of the voters that can take over at once."""
        return self.best({id: progress for id, progress in voters.items() if self._is_ready(id, progress)}, transferee)

    def preferred(self, voters: Mapping[int, Progress]) -> int:
        """The voter to which a leader without a problem should yield: one with a higher priority that has passed its
        probation. Call `record_attempt` if a transfer follows."""
        own = self.priorities.get(self._config.id, 0)
        higher = [id for id in voters if self.priorities.get(id, 0) > own]
        return self.ready({id: voters[id] for id in higher if voters[id].steady_ticks >= self._probation_ticks(id)}, 0)

    def record_attempt(self, id: int) -> None:
        self._attempts[id] = (self._ticks, 2 * self._probation_ticks(id))

    def on_handed_over(self, leader: int) -> None:
        """Reset the probation of `leader`, which has just asked this member to take over, unless it has reported that
        it can't lead. A failing leader reports that before it hands over, so a handover without a report is a planned
        one, as for a restart."""
        if leader not in self.unable:
            self._attempts.pop(leader, None)

    def _probation_ticks(self, id: int) -> int:
        if id in self._attempts:
            tick, probation = self._attempts[id]
            if self._ticks - tick < MEMORY_ELECTIONS * self._config.election_ticks:
                return probation
        return PROBATION_ELECTIONS * self._config.election_ticks

    def _rank(self, id: int, progress: Progress, transferee: int, priority: int) -> list[float]:
        """The sort key of a candidate, the highest being the best.
        Every healthy voter ranks above every unhealthy one."""
        if not self._is_ready(id, progress) or not self._keeps_up(progress):
            return [0.0, float(id not in self.unable), float(self._responds(progress)), float(progress.match)]
        has_commit = progress.match >= self._log.committed
        return [1.0, float(id == transferee), float(priority), float(has_commit), -progress.distance]

    def _is_active(self, progress: Progress) -> bool:
        return progress.silent_ticks < self._config.election_ticks

    def _responds(self, progress: Progress) -> bool:
        return progress.silent_ticks <= self._prompt_ticks

    def _is_ready(self, id: int, progress: Progress) -> bool:
        is_close = self._log.committed - progress.match <= READY_ENTRIES
        return is_close and self._responds(progress) and id not in self.unable

    def _keeps_up(self, progress: Progress) -> bool:
        """Whether the member is sent new entries at once, and has those that were committed about PROMPT_HEARTBEATS
        heartbeats ago."""
        due = self._commits[min(self._prompt_ticks, len(self._commits)) - 1]
        return progress.state is ProgressState.REPLICATE and not progress.inflight.full and progress.match >= due
