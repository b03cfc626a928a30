"""Collects the writes of one turn of the event loop into log entries, and says whether they fit into their lane
(write_queue.py).

A *lane* is a class of writes (short, long, or touching a key range) with its own limit on the *cost* in flight. The
cost estimates the work of applying a write, in units of about one operation.

An entry is applied at once, so it is ended at ENTRY_COST or ENTRY_BYTES. If auth is enabled, an ActFor record precedes
each user's writes. A client's session record becomes an InSession record, which puts the following writes into that
client's session, so that each is applied only once. NO_SESSION ends its effect before writes without a session. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.apply.proposer.callers import RANGED, SHORT, Caller, Principal, Write
from cluster.apply.proposer.proposals import Load
from cluster.apply.proposer.raft_client import RaftClient
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.state.session_writes import NO_SESSION, in_session

COST_SECONDS: Final = 0.000_01
COST_BYTES: Final = 2048
"""How many bytes of a request count as one unit of cost, like one operation or COST_SECONDS of applying."""
WINDOW = 4096
"""The limit for the total cost of each lane's writes in flight."""
RANGED_ENTRIES = 4
"""The most entries in flight with writes that touch a key range. Their cost is unknown until they are applied."""
ENTRY_COST = 512
ENTRY_BYTES = 1 << 20
_CALL: Final = int(Kind.CALL)


def act_for(principal: Principal) -> bytes:
    """The encoded ActFor record, which says that the following writes of an entry are made by this user."""
    request = pb.ActFor(user=principal.user, auth_revision=principal.auth_revision, node=principal.node)
    return wire.encode(Method.ACT_FOR, Kind.CALL, 0, 0, request.SerializeToString())


def _in_session(caller: Caller) -> bool:
    return caller.resendable and wire.DEFINITIONS[caller.method].in_session


class Entries:
    """Fills one log entry at a time with writes, and proposes it.

    An entry counts towards the most expensive lane of its writes. An entry of the ranged lane takes writes only from
    `add`, never from `add_batch`: the store may stop in the middle of it, and only Write objects can be queued again.
    """

    def __init__(self, raft: RaftClient) -> None:
        self._raft = raft
        self._proposals = raft.proposals
        self._records: list[bytes] = []
        self._callers: list[Caller] = []
        self._writes: dict[int, Write] = {}  # by the index of their caller
        self._size = 0
        self._cost = 0
        self._lane = SHORT
        self._user: Principal | None = None  # of the last write
        self._session: wire.Record | None = None

    def has_room(self, lane: int) -> bool:
        cost = self._proposals.costs[lane] + (self._cost if lane == self._lane else 0)
        return cost < WINDOW and (lane != RANGED or self._proposals.counts[lane] < RANGED_ENTRIES)

    def add_batch(self, batch: bytes, callers: list[Caller]) -> None:
        """Add a batch of encoded writes, which already begins with the records for their user and session."""
        self._extend(len(batch), len(callers) + len(batch) // COST_BYTES, alone=self._lane == RANGED)
        if self._callers and _in_session(self._callers[-1]) and not _in_session(callers[0]):
            self._records.append(NO_SESSION)
        self._records.append(batch)
        self._callers += callers
        self._user = None
        self._session = None

    def add(self, write: Write, cost: int) -> None:
        """Add a write with the expected `cost`, preceded by the records that switch to its session and its user."""
        # A ranged write must not join an entry that has writes from `add_batch`, which are in `_callers` only.
        self._extend(len(write.payload), cost, alone=write.lane == RANGED and len(self._callers) > len(self._writes))
        caller = write.caller
        session = write.session
        callers = self._callers
        records = self._records
        if session is None:
            if callers and _in_session(callers[-1]):
                records.append(NO_SESSION)
        elif session is not self._session:
            records.append(in_session(session.payload, session.id))
        if caller.principal is not None and caller.principal != self._user:
            self._user = caller.principal
            records.append(act_for(caller.principal))
        records.append(wire.encode(caller.method, _CALL, 0, caller.id, write.payload))
        self._writes[len(callers)] = write
        callers.append(caller)
        self._session = session
        self._lane = max(self._lane, write.lane)

    def _extend(self, size: int, cost: int, *, alone: bool) -> None:
        """Add a write's size and cost to the totals of the entry.

        First propose the current entry and begin a new one, if the write does not fit or `alone` says that it must not
        join the writes so far.
        """
        if alone or self._size + size > ENTRY_BYTES or self._cost + cost > ENTRY_COST:
            self.propose()
        self._size += size
        self._cost += cost

    def propose(self) -> None:
        """Propose the entry that is being filled, if it has a write, and begin a new one."""
        if self._callers:
            load = Load(self._cost, self._lane, self._writes)
            self._proposals.add(self._records, self._callers, self._raft.ticks, load=load)
            self._records = []
            self._callers = []
            self._writes = {}
            self._size = 0
            self._cost = 0
            self._lane = SHORT
            self._user = None
            self._session = None
