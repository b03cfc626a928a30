"""Authenticates the clients of this member: maps tokens to users.

    Authenticate ──Login, through the log──▶ a token, known to every member
    token ──Kind.TOKEN──▶ a slot of the connection ◀── `status` of each call
                               └─▶ Principal ─┬─▶ writes: preceded by ActFor in the log, checked when they are applied
                                              └─▶ reads and calls to this member: checked by guard.py

A client sends its token once, into a numbered *slot* of its connection, and each call names that slot. A call without a
slot belongs to the user that the connection's CURVE key is mapped to, if there is one (cluster/ipc/client_keys.py).

Tokens are kept in memory, as in etcd. A member that has restarted or received a snapshot does not know older tokens,
and their users log in again. A token expires when it has not been used at this member for its TTL. It also becomes
invalid when its user is deleted or the password changes, because it stores the hash that the password was checked
against. A token contains the index of the log entry that created it. If this member has not applied that entry yet, the
client's calls wait for it (cluster/apply/writes/reception.py). All clients of a gateway share one connection, so all of
them would wait. Tokens are therefore signed with the cluster's secret, and a forged one causes no wait. A connection
sends a token only once. So a slot keeps a token that is not valid yet, and its next calls look it up again.

With --auth-token=jwt, tokens are JWTs and do not go through the log (cluster/apply/auth/jwt_tokens.py). After any
change of users or roles, a JWT is too old for keys. Other calls accept it while its user is known to have the same
password.

A client without a token can be identified by its certificate. This node's gateway then sends a token that consists of
the node's secret, a NUL and the user name (cluster/gateway/certificate_users.py). That user need not exist. A
similar token names the owner of a running lock or election call (cluster/ipc/owners.py).

The members' own processes have tokens with unrestricted access. The processes of this node use a secret that is new at
every start, and the HTTP pages of other members use the cluster's secret (cluster/runtime/secret_file.py).
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from typing import Final, NamedTuple

from cluster.apply.auth.jwt_tokens import Claims, JwtTokens
from cluster.apply.proposer.callers import Principal
from cluster.ipc import owners
from cluster.ipc.owners import Owner
from cluster.ipc.token_limits import HIGHEST_SLOT, SLOTS_MAX, TOKEN_BYTES_MAX
from kvorum import errors
from storage.keyspace import Commit, Keyspace
from storage.state import auth
from storage.state.auth import Auth

PURGE_TICKS = 100
CHECKED_MAX: Final = 16
"""The most JWT checks in one turn of the event loop. A check takes 0.1 to 0.2 ms, and any client can send forged
tokens."""
RECHECK_TICKS: Final = 10
"""The minimum number of ticks between two checks of an invalid JWT in a slot. Other tokens cost only a look-up."""
UNRESOLVED_MAX: Final = 4
"""How many invalid tokens a remote connection's slots keep, because they may become valid. The newest stay.

