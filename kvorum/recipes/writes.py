"""How a recipe resolves a write whose response is lost: it sends the write again.

Only a client session lets the cluster recognize a resent write. Without one, as over gRPC, each attempt is a write of
its own. An attempt without a response may have been applied, or may be applied after the recipe has gone on, as when a
paused member resumes. So each write must be harmless then:

    grant a lease               a spare lease has no keys, and expires
    revoke a lease              its ID is not used again
    put on the recipe's lease   is refused once the lease is revoked
    join on the caller's lease  the renewer deletes a key that comes late (kvorum.recipes.queue)
    enter a double barrier      uses up a ticket, and a ticket that comes late does not count (kvorum.recipes.barrier)
    change or delete a key      compares a revision of the key, which never returns

Nothing stops the late creation of a barrier's or a counter's key after its deletion, so these writes are sent once.
"""

from __future__ import annotations

import contextlib
from time import monotonic
from typing import Any

from kvorum._client.interfaces import Keeper, KeptLease
from kvorum._client.keeper import revocation
from kvorum._client.steps import PAUSE_SECONDS, CallDeadline, Grant, Pause, Steps
from kvorum.core import api
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import KeyRefused
from kvorum.errors import Ambiguous, Code, KvorumError, LeaseNotFound, Unavailable


class Write:
    """A write that is safe to repeat. resolve() sends it again if its response is lost."""

    def __init__(self, step: api.Request[Any] | Grant) -> None:
        self._step = step
        self.attempts = 0
        """How many times the write was sent, not counting the attempts that definitely failed."""
        self.doubt: Ambiguous | None = None
        """The first attempt's Ambiguous error, if it is unknown whether that attempt was applied. Otherwise None."""

    def resolve(self) -> Steps[Any]:
        """Send the write, repeat it while its outcome is unknown, and return the first response that arrives.

        If none arrives in time, raises the first attempt's Ambiguous error. If `doubt` is set after a return, an
        earlier attempt may have been applied too, and may be the reason why a transaction's comparison has failed.
        """
        began = monotonic()
        try:
            return (yield from self._attempt(self._step))
        except Ambiguous as error:
            self.doubt = error
        until = yield from resolving_until(self.doubt, began, self._step.timeout)
        while (left := until - monotonic() - PAUSE_SECONDS) > 0:
            yield Pause(PAUSE_SECONDS)
            try:
                return (yield from self._attempt(self._step._replace(timeout=left)))
            except LeaseNotFound:  # whatever an earlier attempt wrote has gone with the lease
                raise
            except (KvorumError, ClientClosed) as error:
                if not _is_transient(error):
                    raise self.doubt from error
        raise self.doubt

    def _attempt(self, step: api.Request[Any] | Grant) -> Steps[Any]:
        self.attempts += 1
        try:
            return (yield step)
        except KvorumError as error:
            if not isinstance(error, Ambiguous):
                self.attempts -= 1
            raise


def resolving_until(doubt: Ambiguous, began: float, timeout: float | None = None) -> Steps[float]:
    """The monotonic time until which to repeat a write that was sent at `began` and has failed with `doubt`.

    The timeout starts again, because noticing a member's failure can take most of it. Raises `doubt` if the timeout has
    passed already, or if the error is not that of a failed member or connection.
    """
    if not _is_transient(doubt) or monotonic() >= (yield CallDeadline(began, timeout)):
        raise doubt
    until: float = yield CallDeadline(monotonic(), timeout)
    return until


def _is_transient(error: Exception) -> bool:
    """Whether the error comes from a failed member or connection, so that a retry may succeed.

    etcd reports some of its shutdowns and dropped proposals as CANCELLED or UNKNOWN.
    """
    if isinstance(error, Ambiguous):
        return error.code in (Code.UNAVAILABLE, Code.CANCELLED, Code.UNKNOWN)
    return isinstance(error, Unavailable | KeyRefused) and error.code is Code.UNAVAILABLE


def end(keeper: Keeper, lease: KeptLease) -> Steps[None]:
    """Revoke a lease that the recipe has granted. If that fails or is interrupted, the lease renewer does it.

    An unreachable cluster is not an error.
    """
    lease.let_go()
    try:
        with contextlib.suppress(LeaseNotFound, ClientClosed):
            yield from Write(api.revoke_lease(lease.id)).resolve()
    except BaseException as error:
        keeper.finish(revocation(lease))
        if not isinstance(error, Unavailable | Ambiguous | KeyRefused):
            raise
