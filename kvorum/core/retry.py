"""Decides whether a call that got an error is sent again.

In a *session* the cluster records the result of each write, so a write can be repeated and is still applied once
(kvorum.core.session). A write is *in doubt* if an earlier attempt may have been applied. The rules for such writes are
the table in docs/internals/protocol.md. Pure.
"""

from __future__ import annotations

import re

from kvorum import errors
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call, note_error
from kvorum.core.connection import Connection
from kvorum.core.login import Login, needs_login, renews
from kvorum.core.session import Session
from kvorum.errors import Code, KvorumError
from kvorum.wire import DEFINITIONS, Method

_GRPC_LIMIT = re.compile(r"\(\d+ vs\. (\d{1,19})\)")


def fails_over(error: KvorumError) -> bool:
    """Whether the error shows that its node cannot serve. Unhealthy has the same code, but is about the cluster."""
    return error.code is Code.UNAVAILABLE and not isinstance(error, errors.Unhealthy)


def _is_transient(error: KvorumError) -> bool:
    """Whether the error is about one member or a passing state, so that the client tries again by itself."""
    return fails_over(error) or isinstance(error, errors.TooManyRequests)


class RetryPolicy:
    """Decides what becomes of failed calls, and puts them back into the backlog, as waiting or as finished."""

    def __init__(self, backlog: Backlog, session: Session, login: Login | None) -> None:
        self._backlog = backlog
        self._session = session
        self._login = login

    def call_failed(self, connection: Connection, call: Call, error: KvorumError, now: float, recorded: bool) -> None:
        """Retry or finish a call that has failed with `error`.

        `recorded` means that the session has recorded the error, so it is the outcome of all attempts of this write.
        """
        if recorded:
            call.in_doubt = False
        if self._may_renew(call.token, error):
            if recorded and call.session:  # the same ID would return the same error
                self._session.remove(call)
            self._send_with_new_token(call.token, call, error, now)
        elif recorded:
            self._backlog.finish(call, error)
        elif call.session:
            self._write_failed(call, error, now)
        elif call.idempotent and _is_transient(error):
            self._backlog.retry(call, error, now)
        elif connection.may_be_etcd and _etcd_may_have_applied(call, error):
            self._backlog.finish(call, errors.also_ambiguous(type(error), error.text, error.code))
        elif _is_transient(error) and isinstance(error, errors.Unavailable) and _may_start_again(connection, call):
            self._retry_unapplied(call, error, now)
        else:
            self._backlog.finish(call, error)
        if isinstance(error, errors.TooManyRequests) and _is_write(call) and not call.in_doubt:
            oldest = next(iter(connection.pending.values()), None)
            if oldest is not None and oldest.id < call.id and _is_write(oldest):
                self._backlog.keep_behind(call, oldest)

    def open_failed(self, connection: Connection, error: KvorumError, now: float) -> None:
        """Handle a failed SessionOpen, for the writes that wait for it. None of them has been applied yet.

        After a refused token or a transient error they are retried. After any other they are sent without a session.
        """
        backlog = self._backlog
        token = connection.token or b""
        renew = self._may_renew(token, error)
        if not (renew or _is_transient(error)):
            self._session.refused(error, now)
            backlog.release_held()
            return
        if isinstance(error, errors.Ambiguous):
            error = errors.Unavailable(f"kvorum: the write was not sent: no session could be opened: {error.text}")
        held = backlog.held
        backlog.held = []
        for call in held:
            if renew:
                self._send_with_new_token(token, call, error, now)
            else:
                backlog.retry(call, error, now, now - connection.open_sent_at)

    def _write_failed(self, call: Call, error: KvorumError, now: float) -> None:
        """Retry or finish a write in a session, after an error that the session has not recorded as its result.

        It is retried after a transient error. If its session has ended, it starts again in a new one, unless it is in
        doubt: it could then be applied twice.
        """
        backlog = self._backlog
        if isinstance(error, errors.Ambiguous) and error.code is Code.UNAVAILABLE:
            call.in_doubt = True
            call.renewed = False  # the next refused token counts as its first
            backlog.retry(call, error, now)
        elif _is_transient(error):
            self._retry_unapplied(call, error, now)
        elif isinstance(error, errors.SessionNotFound):
            self._session.ended(call.session)
            if call.in_doubt:
                backlog.finish(call, error)
            else:
                backlog.retry(call, errors.Unavailable(error.text), now)
        else:
            backlog.finish(call, error)

    def _retry_unapplied(self, call: Call, error: KvorumError, now: float) -> None:
        """Retry a write whose last attempt has had no effect, if the next attempt can end before the deadline.

        A definite error is better than an attempt that the deadline cuts short, which would be ambiguous. The next
        attempt is expected to take as long as the average one so far.
        """
        self._backlog.retry(call, error, now, (now - call.submitted_at) / (call.attempts + 1))

    def _may_renew(self, token: bytes, error: KvorumError) -> bool:
        """Whether a request that was refused with `error` may succeed after a new login."""
        if self._login is None:  # the node may identify the user by its CURVE key
            return isinstance(error, errors.AuthOldRevision)
        return renews(error, token)

    def _send_with_new_token(self, refused: bytes, call: Call, error: KvorumError, now: float) -> None:
        """Repeat a call whose token `refused` was not accepted, after a new login if one is needed.

        That is safe, because this attempt was not executed. The new token can be outdated too by the time it arrives,
        so the call is repeated until its deadline. But it fails with `error` in two cases:

        - It reads a later part of a streamed range, which cannot be repeated.
        - It was already repeated, and a login cannot help. That is so if the application has supplied the token. It is
          also so for UserEmpty, which can be about the request itself. A write in doubt is repeated all the same, to
          learn its recorded result.
        """
        login = self._login
        needs_new_token = needs_login(error, refused)
        is_lasting = isinstance(error, errors.UserEmpty) or (needs_new_token and login is not None and login.is_given)
        partly_read = call.stream is not None and not call.idempotent
        if partly_read or (call.renewed and is_lasting and not call.in_doubt):
            self._backlog.finish(call, error)
            return
        if login is not None and needs_new_token:
            login.refused(refused)
        # The first repetition is sent at once, and later ones after a backoff.
        if call.renewed:
            self._backlog.retry(call, error, now)
        else:
            call.renewed = True
            note_error(call, error)
            self._backlog.outbox.append(call)


