"""Callers: the clients and internal components that wait for responses. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.ipc.origins import Origin
from kvorum import wire


class Principal(NamedTuple):
    """The user on whose behalf a request runs, as of this revision of the auth store. If `node` is true, a member
    itself makes the request, with unrestricted access. If the request continues a running operation, `began` is the
    auth revision at which this user began it (cluster/ipc/owners.py)."""

    user: str
    auth_revision: int
    node: bool = False
    began: int = 0


@dataclass(init=False, slots=True, unsafe_hash=True)
class Caller:
    """A client's call that waits for its response. `identity` names the connection, and `id` the record.

    `principal` is None if permissions are not checked. `origin` is set for logins. With an audit log it is set for all
    clients, and `payload` is the request. For the metrics, `arrived` is the monotonic time at which a client request
    was admitted, and `read_only` marks a read-only Txn. `resendable` marks a write that the client can safely send
    to another member (cluster/apply/writes/client_sessions.py).
    """

    identity: bytes
    id: int
    method: int
    principal: Principal | None
    origin: Origin | None
    payload: bytes
    arrived: float
    read_only: bool
    resendable: bool

    def __init__(
        self,
        identity: bytes,
        id: int,
        method: int,
        principal: Principal | None = None,
        origin: Origin | None = None,
        payload: bytes = b"",
        arrived: float = -1.0,
        read_only: bool = False,
        resendable: bool = False,
    ) -> None:
        self.identity = identity
        self.id = id
        self.method = method
        self.principal = principal
        self.origin = origin
        self.payload = payload
        self.arrived = arrived
        self.read_only = read_only
        self.resendable = resendable


SHORT: Final = 0
LONG: Final = 1
RANGED: Final = 2
"""The lane of writes that touch a range. SHORT and LONG are the other lanes (cluster/apply/writes/write_queue.py)."""


class Write:
    """An admitted write. `session` is the session record that covers it. Writes of one `shape` have similar costs."""

    def __init__(
        self, caller: Caller, payload: bytes, session: wire.Record | None, operations: int, lane: int, shape: int
    ) -> None:
        self.caller = caller
        self.payload = payload
        self.session = session
        self.operations = operations
        self.lane = lane
        self.shape = shape
        self.tick = 0  # of its arrival


class AfterSweep(Caller):
    """The caller of a physical compaction. It gets its response when the sweep has deleted everything."""

    __slots__ = ()


class Confirmation(Caller):
    """A group of lease calls that wait until a read index has confirmed that this member leads.

    It is no client: `id` is the number of the group (cluster/apply/leases/lessor.py).
    """

    __slots__ = ()
