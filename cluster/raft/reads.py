"""Linearizable reads without a log entry (read index): their rounds, and the requests of followers.

    read arrives ─▶ waiting ─▶ `ready` opens a round for all that wait ─▶ heartbeats ─▶ a majority acks ────▶ read index
                       ▲                                                                                        ▲
    a leader that has not committed in its term leaves them here           the commit index when the round was opened

A leader can serve a read with any commit index that it had after the read arrived, if it was still the leader at some
moment after the read arrived (Ongaro's dissertation, 6.4). So a round counts only responses to heartbeats that were
sent after all of its reads had arrived. Rounds have ascending numbers. A heartbeat carries the newest number, and its
response confirms that round and all earlier ones. A read never joins a round that is already open. The heartbeats of a
round go only to enough members for a majority (leadership.py).

There are no lease-based reads, which trust a clock: a process that was paused would return stale data.

A follower sends its leader one request for all reads that wait. **The request also confirms the leader**, like a
heartbeat response: its sender was in the leader's term when it sent the request, after the reads had arrived. So if
there are three voters, the leader and the sender are a majority, and the leader responds at once. For a learner, or
with more voters, it opens a round.

The number of a request must be new, even across restarts: the response to a request from before a crash holds an index
from before the read. So the numbers start at a random value of 63 bits.

Every change of term or role drops everything here. Each read of this member ends exactly once: with an index or a
failure. Pure.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

READS_MAX = 4096
"""The limit on pending reads, each of which can cover many client requests. Further reads fail at once."""


class Read(NamedTuple):
    """A read of member `sender`, which identifies it by `context`."""

    sender: int
    context: int


class Round(NamedTuple):
    number: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    reads: list[Read]


class Forwarded(NamedTuple):
    """A request to the leader. It fails at the tick `deadline`."""

    deadline: int
    contexts: list[int]


class Reads:
    """The reads of one member, as leader (`open_round`, `confirm`) or follower (`forward`, `complete`, `expire`)."""

    def __init__(self, request: int) -> None:
        """Requests to the leader are numbered from `request` + 1; see the module docstring."""
        self._waiting: list[Read] = []
        self._rounds: deque[Round] = deque()
        self._forwarded: dict[int, Forwarded] = {}
        self._request = request
        self._count = 0
        self.round = 0
        """The newest round. It never restarts within a process, so no response can match a round of another term."""

    @property
    def waiting(self) -> bool:
        return bool(self._waiting)

    def add(self, sender: int, context: int) -> bool:
        """Returns False if there are too many reads already."""
        if self._count >= READS_MAX:
            return False
        self._count += 1
        self._waiting.append(Read(sender, context))
        return True

    def open_round(self, index: int) -> None:
        """Open a round for all waiting reads, whose read index is `index`. Send its heartbeats after this."""
        self.round += 1
        self._rounds.append(Round(self.round, index, self._waiting))
        self._waiting = []

    def confirm(self, number: int) -> list[tuple[Read, int]]:
        """A majority has confirmed round `number`. Returns the reads of all rounds up to it, with their indexes."""
        confirmed: list[tuple[Read, int]] = []
        while self._rounds and self._rounds[0].number <= number:
            _, index, reads = self._rounds.popleft()
            confirmed += [(read, index) for read in reads]
        self._count -= len(confirmed)
        return confirmed

    def forward(self, deadline: int) -> int:
        """Put all waiting reads into one request to the leader, which fails at the tick `deadline`. Returns its
        number."""
        self._request = (self._request + 1) & (1 << 64) - 1
        self._forwarded[self._request] = Forwarded(deadline, [read.context for read in self._waiting])
        self._waiting = []
        return self._request

    def requests(self) -> list[int]:
        """The numbers of the requests that await the leader's response."""
        return list(self._forwarded)

    def complete(self, request: int) -> list[int]:
        """Remove a request and return its contexts. Unknown and ended requests have none."""
        forwarded = self._forwarded.pop(request, None)
        if forwarded is None:
            return []
        self._count -= len(forwarded.contexts)
        return forwarded.contexts

    def expire(self, tick: int) -> list[int]:
        """Remove the requests whose deadline has come, and return their contexts."""
        expired: list[int] = []
        while self._forwarded:
            request, forwarded = next(iter(self._forwarded.items()))
            if forwarded.deadline > tick:
                break
            expired += self.complete(request)
        return expired

    def drop(self, id: int) -> list[int]:
        """Remove all reads. Returns the contexts of the local member, whose id is `id`."""
        dropped = [context for forwarded in self._forwarded.values() for context in forwarded.contexts]
        for round in self._rounds:
            dropped += [read.context for read in round.reads if read.sender == id]
        dropped += [read.context for read in self._waiting if read.sender == id]
        self._waiting = []
        self._rounds.clear()
        self._forwarded.clear()
        self._count = 0
        return dropped