A gateway's connection keeps up to SLOTS_MAX.
"""
NODE = Principal("", 0, node=True)


class _Login:
    """The state of a token. `used` is the time of its last use, in seconds.

    `password` is the hash that the login was checked against. A JWT has `claims` instead. `password` is None for a
    certificate, which stays valid as long as its connection, and for the token of a running lock or election call. For
    such a call, `began` is the auth revision at which it began.
    """

    __slots__ = ("auth", "began", "claims", "password", "principal", "used", "user")

    def __init__(
        self, user: str, password: bytes | None, used: float, claims: Claims | None = None, began: int = 0
    ) -> None:
        self.user = user
        self.password = password
        self.used = used
        self.claims = claims
        self.began = began
        self.auth: Auth | None = None  # `principal` was made from this state
        self.principal = NODE


class _Unresolved(NamedTuple):
    """A token in a slot that was not valid, or was not checked. It can be checked again from `due_tick` on."""

    token: bytes
    due_tick: int


class Logins:
    """Keeps the tokens and each connection's token slots, and finds the user of a call.

    Args:
      clock: monotonic seconds.
      ttl_seconds: the time after which an unused token expires.
      secret: the token of this node's own processes.
      is_gone: whether a client has disconnected.
      is_local: whether a client is a process of this node.
      jwt: verifies JWTs; None selects simple tokens.
      key_user: the user that a client's CURVE key is mapped to, or "".
    """

    def __init__(
        self,
        keyspace: Keyspace,
        clock: Callable[[], float],
        ttl_seconds: int,
        secret: bytes,
        is_gone: Callable[[bytes], bool],
        is_local: Callable[[bytes], bool],
        jwt: JwtTokens | None,
        key_user: Callable[[bytes], str],
    ) -> None:
        self._keyspace = keyspace
        self._clock = clock
        self._ttl = ttl_seconds
        self._secret = secret
        self._is_gone = is_gone
        self._jwt = jwt
        self._key_user = key_user
        self._is_local = is_local
        self._tokens: dict[bytes, _Login] = {}
        self._unresolved: dict[bytes, dict[int, _Unresolved]] = {}  # by connection and slot, the oldest first
        self._slots: dict[bytes, dict[int, _Login]] = {}  # by connection
        self._closed_slots: dict[bytes, dict[int, _Login]] = {}  # of the connections that the last purge found closed
        self._own = _Login("", b"", 0.0)
        self._now = clock()
        self._ticks = 0
        self.checked = 0
        """The number of JWTs that were checked in this turn."""

    @property
    def exhausted(self) -> bool:
        """Whether this turn has reached its limit of JWT checks, so that further tokens should wait."""
        return self.checked >= CHECKED_MAX

    @property
    def on(self) -> bool:
        """Whether auth is enabled, so that permissions are checked."""
        return self._keyspace.auth.on

    def on_commit(self, commit: Commit) -> None:
        """Store the tokens of users who have logged in at any member."""
        for token, user, password in commit.tokens:
            self._tokens[token.encode()] = _Login(user, password, self._now)

    def pending_index(self, token: bytes) -> int:
        """The index of the entry that creates the token, if this member has not applied it yet. Otherwise 0."""
        index = 0 if token in self._tokens else auth.entry_of(self._keyspace.auth, token)
        return index if index > self._keyspace.applied[0] else 0

    def bind(self, identity: bytes, slot: int, token: bytes, *, checks: bool = True) -> None:
        """Put a token into a slot of the client connection `identity`. An empty or oversized one frees the slot.
        Without `checks`, the token is checked only when a call uses it."""
        if slot > HIGHEST_SLOT:
            return
        if identity in self._unresolved:
            self._unresolved[identity].pop(slot, None)
        login = self._find(token) if checks else None
        if login is not None:
            self._slots.setdefault(identity, {})[slot] = login
            return
        if identity in self._slots:
            self._slots[identity].pop(slot, None)
        if 0 < len(token) <= TOKEN_BYTES_MAX:
            pause_ticks = RECHECK_TICKS if checks and self._jwt is not None else 0
            self._keep_unresolved(identity, slot, _Unresolved(token, self._ticks + pause_ticks))

    def _keep_unresolved(self, identity: bytes, slot: int, unresolved: _Unresolved) -> None:
        kept = self._unresolved.setdefault(identity, {})
        kept[slot] = unresolved
        # Drop the oldest token beyond the limit, which is SLOTS_MAX for a process of this node.
        if len(kept) > UNRESOLVED_MAX and (len(kept) > SLOTS_MAX or not self._is_local(identity)):
            del kept[next(iter(kept))]

    def _resolve_again(self, identity: bytes, slot: int) -> _Login | None:
        """Look up again the token that was invalid when it was put into this slot.

        Returns its login if it is valid now.
        """
        kept = self._unresolved.get(identity)
        unresolved = kept.get(slot) if kept is not None else None
        if unresolved is None or unresolved.due_tick > self._ticks or self.exhausted:
            return None
        self.bind(identity, slot, unresolved.token)
        slots = self._slots.get(identity)
        return slots.get(slot) if slots is not None else None

    def _find(self, token: bytes) -> _Login | None:
        """The login that a token stands for, or None if the token is unknown or fails its check."""
        for secret in (self._secret, self._keyspace.auth.secret):  # the tokens of the members' own processes
            if secret and hmac.compare_digest(secret, token):
                return self._own
        # A token of this node's gateway is the node's secret, a separator, and a user.
        length = len(self._secret)
        if length and hmac.compare_digest(self._secret, token[:length]):
            separator = token[length : length + 1]
            rest = token[length + 1 :]
            if separator == b"\0":  # the user that a client's certificate names
                return _Login(rest.decode(), None, 0.0)
            if separator == owners.SEPARATOR:  # the owner of a running lock or election call
                owner = owners.decode(rest)
                return _Login(owner.user, None, 0.0, began=owner.auth_revision)
        if self._jwt is not None:
            self.checked += 1
            claims = self._jwt.read(token) if len(token) <= TOKEN_BYTES_MAX else None
            return None if claims is None else _Login(claims.user, b"", 0.0, claims)
        return self._tokens.get(token)

    def user_of(self, token: bytes) -> str:
        """The user whom a token belongs to now, for the watch process; "" if it is invalid.

        A member's own token gives auth.NODE. A user who must have no permissions gives auth.NOBODY.
        """
        login = self._find(token)
        try:
            principal = None if login is None else self._principal_of(login)
        except errors.Refused:
            return ""
        if principal is None:
            return ""
        if principal.node:
            return auth.NODE
        if principal.began and auth.is_replaced(self._keyspace.auth, principal.user, principal.began):
            return auth.NOBODY
        return auth.NOBODY if principal.user in ("", auth.NODE) else principal.user

    def find_owner(self, identity: bytes, slot: int) -> Owner | None:
        """The user of this token slot and the auth revision, to record as the owner of a lock or election call.

        None if auth is off, or if the token does not belong to a user.
        """
        current = self._keyspace.auth
        principal = self.try_authenticate(identity, slot) if current.on else None
        if principal is None or principal.node:
            return None
        is_ahead = principal.auth_revision > current.revision  # a JWT can name a user who is not known here yet
        if principal.user not in current.users and not is_ahead:
            return None
        return Owner(principal.user, principal.auth_revision)

    def authenticate(self, identity: bytes, slot: int, *, for_keys: bool = True) -> Principal:
        """The user of a token slot, which a call gives in its `status` field. `for_keys` says that the call touches
        keys. Raises UserEmpty, InvalidAuthToken or AuthOldRevision."""
        if not slot:
            user = self._key_user(identity)
            if not user:
                raise errors.UserEmpty
            return Principal(user, self._keyspace.auth.revision)
        slots = self._slots.get(identity)
        login = slots.get(slot) if slots is not None else None
        if login is None:
            login = self._resolve_again(identity, slot)
        if login is None:
            raise errors.InvalidAuthToken
        return self._principal_of(login, for_keys)

    def try_authenticate(self, identity: bytes, slot: int) -> Principal | None:
        """The user of a token slot, or None where `authenticate` would raise an error."""
        try:
            return self.authenticate(identity, slot)
        except errors.KvorumError:
            return None

    def last_user(self, identity: bytes, slot: int) -> str | None:
        """The user whose token is in a slot, also if it has expired or the client has disconnected recently. "" if the
        slot is empty, None for a member's own token. This is for reports, and must not be used to grant access."""
        slots = self._slots.get(identity) or self._closed_slots.get(identity)
        login = slots.get(slot) if slots is not None else None
        if login is None:
            return ""
        return None if login is self._own else login.user

    def _principal_of(self, login: _Login, for_keys: bool = True) -> Principal:
        """The principal of a login, which counts as a use of its token. Raises InvalidAuthToken or AuthOldRevision."""
        if login is self._own:
            return NODE
        current = self._keyspace.auth
        if login.claims is not None:
            return self._principal_of_jwt(login, login.claims, current, for_keys)
        # A login without a password (a certificate, or the owner of a running call) does not expire.
        if login.password is not None and self._now - login.used > self._ttl:
            raise errors.InvalidAuthToken
        if login.auth is not current:
            # The users or roles have changed since the last use, so check the password and make the principal again.
            user = current.users.get(login.user)
            if login.password is not None and (user is None or user.password != login.password):
                raise errors.InvalidAuthToken
            login.auth = current
            revision = max(current.revision, login.began)
            has_password = login.password is not None
            login.principal = Principal(login.user, revision, began=login.began, has_password=has_password)
        login.used = self._now
        return login.principal

    def _principal_of_jwt(self, login: _Login, claims: Claims, current: Auth, for_keys: bool) -> Principal:
        assert self._jwt is not None
        if claims.ends <= self._jwt.now():
            raise errors.InvalidAuthToken
        is_old = claims.auth_revision < current.revision
        if is_old and (for_keys or not auth.keeps_password(current, claims.user, claims.auth_revision)):
            raise errors.AuthOldRevision
        if login.auth is not current:
            login.auth = current
            login.principal = Principal(claims.user, claims.auth_revision, has_password=True)
        return login.principal

    def tick(self) -> None:
        """Advance the clock of the tokens, and regularly drop expired tokens and the slots of closed connections."""
        self._ticks += 1
        self._now = self._clock()
        if not self.on and self._tokens:
            for login in self._tokens.values():  # also expire the references in token slots
                login.used = float("-inf")
            self._tokens.clear()
        elif self._ticks % PURGE_TICKS == 0:
            self._tokens = {
                token: state for token, state in self._tokens.items() if self._now - state.used <= self._ttl
            }
        if self._ticks % PURGE_TICKS == 0:
            closed = [identity for identity in self._slots if self._is_gone(identity)]
            self._closed_slots = {identity: self._slots.pop(identity) for identity in closed}
            self._unresolved = {
                connection: kept for connection, kept in self._unresolved.items() if not self._is_gone(connection)
            }
