"""Clients that use leases. They grant, renew and revoke leases, attach keys and detach them, let leases expire, and ask
for the time that is left.

The cluster chooses the ids of some leases. For the others the clients choose from a few ids, which all of them use. The
keys are few and shared, too. So attaching, detaching, ending and granting race with each other. The clients record all
answers, and tests.simulation.lease_model checks them against the log.
"""

from __future__ import annotations

from typing import Any

from kvorum import etcd_pb2 as pb
from tests.checkers.history import Operation, Request
from tests.simulation.clients import Client
from tests.simulation.lease_model import FIRST_ID, KEYS

CHOSEN = (1, 2, -3)
"""An id may be any 64 bits except zero."""
WEIGHTS = {
    "grant": 3,
    "keep": 8,
    "put": 5,
    "move": 3,
    "detach": 2,
    "delete": 1,
    "lock": 2,
    "revoke": 1,
    "left": 3,
    "list": 1,
    "noise": 0,
}
TTLS = (0, 1, 2, 2, 3, 3, 4, 40, 1000)
"""Requested TTLs: below the minimum, short enough to expire during a run, and longer."""


class LeaseClient(Client):
    kind = b"lease client"
    first_id = FIRST_ID

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._chosen = CHOSEN[: self.habits.lease_ids]
        self._leases = list(self._chosen)
        """The leases that it knows, also ended ones."""

    def _answered(self, op: Operation) -> None:
        answer = op.answer
        if isinstance(answer, pb.LeaseGrantResponse) and answer.ID not in CHOSEN:
            self._leases.append(answer.ID)
        elif isinstance(answer, pb.LeaseKeepAliveResponse):
            self.world.seen["lease renewed" if answer.TTL > 0 else "lease found dead"] += 1
            if answer.TTL <= 0 and answer.ID not in CHOSEN and self.world.happens(0.7):
                self._leases[:] = [id for id in self._leases if id != answer.ID]
        elif isinstance(answer, pb.LeaseLeasesResponse) and answer.leases and len(self._leases) < 8:
            self._leases.append(self.world.rng.choice(answer.leases).ID)

    def _lease(self) -> int:
        """A lease that it knows. New ones are more likely."""
        known = self._leases
        return known[max(self.world.rng.randrange(len(known)), self.world.rng.randrange(len(known)))]

    def _leased_key(self) -> bytes:
        return KEYS + b"%d" % self.world.rng.randrange(self.habits.leased_keys)

    def _requests(self, kind: str) -> list[Request]:
        if kind != "reuse":
            return super()._requests(kind)
        # An id is used again while members still clean up behind the end of its last lease.
        rng = self.world.rng
        id = rng.choice(self._chosen)
        revoke, grant = pb.LeaseRevokeRequest(ID=id), pb.LeaseGrantRequest(ID=id, TTL=rng.choice(TTLS))
        put = pb.PutRequest(key=self._leased_key(), value=self._value(), lease=id)
        sequences: list[list[Request]] = [
            [revoke, grant],
            [grant, revoke],
            [grant, put, revoke],
            [grant, self._fill(id), revoke, grant],
        ]
        return rng.choice(sequences)

    def _fill(self, lease: int) -> pb.TxnRequest:
        """Attach several keys to a lease at one revision."""
        rng, count = self.world.rng, self.habits.leased_keys
        keys = [KEYS + b"%d" % number for number in rng.sample(range(count), rng.randint(1, count))]
        puts = [pb.PutRequest(key=key, value=self._value(), lease=lease) for key in keys]
        return pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])

    def _request(self, kind: str) -> Request:
        rng = self.world.rng
        key = self._leased_key()
        chance = rng.random()
        if kind == "grant":
            return pb.LeaseGrantRequest(
                ID=rng.choice(self._chosen) if chance < self.habits.shared else 0, TTL=rng.choice(TTLS)
            )
        if kind == "keep":
            return pb.LeaseKeepAliveRequest(ID=self._lease())
        if kind == "left":
            return pb.LeaseTimeToLiveRequest(ID=self._lease(), keys=chance < 0.7)
        if kind == "revoke":
            return pb.LeaseRevokeRequest(ID=self._lease())
        if kind == "list":
            return pb.LeaseLeasesRequest()
        if kind == "delete":
            return pb.DeleteRangeRequest(key=key, range_end=KEYS + b"9" if chance < 0.3 else b"")
        if kind == "fill":
            return self._fill(self._lease())
        if kind == "clear":
            below = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=KEYS, range_end=key))
            put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value(), lease=self._lease()))
            return pb.TxnRequest(success=[below, put] if chance < 0.5 else [put, below])
        if kind == "detach":
            return pb.PutRequest(key=key, value=self._value())
        if kind == "move":
            return pb.PutRequest(key=key, value=self._value(), lease=self._lease(), prev_kv=chance < 0.3)
        if kind == "put":
            if chance < 0.15:
                return pb.PutRequest(key=key, value=self._value(), ignore_lease=True)
            return pb.PutRequest(key=key, value=self._value(), lease=self._lease())
        return self._lock(key, self._lease())

    def _lock(self, key: bytes, lease: int) -> pb.TxnRequest:
        """As recipes do: put the key if it does not exist, or change it if another key belongs to the lease."""
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value(), lease=lease))
        look = pb.RequestOp(request_range=pb.RangeRequest(key=key))
        if self.world.happens(0.6):
            free = pb.Compare(key=key, target=pb.Compare.VERSION, version=0)
            return pb.TxnRequest(compare=[free], success=[put], failure=[look])
        other = self._leased_key()
        held = pb.Compare(key=other, target=pb.Compare.LEASE, lease=lease)
        bare = pb.RequestOp(request_put=pb.PutRequest(key=key, value=self._value()))
        return pb.TxnRequest(compare=[held], success=[put], failure=[bare])

    def _value(self) -> bytes:
        return b"t" + super()._value()