def _is_write(call: Call) -> bool:
    """Whether the call is an ordinary write. A read or a defragmentation waits in another queue of the node."""
    return not call.idempotent and call.method in DEFINITIONS and DEFINITIONS[call.method].in_session


def _may_start_again(connection: Connection, call: Call) -> bool:
    """Whether a call that is neither idempotent nor in a session is sent again after an attempt without effect.

    The next part of a stream or snapshot exists only at its node. etcd gets each write once, as from its own client.
    """
    return call.stream is None and call.method != Method.SNAPSHOT and not connection.may_be_etcd


def _etcd_may_have_applied(call: Call, error: KvorumError) -> bool:
    """Whether etcd may have applied the write despite this error, whose class normally means "not applied"."""
    if call.idempotent or call.stream is not None or call.method == Method.SNAPSHOT:
        return False
    if isinstance(error, errors.NoLeader):  # PromoteMember() waits for a leader again after a lost response
        return call.method == Method.MEMBER_PROMOTE
    if error.code is not Code.RESOURCE_EXHAUSTED or isinstance(error, errors.TooManyRequests):
        return False
    # gRPC has the same error text for an oversized request and an oversized response. If the request was within the
    # limit, the response was too large, so the request was executed.
    if limit := _GRPC_LIMIT.search(error.text):
        return len(call.payload) <= int(limit[1])
    return True  # etcd's quotaApplierV3 applies a put, a transaction or a grant, and then reports NoSpace
