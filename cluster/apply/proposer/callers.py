"""Callers: the clients and internal components that wait for responses. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from cluster.ipc.origins import Origin
from kvorum import wire


class Principal(NamedTuple):
    """The user on whose behalf a request runs, as authenticated at `auth_revision` of the users and roles.

    If `node` is true, a member itself makes the request, with unrestricted access. If the request continues a long
    operation, such as a lock call or a stream, `began` is the auth revision at which this user began it
    (cluster/ipc/owners.py). `has_password` says that the user has logged in with a password.
    """

    user: str
    auth_revision: int
    node: bool = False
    began: int = 0
    has_password: bool = False


@dataclass(init=False, slots=True, unsafe_hash=True)
class Caller:
    """A client's call that waits for its response. `identity` names the connection, and `id` the record.

    `principal` is None if permissions are not checked. `origin`, the client's address and protocol, is set for logins.
    With an audit log it is set for all clients. `payload` is the request, with an audit log and for a proposed login.
    For the metrics, `arrived` is the monotonic time at which a client request was admitted, and `read_only` marks a
    read-only Txn. `resendable` marks a write that the client can safely send to another member
    (cluster/apply/writes/client_sessions.py). `repeat` proposes the write again, if the store finds its auth revision
    old (cluster/apply/auth/revisions.py).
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
    repeat: Callable[[Caller], None] | None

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
        repeat: Callable[[Caller], None] | None = None,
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
        self.repeat = repeat


SHORT: Final = 0
LONG: Final = 1
RANGED: Final = 2
"""The lane of writes that touch a key range or revoke a lease.

A *lane* is a class of writes with its own limit on the work in flight (cluster/apply/writes/write_queue.py). LONG is
the lane of other transactions with many operations, and SHORT that of the rest.
"""


class Write:
    """A client's write that has been accepted, and waits to be proposed or applied.

    `session` is the record that names its client session, if it has one. `operations` is its number of operations.
    `lane` is SHORT, LONG or RANGED, and `shape` a finer class whose writes have similar costs
    (cluster/apply/writes/lanes.py).
    """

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
    """The caller of a physical compaction. It gets its response only when the compacted history has been deleted."""

    __slots__ = ()


class Confirmation(Caller):
    """A group of lease calls that wait until a read index has confirmed that this member leads.

    It is no client: `id` is the number of the group (cluster/apply/leases/lessor.py).
    """

    __slots__ = ()
