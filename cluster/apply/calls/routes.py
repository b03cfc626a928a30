"""The row type of the method table (cluster/apply/methods.py)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.proposer.callers import Caller
from storage.keyspace import Result, Scan
from storage.state.permissions import Rights

CallHandler = Callable[[Caller, bytes], None]
StreamHandler = Callable[[Caller, int, bytes], None]
"""The second argument is the kind of the record."""
ReadHandler = Callable[[Caller, bytes], Result | Scan | None]
"""Returns None if it responds to the caller itself."""
PermissionCheck = Callable[[Rights, bytes], None]


class Route(NamedTuple):
    """What handles a method. A KvorumError raised by a handler or a check goes to the caller.

    By default, the store handles the method: a write is proposed, and a read goes to Keyspace.read.
    """

    call: CallHandler | None = None
    """Handles the request when it arrives. It responds, proposes an entry, or passes the request to Reader.add."""
    stream: StreamHandler | None = None
    """Handles every record of a streaming method, instead of `call`."""
    read: ReadHandler | None = None
    """Replaces Keyspace.read. It runs when the store is recent enough for the request. If it returns a large result
    or a Scan, it can run again later."""
    respond: Callable[[Caller, Result], None] | None = None
    """Receives the result of the read, instead of its caller."""
    prepare: Callable[[bytes], bytes] | None = None
    """Completes a write before it is proposed, so that applying it is deterministic."""
    check_call: PermissionCheck | None = None
    """Checks the request of a user without the root role when it arrives."""
    check_read: PermissionCheck | None = None
    """Checks the request of such a user when the store is read. Replaces the default check of KEYS and SELF."""
    reads_data: bool = False
    """The read is refused while a CORRUPT alarm names this member."""
    needs_current_store: bool = False
    """`call` is refused while the store is being rebuilt (cluster/apply/reads/recovery.py)."""
    needs_origin: bool = False
    """The client's address is recorded on arrival, because the client may disconnect before `read` runs."""


Routes = dict[int, Route]
"""By method."""
