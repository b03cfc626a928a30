"""Keeps copies of a proposal off the connection that has already taken it.

A proposal is a *batch* of writes from the apply process. Apply repeats a batch that has no result, because it cannot
know whether the batch was lost. A connection that has not ended has lost nothing, so a copy on it would only lengthen
the backlog that made the batch late.

The IDs of proposals ascend (cluster/replica/loop/request_ids.py), and a batch is never applied after a later one of its
process (cluster/apply/proposer/proposals.py). So the newest ID stands for all before it: each of those was either
taken too, or gets a new ID when the newest is applied.

The leader may still have dropped a batch, or its refusal may be lost. So apply learns that a copy was withheld, and
sends an empty batch after it. Pure.
"""

from __future__ import annotations

from typing import Final

_ID_MASK: Final = (1 << 64) - 1
_NUMBERS: Final = 1 << 39
"""How far an ID may be behind the newest one and still count as an earlier proposal of the same apply process. IDs wrap
around, and those of two apply processes are further apart than this."""


class ForwardedProposals:
    """The proposals that were sent on the present connection to one member."""

    def __init__(self) -> None:
        self._term = 0  # the term of the newest proposal; 0 if there is none
        self._newest = 0

    def is_copy(self, term: int, request_id: int) -> bool:
        return term == self._term and (self._newest - request_id) & _ID_MASK < _NUMBERS

    def record(self, term: int, request_id: int) -> None:
        self._term = term
        self._newest = request_id

    def forget(self) -> None:
        """Forget the proposals that were sent, so that they may be sent again. Call this when the connection has ended,
        or the member has refused a proposal."""
        self._term = 0
