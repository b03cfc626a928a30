"""Tracks the leases that are changed by entries which the lessor cannot apply yet, because a disk is slow.

    log   1 ........ applied ........ read index ........ last
                             |-------- announced ---------|

Raft *announces* such entries to this process before they may be applied (the message Upcoming). The lessor is the
leader's apply process, which answers all lease calls.

A lease call must see the state as of its read index: a lease whose revocation another member has acknowledged must not
be renewed. But a lease that no entry up to that index names is the same in the store already, so its calls need not
wait for the disk. Naming too many leases only delays their calls.

If the slow disk is a follower's, only a bound of the read index is known (cluster/raft/offers.py). The entries up to it
may never be committed, so what is known here holds for one term. Pure.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.log.entry import Entry, EntryKind
from storage.proposal_format import PROPOSAL_HEAD
from storage.requests.normalizer import normalize

_REQUESTS: Final[dict[int, Any]] = {
    Method.LEASE_GRANT: pb.LeaseGrantRequest,
    Method.LEASE_REVOKE: pb.LeaseRevokeRequest,
    Method.LEASE_EXPIRE: pb.LeaseExpire,
}
"""The request type of each method that begins or ends a lease.

Checkpoints are left out: they are the lessor's own, and its timer tracks those in flight.
"""


class Lookahead:
    def __init__(self) -> None:
        self._after = 0  # the known entries begin after this index
        self._last = 0  # the index of the last known entry
        self.unsettled: OrderedDict[int, int] = OrderedDict()
        """The IDs of the leases that announced but unapplied entries may grant or end.

        Each maps to the index of the last such entry, and they are in the order of those indexes.
        """

    def clear(self) -> None:
        self._after = 0
        self._last = 0
        self.unsettled.clear()

    def add(self, entries: Sequence[Entry]) -> None:
        """Note the leases that these announced entries name. After a gap in the indexes, earlier ones are forgotten."""
        if entries[0].index != self._last + 1:
            self._after = entries[0].index - 1
            self.unsettled.clear()
        self._last = entries[-1].index
        for entry in entries:
            self._scan(entry)

    def advance(self, applied: int) -> int:
        """Forget the entries up to index `applied`, and return the newest index as of which leases are known.

        Up to that index, no unapplied entry grants or ends a lease other than the `unsettled` ones.
        """
        unsettled = self.unsettled
        while unsettled and next(iter(unsettled.values())) <= applied:
            unsettled.popitem(last=False)
        # The announced entries help only if no unknown entry lies between them and the applied ones.
        return max(applied, self._last) if applied >= self._after else applied

    def _scan(self, entry: Entry) -> None:
        for method, start, end in records_of(entry):
            # This record names a new lessor, whose decisions may follow. So `advance` trusts no announced entry until
            # this one is applied.
            if method == Method.LEASE_LEAD:
                self._after = entry.index
            elif method in _REQUESTS:
                for lease in _leases_of(method, entry.data[start:end]):
                    self.unsettled[lease] = entry.index
                    self.unsettled.move_to_end(lease)


def records_of(entry: Entry) -> Iterator[tuple[int, int, int]]:
    """The method of each record of an entry, with the start and the end of its payload."""
    at = PROPOSAL_HEAD
    while entry.kind == EntryKind.NORMAL and at + wire.HEADER.size <= len(entry.data):
        size, method, _, _, _ = wire.HEADER.unpack_from(entry.data, at)
        at += wire.HEADER.size + size
        yield method, at - size, at


def _leases_of(method: int, payload: bytes) -> list[int]:
    kind = _REQUESTS[method]
    try:
        request = kind.FromString(normalize(kind, payload))
    except errors.Malformed:
        return []  # the store refuses it too
    return list(request.IDs) if method == Method.LEASE_EXPIRE else [request.ID]
