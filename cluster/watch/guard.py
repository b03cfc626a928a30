"""Authorizes watches. Apply sends the users, roles and permissions (the *rules*), and resolves tokens to users.

    the key of a connection without a token (cluster/ipc/client_keys.py) ──▶ its user
    a stream's token ──Identify──▶ apply ──Identified──▶ its user ─┐
    apply ──Rules, with the first changes and whenever they change─┴▶ refusal: when a watch is created, and for all
                                                                      watches when a user may read less

Rules are numbered like changes and come in the same order. So after a revocation, a watcher gets nothing that was
written afterwards. A new watch needs a valid token. It then lasts as long as its owner has the permission
(cluster/ipc/owners.py), also on a broadcast and across the streams of a native connection
(cluster/watch/resumptions.py). A change of the rules can end tokens, so it invalidates all cached lookups.

A watch's *owner* is the user who created it. A *broadcast* publishes the events of many equal watches once, under a
ZeroMQ *topic* to which their clients subscribe. A client stores each of its tokens in a numbered *slot* of its
connection, and a stream names the slot that it uses. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.ipc.owners import Owner
from cluster.ipc.token_limits import SLOTS_MAX, TOKEN_BYTES_MAX
from cluster.watch.broadcast import WatchSpec
from cluster.watch.resumptions import Resumption, Resumptions
from kvorum import errors
from storage.state import auth
from storage.state.auth import Auth
from storage.state.permissions import Losses, Permissions

TOKEN_CACHE_TICKS = 10
"""How long a token lookup is cached for new requests."""
LOOKUP_RETRY_TICKS = 50
"""The number of ticks after which a token lookup without a response is repeated."""
_CODES = {
    errors.Code.INVALID_ARGUMENT: "InvalidArgument",
    errors.Code.PERMISSION_DENIED: "PermissionDenied",
    errors.Code.UNAUTHENTICATED: "Unauthenticated",
}


def _reason(error: errors.KvorumError) -> str:
    return f"rpc error: code = {_CODES[error.code]} desc = {error.text}"


ANONYMOUS = Owner("", 0)
"""The user who is recorded as knowing a broadcast's topic, if the topic was given out while auth was off.

