"""Request ids that stay unique when the apply process restarts.

    apply (epoch e) ── request n ──▶ raft ── id of (e, n) ──────▶ core, leader
    apply (epoch e) ◀── reply n ──── raft ◀── the same id ─────── dropped if apply has another epoch by then

An *epoch* is a number that each new process of a data directory gets, and a *nonce* is a random number.

Each apply process numbers its proposals, read index requests and membership changes from 1. A reply can outlive the
process that made the request: it waits in the core or in a connection between members. If it were mistaken for a reply
to the successor's request of the same number, it would reject a batch that is then applied, or confirm reads with an
index from before their arrival. So the raft process adds the epoch of apply to each number. Peers return the 64 bits
unchanged, whatever their version. An old copy of the data directory repeats epochs, so the raft process also adds its
own nonce (cluster/datadir/epochs.py).

An id has 24 bits for the epoch and 40 for the number. Larger values wrap around without an error: an id repeats only
after 2**24 process starts, or if a process has made more than 2**40 requests of one type. Pure.
"""

from __future__ import annotations

from typing import Final

_NUMBER_BITS: Final = 40
_EPOCH_MASK: Final = (1 << 24) - 1
_ID_MASK: Final = (1 << 64) - 1


class RequestIds:
    """The ids of the requests of the apply process `epoch`."""

    def __init__(self, epoch: int, nonce: int) -> None:
        self._offset = ((epoch & _EPOCH_MASK) << _NUMBER_BITS) + nonce
        self._newest = 0

    def id_of(self, number: int) -> int:
        self._newest = max(self._newest, number)
        return (self._offset + number) & _ID_MASK

    def number_of(self, request_id: int) -> int:
        """The number of this process's request; 0 if the id is that of another process."""
        number = (request_id - self._offset) & _ID_MASK
        return number if number <= self._newest else 0
