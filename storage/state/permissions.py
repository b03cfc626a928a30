"""Permission checks with etcd's rules: the key ranges that a user's roles allow, and those that a request needs.

    users, roles (storage.state.auth) ──▶ Rights: the readable ranges and the writable ranges
    request ──▶ every key and range that it reads or writes, in all branches, at every depth ──▶ each inside one range

A requested range must lie entirely inside one permitted range, so an unbounded request needs an unbounded permission.
Returning previous values counts as a read, and so does a comparison. Attaching a key to a lease, or revoking the lease,
requires write permission for all of the lease's keys.

The same check runs when a write is applied (storage.state.write_txn), when a read is served
(cluster/apply/auth/guard.py), and for watches (cluster/watch/guard.py). Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.requests.ops import Delete, Get, Put, Txn
from storage.row_keys import exclusive_end
from storage.state.auth import ROOT, Auth
from storage.state.persistent_map import PersistentMap

Range = tuple[bytes, bytes | None]
"""A range of keys [start, end). An end of None means unbounded."""


class Ranges:
    """A set of keys, given as the union of key ranges."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, ranges: Iterable[Range]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        for start, end in sorted(ranges, key=lambda pair: pair[0]):
            if end is not None and end <= start:
                continue
            # Begin a new range after a gap, or else extend the last one, unless that is unbounded.
            last = self._ends[-1] if self._ends else b""
            if last is not None and (not self._ends or start > last):
                self._starts.append(start)
                self._ends.append(end)
            elif last is not None and (end is None or end > last):
                self._ends[-1] = end

    def includes(self, other: Ranges) -> bool:
        return all(self.cover(start, end) for start, end in other.pairs)

    @property
    def pairs(self) -> list[Range]:
        """The ranges: sorted, disjoint and not adjacent."""
        return list(zip(self._starts, self._ends, strict=True))

    def has(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key) - 1
        if at < 0:
            return False
        end = self._ends[at]
        return end is None or key < end

    def cover(self, start: bytes, end: bytes | None) -> bool:
        """Whether all keys of [start, end) are in this set. For an empty range, whether `start` is."""
        at = bisect_right(self._starts, start) - 1
        if at < 0:
            return False
        last = self._ends[at]
        return last is None or (end is not None and start < last and end <= last)


class Rights(NamedTuple):
    """A user's effective permissions. `root` grants everything, and is required for administration."""

    name: str
    roles: Sequence[str]
    root: bool
    read: Ranges
    write: Ranges


class _Cached(NamedTuple):
    """A user's rights, the roles that they were computed from, and the newest map that is known to have those roles."""

    rights: Rights
    roles: list[pb.Role | None]
    all_roles: PersistentMap[pb.Role]


class Permissions:
    """Caches each user's rights until the user or one of the user's roles changes."""

    def __init__(self) -> None:
        self._users: PersistentMap[pb.User] = PersistentMap()
        self._cached: dict[str, _Cached] = {}

    def of(self, auth: Auth, name: str) -> Rights:
        """The rights of user `name`. A certificate or a signed token can name a user that does not exist. As in etcd,
        that user has no permissions."""
        if auth.users is not self._users:
            if self._cached:
                for changed in auth.users.changed_since(self._users):
                    self._cached.pop(changed, None)
            self._users = auth.users
        cached = self._cached.get(name)
        if cached is not None and cached.all_roles is auth.roles:
            return cached.rights
        if name not in auth.users:
            return _rights(auth, name)
        roles = [auth.roles.get(role) for role in auth.users[name].roles]
        if cached is not None and all(old is new for old, new in zip(cached.roles, roles, strict=True)):
            rights = cached.rights
        else:
            rights = _rights(auth, name)
        self._cached[name] = _Cached(rights, roles, auth.roles)
        return rights


def _rights(auth: Auth, name: str) -> Rights:
    user = auth.users.get(name) or pb.User()
    read = _granted(auth, user.roles, pb.Permission.READ)
    write = _granted(auth, user.roles, pb.Permission.WRITE)
    return Rights(name, list(user.roles), ROOT in user.roles, read, write)


