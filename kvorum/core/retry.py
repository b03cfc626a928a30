"""Decides whether a call that got an error is sent again. For writes in a session, this is the table in
docs/internals/protocol.md. Pure."""

from __future__ import annotations

from kvorum import errors
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call
from kvorum.core.connection import Connection
from kvorum.core.login import Login, renews
from kvorum.core.session import Session
from kvorum.errors import Code, KvorumError


class RetryPolicy:
    """Each method puts the failed calls back into the backlog, as waiting or as finished."""

    def __init__(self, backlog: Backlog, session: Session, login: Login | None) -> None:
        self._backlog = backlog
        self._session = session
        self._login = login

    def call_failed(self, connection: Connection, call: Call, error: KvorumError, now: float, recorded: bool) -> None:
        """`recorded`: the session has recorded the error, so it is the outcome of all attempts of this write."""
        if recorded:
            call.in_doubt = False
        if self._may_renew(connection, error):
            if recorded and call.session:  # the same ID would return the same error
                self._session.remove(call)
            self._send_with_new_token(connection, call, error, now)
        elif recorded:
            self._backlog.finish(call, error)
        elif call.session:
            self._write_failed(call, error, now)
        elif call.idempotent and error.code is Code.UNAVAILABLE:
            self._backlog.retry(call, error, now)
        else:
            self._backlog.finish(call, error)

    def open_failed(self, connection: Connection, error: KvorumError, now: float) -> None:
        """SessionOpen has failed. The writes that wait for it have not been applied, whatever the error."""
        backlog = self._backlog
        renew = self._may_renew(connection, error)
        if not (renew or error.code is Code.UNAVAILABLE or isinstance(error, errors.TooManyRequests)):
            self._session.refused(error, now)
            backlog.release_held()
            return
        if isinstance(error, errors.Ambiguous):
            error = errors.Unavailable(f"kvorum: the write was not sent: no session could be opened: {error.text}")
        held, backlog.held = backlog.held, []
        for call in held:
            if renew:
                self._send_with_new_token(connection, call, error, now)
            elif error.code is Code.UNAVAILABLE:
                backlog.retry(call, error, now, now - connection.open_sent_at)
            else:
                backlog.finish(call, error)

    def _write_failed(self, call: Call, error: KvorumError, now: float) -> None:
        backlog = self._backlog
        if isinstance(error, errors.Ambiguous) and error.code is Code.UNAVAILABLE:
            call.in_doubt, call.renewed = True, False
            backlog.retry(call, error, now)
        elif isinstance(error, errors.NoLeader):
            # A definite error is better than an attempt that the deadline cuts short, which would be ambiguous.
            backlog.retry(call, error, now, (now - call.submitted_at) / (call.attempts + 1))
        elif isinstance(error, errors.TooManyRequests) and call.in_doubt:
            backlog.retry(call, error, now)
        elif isinstance(error, errors.SessionNotFound):
            self._session.ended(call.session)
            if call.in_doubt:
                backlog.finish(call, error)
            else:
                backlog.retry(call, errors.Unavailable(error.text), now)
        else:
            backlog.finish(call, error)

    def _may_renew(self, connection: Connection, error: KvorumError) -> bool:
        """Whether a request that was refused with `error` may succeed after a new login."""
        if self._login is None:  # the node may identify the user by its CURVE key
            return isinstance(error, errors.AuthOldRevision)
        return renews(error, connection.token or b"")

    def _send_with_new_token(self, connection: Connection, call: Call, error: KvorumError, now: float) -> None:
        """Log in again and send the call once more. That is safe, because this attempt was not executed."""
        partly_read = call.stream is not None and not call.idempotent
        if partly_read or (call.renewed and not call.in_doubt):
            self._backlog.finish(call, error)
            return
        if self._login is not None:
            self._login.refused(connection.token or b"")
        if call.renewed:  # only a recorded result can settle a write in doubt, so keep trying
            self._backlog.retry(call, error, now)
        else:
            call.renewed, call.error = True, error
            self._backlog.outbox.append(call)
