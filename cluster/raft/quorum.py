"""Majorities of voters.

Any two majorities have a member in common. Elections, commits and confirmed reads depend on this alone. All of them
count votes here, so that the rules for joint configurations are in one place. Pure.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping
from enum import Enum


class VoteResult(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


class Voters:
    """A set of voters that decides by majority. An empty set decides nothing: it wins no election and agrees on 0.

    With `outgoing` voters the configuration is joint (Ongaro's dissertation, 4.3): a majority of each set must agree.
    The voters are then the members of both sets.
    """

    __slots__ = ("_all", "_fingerprint", "_majority", "_outgoing", "incoming", "joint")

    def __init__(self, ids: tuple[int, ...], outgoing: tuple[int, ...] = ()) -> None:
        self.incoming = tuple(sorted(set(ids)))
        """The voters, without those that only belong to the outgoing half of a joint configuration."""
        self._majority = len(self.incoming) // 2 + 1
        self._outgoing = Voters(outgoing) if outgoing else None
        self.joint = bool(outgoing)
        self._all = tuple(sorted({*ids, *outgoing})) if outgoing else self.incoming
        self._fingerprint = 0

    def __iter__(self) -> Iterator[int]:
        """Iterate over the voters in ascending order."""
        return iter(self._all)

    def __contains__(self, id: object) -> bool:
        return id in self._all

    def __len__(self) -> int:
        return len(self._all)

    @property
    def enough_others(self) -> int:
        """How many other voters are certainly a majority together with any one voter. In a joint configuration, all
        others are counted as needed."""
        return len(self._all) - 1 if self.joint else len(self._all) // 2

    @property
    def fingerprint(self) -> int:
        """A hash of 56 bits, by which two members tell whether they count the same voters."""
        if not self._fingerprint:
            outgoing = () if self._outgoing is None else self._outgoing.incoming
            ids = b"".join([id.to_bytes(8) for id in (*self.incoming, 0, *outgoing)])
            self._fingerprint = int.from_bytes(hashlib.blake2b(ids, digest_size=7).digest())
        return self._fingerprint

    def is_majority(self, members: Collection[int]) -> bool:
        """Whether the voters among `members` are a majority."""
        count = 0
        for id in self.incoming:
            count += id in members
        return count >= self._majority and (self._outgoing is None or self._outgoing.is_majority(members))

    def quorum_value(self, values: dict[int, int]) -> int:
        """The highest value that a majority has reached. A voter without a value has 0. Other members don't count."""
        reached = sorted([values.get(id, 0) for id in self.incoming])
        quorum_value = reached[-self._majority] if reached else 0
        return quorum_value if self._outgoing is None else min(quorum_value, self._outgoing.quorum_value(values))

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """The outcome of a vote: WON if a majority has voted yes, LOST if no majority can do so any more,
        or else PENDING."""
        granted = 0
        refused = 0
        for id in self.incoming:
            vote = votes.get(id)
            if vote is not None:
                granted += vote
                refused += not vote
        if refused > len(self.incoming) - self._majority:
            return VoteResult.LOST
        vote_result = VoteResult.WON if granted >= self._majority else VoteResult.PENDING
        if self._outgoing is None:
            return vote_result
        other = self._outgoing.vote_result(votes)
        # A joint vote is won if both sets have voted yes, and lost if either has refused.
        return other if vote_result is VoteResult.WON or other is VoteResult.LOST else vote_result
