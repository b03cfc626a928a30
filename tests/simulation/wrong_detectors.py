"""Mutants that take a live leader for a crashed one. They break no rule of safety, so test_failover.py finds them."""

from __future__ import annotations

from typing import Any

from cluster.raft.core import Raft
from cluster.raft.quorum import VoteResult
from cluster.replica.health.crash_detector import REFUSALS, CrashDetector
from cluster.replica.loop.raftd import Raftd


class _NeedsNoRefusal(CrashDetector):
    def _has_crashed(self, leader: int) -> bool:
        voters = self._core.voters
        return voters.vote_result({voter: voter not in self._refusals for voter in voters}) is VoteResult.WON


class _IgnoresOtherLinks(CrashDetector):
    def _has_crashed(self, leader: int) -> bool:
        return self._refusals[leader] >= REFUSALS


class _OtherDetector(Raftd):
    kind: type[CrashDetector]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._health._crashes.__class__ = self.kind


class TrustsAClosedConnection(_OtherDetector):
    """Gives the leader up as soon as the connection to it ends."""

    kind = _NeedsNoRefusal


class BlamesTheLeaderForAllLinks(_OtherDetector):
    """Gives the leader up although the connections to all other members have failed too."""

    kind = _IgnoresOtherLinks


class DecidesAlone(Raft):
    """Begins a new term on its own evidence, without a pre-vote."""

    def replace_leader(self) -> None:
        self._campaign(pre=False)
