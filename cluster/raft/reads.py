"""Linearizable reads without a log entry (read index): their rounds, and the requests of followers.

    read arrives ─▶ waiting ─▶ `ready` opens a round for all that wait ─▶ heartbeats ─▶ a majority acks ────▶ read index
                       ▲                                                                                        ▲
    a leader that has not committed in its term leaves them here           the commit index when the round was opened

A leader can serve a read with any commit index that it had after the read arrived, if it was still the leader at some
moment after the read arrived (Ongaro's dissertation, 6.4). So a round counts only responses to heartbeats that were
sent after all of its reads had arrived. Rounds have ascending numbers. A heartbeat carries the newest number, and its
response confirms that round and all earlier ones. A read never joins a round that is already open. The heartbeats of a
round go only to enough members for a majority (leadership.py).

A leader may *offer* followers to commit entries by themselves (offers.py), so they can be ahead of its commit index. A
round therefore begins with a *bound*: the highest index that is committed or offered. An offer is *open* until the
leader has committed it too.

There are no lease-based reads, which trust a clock: a process that was paused would return stale data.

A follower sends its leader one request for all reads that wait. It ends with the leader's read index, or earlier, once
the follower has committed the leader's bound and a majority has confirmed the term for this request (read_indexes.py).

The number of a request must be new, even across restarts: the response to a request from before a crash holds an index
from before the read. So the numbers start at a random value of 63 bits.

Every change of term or role drops everything here. Each read of this member ends exactly once: with an index or a
failure. Pure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from cluster.raft.quorum import Voters

READS_MAX = 4096
"""The limit on pending reads, each of which can cover many client requests. Further reads fail at once."""


class Read(NamedTuple):
    """A read of member `sender`, which identifies it by `context`."""

    sender: int
    context: int


class Round(NamedTuple):
    number: int
    bound: int
    reads: list[Read]


class Forwarded:
    """A follower's pending request to the leader, for the reads in `contexts`. It fails at the tick `deadline`."""

    def __init__(self, deadline: int, contexts: list[int]) -> None:
        self.deadline: Final = deadline
        self.contexts: Final = contexts
        self.bound = 0
        """The bound that the leader has sent for this request; 0 until then."""
        self.voters: Voters | None = None
        """The voters of which a majority must confirm the term for the bound; None if the leader has counted one."""
        self.confirmers: list[int] = []
        """The other voters that have confirmed the term for this request."""


class Reads:
    """The reads of one member, as leader (`open_round`, `confirm`) or follower (`forward`, `complete`, `expire`)."""

    def __init__(self, request: int) -> None:
        """Number the requests to the leader from `request` + 1. A number must not repeat after a restart."""
        self._waiting: list[Read] = []
        self._rounds: deque[Round] = deque()
        self._forwarded: dict[int, Forwarded] = {}
        self._bounded: dict[int, Forwarded] = {}  # those of them that have a bound
        self._request = request
        self._count = 0
        self.round = 0
        """The number of the newest round. It never restarts within a process, so no response can match a round of
        another term."""

    @property
    def waiting(self) -> bool:
        return bool(self._waiting)

    @property
    def has_rounds(self) -> bool:
        return bool(self._rounds)

    @property
    def has_bounds(self) -> bool:
        return bool(self._bounded)

    def add(self, sender: int, context: int) -> bool:
        """Queue a read of member `sender` for the leader's next round, or for a follower's next request to the leader.
        Returns False if there are too many reads already."""
        if self._count >= READS_MAX:
            return False
        self._count += 1
        self._waiting.append(Read(sender, context))
        return True

    def open_round(self, bound: int) -> None:
        """Open a round for all waiting reads. No member has committed more than `bound` in this term. Send the round's
        heartbeats after this."""
        self.round += 1
        self._rounds.append(Round(self.round, bound, self._waiting))
        self._waiting = []

    def confirm(self, number: int, *, committed: int, reported: int) -> list[tuple[Read, int]]:
        """Remove and return the reads of the rounds up to `number`, which a majority has confirmed, each with its read
        index.

        A round whose bound is above `committed` keeps waiting, unless its number is at most `reported`: the last round
        in which all members with an open offer have told the leader how much of the log is on their disks.
        """
        confirmed: list[tuple[Read, int]] = []
        while self._rounds and self._rounds[0].number <= number:
            if self._rounds[0].bound > committed and self._rounds[0].number > reported:
                break
            _, bound, reads = self._rounds.popleft()
            confirmed += [(read, min(bound, committed)) for read in reads]
        self._count -= len(confirmed)
        return confirmed

    def up_to(self, number: int) -> list[tuple[Read, int]]:
        """The reads of the rounds up to `number`, with their bounds. They keep waiting."""
        return [(read, round.bound) for round in self._rounds if round.number <= number for read in round.reads]

    def abandon(self, number: int) -> list[Read]:
        """Remove and return the reads of the rounds up to `number`."""
        return [read for read, _ in self.confirm(number, committed=0, reported=number)]

    def forward(self, deadline: int) -> int:
        """Put all waiting reads into one request to the leader, which fails at the tick `deadline`. Returns the
        request's number."""
        self._request = (self._request + 1) & (1 << 64) - 1
        self._forwarded[self._request] = Forwarded(deadline, [read.context for read in self._waiting])
        self._waiting = []
        return self._request

    def requests(self) -> list[int]:
        """The numbers of the requests that await the leader's response."""
        return list(self._forwarded)

    def lacks_bound(self, request: int) -> bool:
        """Whether `request` is pending, and the leader has sent no bound for it."""
        return request in self._forwarded and request not in self._bounded

    def set_bound(self, request: int, bound: int, voters: Voters | None) -> None:
        """Record the bound that the leader has sent for a pending request, and the voters that have yet to confirm."""
        forwarded = self._forwarded.get(request)
        if forwarded is not None:
            forwarded.bound = bound
            forwarded.voters = voters
            self._bounded[request] = forwarded

    def add_confirmer(self, request: int, voter: int) -> None:
        """Record that `voter` has confirmed the term for a pending request."""
        forwarded = self._forwarded.get(request)
        if forwarded is not None and voter not in forwarded.confirmers:
            forwarded.confirmers.append(voter)

    def complete_up_to(self, committed: int, is_confirmed: Callable[[Forwarded], bool]) -> list[tuple[int, int]]:
        """Remove the requests whose bound is committed and confirmed. Returns their contexts, each with that bound."""
        covered = [
            (request, forwarded.bound)
            for request, forwarded in self._bounded.items()
            if forwarded.bound <= committed and is_confirmed(forwarded)
        ]
        return [(context, bound) for request, bound in covered for context in self.complete(request)]

    def complete(self, request: int) -> list[int]:
        """Remove a request and return its contexts. Unknown and ended requests have none."""
        forwarded = self._forwarded.pop(request, None)
        if forwarded is None:
            return []
        self._bounded.pop(request, None)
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
        """Remove all reads. Returns the contexts of those that the local member `id` has made itself, so that the
        caller can report them as failed."""
        dropped = [context for forwarded in self._forwarded.values() for context in forwarded.contexts]
        for round in self._rounds:
            dropped += [read.context for read in round.reads if read.sender == id]
        dropped += [read.context for read in self._waiting if read.sender == id]
        self._waiting = []
        self._rounds.clear()
        self._forwarded.clear()
        self._bounded.clear()
        self._count = 0
        return dropped