def _granted(auth: Auth, roles: Iterable[str], kind: int) -> Ranges:
    """The keys for which these roles have a permission of this kind, READ or WRITE."""
    granted = [perm for role in roles if role in auth.roles for perm in auth.roles[role].keyPermission]
    return Ranges([_range(perm) for perm in granted if perm.permType in (kind, pb.Permission.READWRITE)])


class Losses:
    """Finds out from the changed users and roles alone who may have lost something between two states.

    `users` are those who were deleted, were replaced, or were changed and read less. `roles` are those that read less.
    """

    def __init__(self, before: Auth, after: Auth) -> None:
        self._before = before
        self.users = {name for name in after.users.changed_since(before.users) if _user_loses(before, after, name)}
        self.roles = {name for name in after.roles.changed_since(before.roles) if _role_loses(before, after, name)}

    @property
    def exist(self) -> bool:
        return bool(self.users or self.roles)

    def concern(self, name: str) -> bool:
        """Whether this user is among `users`, or has had one of `roles`."""
        if name in self.users:
            return True
        user = self._before.users.get(name) if self.roles else None
        return user is not None and not self.roles.isdisjoint(user.roles)


def _user_loses(before: Auth, after: Auth, name: str) -> bool:
    if name not in before.users:
        return False
    if name not in after.users or before.added.get(name) != after.added.get(name):
        return True
    return before.users[name].roles != after.users[name].roles and reads_less(before, after, name)


def _role_loses(before: Auth, after: Auth, name: str) -> bool:
    if name not in before.roles or before.roles[name] == after.roles.get(name):
        return False
    return not _granted(after, [name], pb.Permission.READ).includes(_granted(before, [name], pb.Permission.READ))


def reads_less(before: Auth, after: Auth, name: str) -> bool:
    """Whether a change of users or roles has taken any read permission from this user."""
    user = before.users.get(name)
    if user is None:
        return False
    # A user or role that has not changed is the same object in both states.
    if user is after.users.get(name) and all(before.roles.get(role) is after.roles.get(role) for role in user.roles):
        return False
    old, new = _rights(before, name), _rights(after, name)
    return not new.root and (old.root or not new.read.includes(old.read))


def _range(permission: pb.Permission) -> Range:
    return permission.key, exclusive_end(permission.key, permission.range_end)


Attached = Callable[[int], Iterable[bytes]]
"""A function that returns the keys that are attached to a lease."""


def check(rights: Rights, request: object, attached: Attached) -> None:
    """Raise PermissionDenied if the user may not make the parsed request. Request types that `_allowed` does not list
    require root."""
    if not (rights.root or _allowed(rights, request, attached)):
        raise errors.PermissionDenied


def _allowed(rights: Rights, request: object, attached: Attached) -> bool:
    if isinstance(request, Put):
        return (
            rights.write.has(request.key)
            and (not request.prev_kv or rights.read.has(request.key))
            and (not request.lease or all(map(rights.write.has, attached(request.lease))))
        )
    if isinstance(request, (Get, pb.RangeRequest)):
        return rights.read.cover(request.key, exclusive_end(request.key, request.range_end))
    if isinstance(request, Delete):
        start, end = request.key, exclusive_end(request.key, request.range_end)
        return rights.write.cover(start, end) and (not request.prev_kv or rights.read.cover(start, end))
    if isinstance(request, Txn):
        return all(
            rights.read.cover(compare.key, exclusive_end(compare.key, compare.range_end)) for compare in request.compare
        ) and all(_allowed(rights, op, attached) for op in (*request.success, *request.failure))
    if isinstance(request, pb.LeaseRevokeRequest | pb.LeaseKeepAliveRequest):
        return all(map(rights.write.has, attached(request.ID)))
    if isinstance(request, pb.LeaseTimeToLiveRequest):
        return not request.keys or all(map(rights.read.has, attached(request.ID)))
    if isinstance(request, pb.AuthUserGetRequest):
        return request.name == rights.name
    if isinstance(request, pb.AuthRoleGetRequest):
        return request.role in rights.roles
    if isinstance(request, pb.AlarmRequest):
        return request.action == pb.AlarmRequest.GET
    return isinstance(request, pb.LeaseGrantRequest)
