"""Decides what happens to the calls and streams that require a leader (metadata hasleader: true).

    the member                                        a new call    a stream, new or open
    has a leader                                      is served     is served
    is starting                                       waits         is served
    has had no leader for under an election timeout   waits         is served
    has had none for longer                           fails         is served
    is cut off (cluster/serving/availability.py)      fails         ends

Applications take the error "no leader" as final, so a member must not report it where etcd would not. etcd accepts no
client until it has had its first leader, and keeps a lost leader for at least an election timeout. kvorum opens its
port at once, and notices a crashed leader at once, just when that leader's clients arrive.

A member is *starting* while its raft process has had no contact with a leader, for at most START_SECONDS plus
START_ELECTIONS election timeouts. Further restarts of raft do not extend that time.

A Range waits for at most one election timeout. etcd's Go client then repeats it at the next member, whereas a longer
wait at a member that has started in a partition would use up its deadline.

The decision rests on raft's report in shared memory, so a restart of apply does not look like a lost leader. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.ipc.message_types import NEVER_IN_TOUCH, Status
from cluster.serving.availability import Availability

START_SECONDS: Final = 5.0
"""The part of a start that does not depend on the election timeout: the other members start and connect."""
START_ELECTIONS: Final = 5
"""The election timeouts that a starting member allows for its first election, including a split vote."""
_NO_REPORT: Final = Status(0, 0, 0, 0)


class HasLeader:
    """The state of the leadership as of the last update(), and the open streams that require a leader."""

    def __init__(self, election_ticks: int, tick_seconds: float) -> None:
        self._election_ticks = election_ticks
        self._start_ticks = round(START_SECONDS / tick_seconds) + START_ELECTIONS * election_ticks
        self._started_at: int | None = None  # the tick at which raft first reported that it has had no contact
        self.now = 0
        self.known = True
        """Whether this member knows a leader."""
        self.is_expected = False
        """Whether calls wait for a leader, if none is known."""
        self.ends_streams = False
        """Whether the streams that require a leader must end."""
        self._streams: dict[int, None] = {}

    def update(self, now: int, status: Status, availability: Availability) -> None:
        """Compute the attributes from raft's last report. `now` is the tick of this process."""
        self.now = now
        is_starting = self._update_start(now, status)
        is_just_lost = status.leaderless < self._election_ticks and not availability.is_raft_silent
        self.known = status.leader != 0
        self.is_expected = is_starting or is_just_lost
        self.ends_streams = availability.is_cut_off and not is_starting

    def _update_start(self, now: int, status: Status) -> bool:
        """Time the member's start. Returns whether it is still starting."""
        if status.leaderless < NEVER_IN_TOUCH:
            self._started_at = None
            return False
        if status == _NO_REPORT:  # raft still reads its WAL; if that takes long, the port refuses clients
            return True
        if self._started_at is None:
            self._started_at = now
        return max(now - self._started_at, status.age) < self._start_ticks

    @property
    def range_deadline(self) -> int:
        """The tick until which a Range that arrives now can wait for a leader."""
        return self.now + self._election_ticks

    def awaits_leader(self, stream: int) -> bool:
        """Whether the stream requires a leader, and it is too early to report that there is none."""
        return stream in self._streams and self.is_expected and not self.known

    def __len__(self) -> int:
        """The number of streams that need a leader."""
        return len(self._streams)

    def add(self, stream: int) -> None:
        """Register a stream that requires a leader."""
        self._streams[stream] = None

    def forget(self, stream: int) -> None:
        """Unregister a stream. Unknown streams are ignored."""
        self._streams.pop(stream, None)

    def pop_all(self) -> list[int]:
        """Unregister and return all streams."""
        ended = list(self._streams)
        self._streams = {}
        return ended
