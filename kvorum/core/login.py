"""The login state machine, which exchanges a user name and password for an auth token.

    idle ──a call waits──▶ wanted ──▶ sent ──a token──▶ done ──the node refuses the token──▶ idle
      ▲                                │
      └── a wrong password, no leader ─┘

Calls wait until the client is logged in. A token is valid at every member, so it is kept when the connection ends. The
token is sent once per connection and stored in TOKEN_SLOT, and each call refers to that slot. If the cluster has no
authentication, the token is empty, and calls use no slot.

A token can expire or be invalidated by a change to its user. The node then refuses a call without executing it, so the
channel logs in again and repeats the call. Pure.
"""

from __future__ import annotations

import re
from enum import Enum
from random import Random

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import backoff
from kvorum.errors import KvorumError
from kvorum.wire import Kind, Method, encode

NEVER = float("inf")
TOKEN_SLOT = 1
LOGIN_SECONDS = 5.0
"""The timeout of the first login attempt, after which the client tries another node, if there is one. It is long
because a node checks passwords sequentially, at about 0.1 s each."""
LOGIN_SECONDS_MAX = 60.0
"""The longest login timeout. The timeout doubles until a login succeeds, because all nodes may be much slower."""

_SIMPLE_TOKEN = re.compile(rb"[A-Za-z]{16}\.\d+")


class State(Enum):
    IDLE = "idle"
    WANTED = "wanted"
    SENT = "sent"
    DONE = "done"


class Token(str):
    """An auth token that is given in place of a password. It is never renewed."""


class Login:
    """The user of a client, and the state of its token."""

    __slots__ = (
        "_outages",
        "_paused_until",
        "_rate_limits",
        "_request",
        "_timeout",
        "due_at",
        "id",
        "is_given",
        "state",
        "token",
    )

    def __init__(self, user: str, password: str) -> None:
        self._request = pb.AuthenticateRequest(name=user, password=password).SerializeToString()
        self.state = State.IDLE
        self.token = b""
        """The auth token. It is empty as long as the cluster has no authentication."""
        self.id = 0  # the ID of the last login request
        self._rate_limits = 0  # the attempts since the last success that were rate-limited
        self._outages = 0  # those that a node could not serve
        self._paused_until = 0.0  # the end of the backoff, for all nodes
        self._timeout = LOGIN_SECONDS
        self.due_at = 0.0  # idle: earliest next attempt; wanted, sent: the response's deadline; done: never
        self.is_given = isinstance(password, Token)
        if self.is_given:
            self.token = password.encode()
            self.state = State.DONE
            self.due_at = NEVER

    @classmethod
    def of(cls, user: str | None, password: str | None) -> Login | None:
        """The Login for these credentials, or None if both are None. Raises ValueError if only one is given."""
        if user is None and password is None:
            return None
        if not user or password is None:
            raise ValueError("a user and a password are needed, not only one of them")
        return cls(user, password)

    @property
    def is_awaited(self) -> bool:
        """Whether a login is in flight, or an attempt has timed out and none has succeeded since."""
        return self.state is State.SENT or self._timeout > LOGIN_SECONDS

    def adopt(self, other: Login) -> None:
        """Use the token of another client of the same user, which saves the node a password check."""
        if other.state is State.DONE:
            self.token = other.token
            self.state = State.DONE
            self.due_at = NEVER

    def tick(self, now: float) -> bool:
        """Start a login if one is due. Returns whether the previous attempt has timed out, which doubles the timeout.

        The client calls this while calls wait for a token.
        """
        if self.state is State.DONE or now < self.due_at:
            return False
        has_timed_out = self.state is State.SENT
        if has_timed_out:
            self._timeout = min(2 * self._timeout, LOGIN_SECONDS_MAX)
        self.state = State.WANTED
        self.due_at = now + self._timeout
        return has_timed_out

    def record(self, id: int) -> bytes:
        """Mark a wanted login as sent, and return its encoded request with this ID. Empty if no login is wanted."""
        if self.state is not State.WANTED:
            return b""
        self.state = State.SENT
        self.id = id
        return encode(Method.AUTHENTICATE, Kind.CALL, 0, id, self._request)

    def unsent(self) -> None:
        """Make the login due again, because ZeroMQ did not accept its request."""
        self.state = State.WANTED

    def lost(self) -> None:
        """Abandon a login in progress, because its connection has ended or is no longer used."""
        if self.state is not State.DONE:
            self.state = State.IDLE
            self.due_at = self._paused_until

    def answered(self, status: int, payload: bytes, now: float, rng: Random) -> None:
        """Process the response to the login request.

        Raises:
          Refused: this user can't log in.
          Unavailable, Ambiguous: a temporary failure; the login is retried.
          DecodeError: the response is malformed.
        """
        self.state = State.IDLE
        self.due_at = now
        error = errors.from_wire(status, payload.decode("utf-8", "replace")) if status else None
        if error is None:
            self.token = pb.AuthenticateResponse.FromString(payload).token.encode()
        elif isinstance(error, errors.AuthNotEnabled):
            self.token = b""
        else:
            if error.code is errors.Code.UNIMPLEMENTED:
                raise errors.Refused(f"kvorum: this node has no users ({error.text})", error.code)
            if isinstance(error, errors.TooManyRequests):
                self._rate_limits += 1
                self._paused_until = self.due_at = now + backoff.LOGIN.seconds(self._rate_limits, rng)
            elif not isinstance(error, errors.Refused):
                self._outages += 1
                self._paused_until = self.due_at = now + backoff.RETRY.seconds(self._outages, rng)
            raise error
        self._rate_limits = 0
        self._outages = 0
        self._paused_until = 0.0
        self._timeout = LOGIN_SECONDS
        self.state = State.DONE
        self.due_at = NEVER

    def refused(self, token: bytes) -> None:
        """Discard a token that a node has refused, unless it is already replaced. Any thread may call it: at worst the
        client logs in once too often."""
        if self.state is State.DONE and token == self.token and not self.is_given:
            self.due_at = 0.0
            self.state = State.IDLE


def renews(error: KvorumError, token: bytes) -> bool:
    """Whether a request that was refused with `error` may succeed with a new token."""
    if isinstance(error, errors.UserEmpty):  # without a token, authentication was enabled after the login
        return not token
    return isinstance(error, errors.InvalidAuthToken | errors.AuthOldRevision)


def needs_login(error: KvorumError, token: bytes) -> bool:
    """Whether `token` must be replaced after an error for which renews() holds. If not, the request is just repeated.

    The only exception is AuthOldRevision with one of etcd's simple tokens. Unlike a JWT, such a token contains no auth
    revision, so it is still valid: a user or a role has merely changed during the request. A login could even hang
    then, because etcd repeats the password check until no user changes during it.
    """
    return not (isinstance(error, errors.AuthOldRevision) and _SIMPLE_TOKEN.fullmatch(token))


def token_record(token: bytes) -> bytes:
    """The record that sets a connection's token. An empty token clears it."""
    return encode(0, Kind.TOKEN, 0, TOKEN_SLOT, token)
