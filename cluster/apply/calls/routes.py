"""The row type of the method table (cluster/apply/methods.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.proposer.callers import Caller
from storage.keyspace import Result, Scan
from storage.state.permissions import Rights

CallHandler = Callable[[Caller, bytes], None]
StreamHandler = Callable[[Caller, int, bytes], None]
"""A handler for each record of a stream. Its arguments are the caller, the kind of the record, and the payload."""
ReadHandler = Callable[[Caller, bytes], Result | Scan | None]
"""A handler that performs a read, given the caller and the request. It returns None if it responds itself."""
PermissionCheck = Callable[[Rights, bytes], None]


class Route(NamedTuple):
    """The handlers and checks of one method. A KvorumError raised by any of them goes to the caller.

    By default, the store handles the method: a write is proposed, and a read goes to Keyspace.read.
    """

    call: CallHandler | None = None
    """Handles the request when it arrives. It responds, proposes an entry, or queues a read (Reader.add)."""
    stream: StreamHandler | None = None
    """Handles every record of a streaming method, instead of `call`."""
    read: ReadHandler | None = None
    """Performs the read instead of Keyspace.read, once the store is recent enough for the request.

    It can be called again for the same request, if its unfinished response was dropped for lack of memory.
    """
    respond: Callable[[Caller, Result], None] | None = None
    """Receives the result of the read, which is then not sent to the caller directly."""
    prepare: Callable[[bytes], bytes] | None = None
    """Rewrites the payload of a write before it is proposed, for example to choose a lease ID for all members."""
    check_call: PermissionCheck | None = None
    """Checks the request of a user without the root role when it arrives."""
    check_read: PermissionCheck | None = None
    """Checks the request of a user without the root role when the store is read. It replaces the default check that
    the user's permissions cover what the request touches (Access.KEYS and Access.SELF in kvorum.wire)."""
    reads_data: bool = False
    """Whether the method reads the member's data, and is therefore refused while a CORRUPT alarm names this member."""
    needs_current_store: bool = False
    """Whether `call` is refused while the store is being rebuilt (cluster/apply/reads/recovery.py)."""
    needs_origin: bool = False
    """Whether the client's address is recorded on arrival, because the client may disconnect before `read` runs."""


Routes = dict[int, Route]
"""The method table: the route of each method, by its number."""