This user has no permissions, so the topic is replaced when auth is enabled.
"""


class Login:
    """A client's credentials. `token` is b"" if its CURVE key identifies the user. `user` is "" if the token is
    invalid, and auth.NODE for a process of a member."""

    __slots__ = ("cached_until", "last_user", "retry_at", "rules", "token", "user")

    def __init__(self, token: bytes, user: str = "") -> None:
        self.token = token
        self.user = user
        self.last_user = user  # stays when the token becomes invalid
        self.cached_until = 0
        self.retry_at = 0
        self.rules = 0  # the version of the rules under which `user` was resolved


class Guard:
    """The current rules, and the tokens of each connection.

    Args:
      identify: sends an Identify with this number and token.
      key_user: returns the user to whom a client's CURVE key is mapped, or "".
    """

    def __init__(
        self, identify: Callable[[int, bytes], None], key_user: Callable[[bytes], str] = lambda identity: ""
    ) -> None:
        self._identify = identify
        self._key_user = key_user
        self._auth: Auth | None = Auth()  # None: auth is on, and the rules have not come yet
        self._last_rules = Auth()
        self._permissions = Permissions()
        self._resumptions = Resumptions()
        self._slots: dict[bytes, dict[int, Login]] = {}  # by connection
        self._lookups: dict[int, Login] = {}
        self._number = 0
        self._rules = 0  # counts changes of the rules

    @property
    def ready(self) -> bool:
        return self._auth is not None

    @property
    def on(self) -> bool:
        return self._auth is None or self._auth.on

    def begin(self, *, guarded: bool) -> None:
        """Reset the rules and the token lookups for a new session with apply.

        `guarded` says that auth is on. Apply's first message then has the rules, and requests wait for it.
        """
        self._auth = None if guarded else Auth()
        for login in self._lookups.values():
            login.retry_at = 0
        self._lookups.clear()

    def change_rules(self, change: bytes) -> bool:
        """Adopt a change of the rules. A session's first change has all users and roles.

        Watches that the rules no longer permit lose the right to resume with an invalid token. Returns whether the
        running watches must be checked again.
        """
        known = Auth() if self._auth is None else self._auth
        rules = auth.unpacked(known, change)
        losses = Losses(self._last_rules, rules)
        self._auth = rules
        self._last_rules = rules
        self._rules += 1
        if losses.exist:
            self._resumptions.revoke(
                lambda owner, spec: losses.concern(owner.user) and not self._may_read(owner, spec.key, spec.stop)
            )
        return losses.exist or rules.on != known.on

    # ---- tokens

    def set_token(self, identity: bytes, slot: int, token: bytes) -> None:
        """Put a token into a slot of a client's connection. An empty or oversized token frees the slot."""
        slots = self._slots.setdefault(identity, {})
        if 0 < len(token) <= TOKEN_BYTES_MAX and (slot in slots or len(slots) < SLOTS_MAX):
            slots[slot] = Login(token)
        else:
            slots.pop(slot, None)
        if not slots:
            del self._slots[identity]

    def login(self, identity: bytes, slot: int) -> Login | None:
        """The credentials of a stream that names this token slot (0: none). None if the client has neither a token nor
        a key that is mapped to a user."""
        if not slot:
            user = self._key_user(identity)
            return Login(b"", user) if user else None
        # An empty slot counts as an invalid token.
        return self._slots.get(identity, {}).get(slot) or Login(b"")

    def must_wait(self, login: Login | None, now: int) -> bool:
        """Whether a stream's requests must wait for the rules, or for the user of its token. `now` counts ticks.

        Asks apply for that user, unless a recent result is cached or a lookup is in flight. While auth is off, no
        request waits. The token is still resolved, so that watches can continue when auth is enabled.
        """
        if self._auth is None:
            return True
        if login is None or not login.token or (now < login.cached_until and login.rules == self._rules):
            return False
        if now >= login.retry_at:
            login.retry_at = now + LOOKUP_RETRY_TICKS
            self._number += 1
            self._lookups[self._number] = login
            self._identify(self._number, login.token)
        return self._auth.on

    def on_identified(self, number: int, user: str, now: int) -> None:
        login = self._lookups.pop(number, None)
        if login is not None:
            login.user = user
            login.cached_until = now + TOKEN_CACHE_TICKS
            login.retry_at = 0
            login.rules = self._rules
            login.last_user = user or login.last_user

    def forget_client(self, identity: bytes) -> None:
        self._slots.pop(identity, None)
        self._resumptions.forget_client(identity)

    # ---- resuming

    def allow_resuming(self, identity: bytes, login: Login | None, spec: WatchSpec, first: int) -> None:
        """Remember a native connection's authorized watch, so that it can resume after its token has ended.

        `first` is the revision at which the watch starts.
        """
        owner = self.owner(login)
        if login is not None and owner is not None and login.token and identity in self._slots:
            self._resumptions.add(identity, spec, Resumption(owner, login.token, first))

    def resuming_login(self, identity: bytes, login: Login, spec: WatchSpec, start_revision: int) -> Login:
        """The credentials for a request with an invalid token: those of the watch that it resumes.

        The token must be the watch's own, or one that has been valid for its owner. If it is neither, or if the request
        resumes no remembered watch, the result is `login` itself.
        """
        entry = self._resumptions.get(identity, spec)
        if entry is None or start_revision < entry.first:
            return login
        is_owner = login.token == entry.token or login.last_user == entry.owner.user
        return Login(entry.token, entry.owner.user) if is_owner else login

    # ---- checks

    def refusal(self, login: Login | None, start: bytes, end: bytes | None) -> str:
        """etcd's error text if the client is not authorized to watch [start, end), else "".

        `end` None means unbounded.
        """
        if not self.on:
            return ""
        if login is None:
            return _reason(errors.UserEmpty())
        owner = self.owner(login)
        if owner is None:
            return _reason(errors.InvalidAuthToken())
        return self.owner_refusal(owner, start, end)

    def owner(self, login: Login | None) -> Owner | None:
        """The owner to record for a watch that is authorized now: the client's user, with the current auth revision.

        None if auth is off, or if the client has no user.
        """
        if login is None or not login.user or not self.on:
            return None
        assert self._auth is not None
        return Owner(login.user, self._auth.revision)

    def owner_refusal(self, owner: Owner, start: bytes, end: bytes | None) -> str:
        """etcd's error text if the owner of a running watch may no longer read [start, end), else ""."""
        if not self.on or self._may_read(owner, start, end):
            return ""
        return _reason(errors.PermissionDenied())

    def _may_read(self, owner: Owner, start: bytes, end: bytes | None) -> bool:
        if owner.user == auth.NODE:
            return True
        assert self._auth is not None
        if auth.is_replaced(self._auth, owner.user, owner.auth_revision):
            return False
        rights = self._permissions.of(self._auth, owner.user)
        return rights.root or rights.read.cover(start, end)

    # ---- topics of broadcasts

    def reader(self, login: Login | None) -> Owner:
        """The user to record as knowing a broadcast's topic, when an authorized client is given that topic.

        After a change of the rules, `permits` checks whether this user may still read the broadcast's keys.
        """
        if login is None or not self.on:
            return ANONYMOUS
        assert self._auth is not None
        return Owner(login.user, self._auth.added.get(login.user, 0))

    def permits(self, reader: Owner, spec: WatchSpec) -> bool:
        """Whether a user who knows a broadcast's topic may still read the keys of `spec`."""
        return not self.on or self._may_read(reader, spec.key, spec.stop)
