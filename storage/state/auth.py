"""Users, roles and permissions as replicated state, with etcd's rules.

    request ──Edit, edited()──▶ rows in the batch, and a new Auth ──commit──▶ Keyspace.auth ──Query──▶ response

    a | s | authEnabled, authRevision     a byte; u64, big-endian
    a | u | name                          User: bcrypt hash, roles
    a | r | name                          Role: permissions

The rows match etcd's buckets byte for byte, so snapshots carry them to and from etcd.

Why a crash between any two steps is harmless: only log entries change users, roles and the auth revision. The rows of a
change are in the same batch as the new auth revision and the applied index (storage.state.write_txn). So the store has
all of a change or none of it, and a lost change is replayed from the log. `Auth` is immutable, and the committed value
is replaced only after the batch is written. Errors are raised before anything is written and depend only on the request
and this state, so all members agree on them.

A change costs only what it changes: consecutive states share the other users and roles (storage.state.persistent_map).

    m | auth-secret                       the cluster secret, which authenticates members; not exported to etcd

This module sees only password hashes: cluster/apply/auth/passwords.py hashes before it proposes a request. Pure.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.engine.base import Batch, Engine
from storage.state.persistent_map import PersistentMap

ROOT = "root"
"""The name of the superuser and of its role."""
ALL = pb.Permission(permType=pb.Permission.READWRITE, range_end=b"\0")
"""The permission that RoleGet reports for the root role."""

_SETTINGS, _SETTINGS_END = row_keys.AUTH[b"auth"]
_USERS, _USERS_END = row_keys.AUTH[b"authUsers"]
_ROLES, _ROLES_END = row_keys.AUTH[b"authRoles"]
_SECRET = b"mauth-secret"
_SIGNATURE_LENGTH = 32
_ENABLED = _SETTINGS + b"authEnabled"
_REVISION = _SETTINGS + b"authRevision"
_NO_HOLDERS: PersistentMap[bool] = PersistentMap()


class Auth(NamedTuple):
    """The auth store. `on` is true if auth is enabled. `revision` increases with each change of users, roles or
    permissions. `holders` has the users of each role that has any.

    The other fields are not stored, and cover only the changes after auth revision `known_since`, at which the store
    was opened or auth was last disabled. `added` has the auth revision that added each user, and `password_set` the one
    that last set the user's password.
    """

    on: bool = False
    revision: int = 1
    users: PersistentMap[pb.User] = PersistentMap()
    roles: PersistentMap[pb.Role] = PersistentMap()
    secret: bytes = b""
    holders: PersistentMap[PersistentMap[bool]] = PersistentMap()
    known_since: int = 1
    added: PersistentMap[int] = PersistentMap()
    password_set: PersistentMap[int] = PersistentMap()


_Users = dict[str, pb.User | None]
_Roles = dict[str, pb.Role | None]
_Changes = tuple[_Users, _Roles]
"""The users and roles that a request changes. A value of None means deleted."""
Edit = Callable[[Auth, Any], _Changes | None]
"""A function that computes what a request changes, or raises the client's error. If it returns None, the auth revision
does not change."""
Query = Callable[[Auth, Any], Message]
"""A function that returns the response to a read without its header, or raises the client's error."""


def stored(engine: Engine) -> Auth:
    """Load the auth state of the last commit from the engine."""
    users = {key[len(_USERS) :].decode(): pb.User.FromString(row) for key, row in engine.scan(_USERS, _USERS_END)}
    roles = {key[len(_ROLES) :].decode(): pb.Role.FromString(row) for key, row in engine.scan(_ROLES, _ROLES_END)}
    revision = max(int.from_bytes(engine.get(_REVISION) or b"", "big"), 1)
    holders: dict[str, dict[str, bool]] = {}
    for name, user in users.items():
        for role in user.roles:
            holders.setdefault(role, {})[name] = True
    return Auth(
        on=engine.get(_ENABLED) == b"\x01",
        revision=revision,
        users=PersistentMap(users),
        roles=PersistentMap(roles),
        secret=engine.get(_SECRET) or b"",
        holders=PersistentMap({role: PersistentMap(names) for role, names in holders.items()}),
        known_since=revision,
    )


def enabled(auth: Auth, batch: Batch) -> Auth:
    """Enable auth, and return the new state. As in etcd, the auth revision does not change."""
    if auth.on:
        return auth
    if ROOT not in auth.users:
        raise errors.RootUserNotExist
    if ROOT not in auth.users[ROOT].roles:
        raise errors.RootRoleNotExist
    batch.put(_ENABLED, b"\x01")
    return auth._replace(on=True)


def disabled(auth: Auth, batch: Batch) -> Auth:
    """Disable auth, and return the new state."""
    if not auth.on:
        return auth
    batch.put(_ENABLED, b"\x00")
    return edited(auth._replace(on=False, known_since=auth.revision + 1), ({}, {}), batch)


def edited(auth: Auth, changes: _Changes, batch: Batch) -> Auth:
    """Write the changed users and roles with the next auth revision, and return the new state."""
    users, roles = changes
    revision = auth.revision + 1
    _write(batch, _USERS, users)
    _write(batch, _ROLES, roles)
    batch.put(_REVISION, revision.to_bytes(8, "big"))
    added: dict[str, int | None] = {}
    password_set: dict[str, int | None] = {}
    for name, user in users.items():
        earlier = auth.users.get(name)
        if user is None:
            added[name] = None
            password_set[name] = None
        elif earlier is None:
            added[name] = revision
            password_set[name] = revision
        elif user.password != earlier.password:
            password_set[name] = revision
    return auth._replace(
        revision=revision,
        users=auth.users.updated(users),
        roles=auth.roles.updated(roles),
        holders=_holders(auth, users),
        added=auth.added.updated(added),
        password_set=auth.password_set.updated(password_set),
    )


def _holders(auth: Auth, changes: _Users) -> PersistentMap[PersistentMap[bool]]:
    """The users of each role after these changes."""
    by_role: dict[str, dict[str, bool | None]] = {}
    for name, user in changes.items():
        before = set(auth.users[name].roles if name in auth.users else ())
        after = set(() if user is None else user.roles)
        for role in before ^ after:
            by_role.setdefault(role, {})[name] = True if role in after else None
    holders = {role: auth.holders.get(role, _NO_HOLDERS).updated(names) for role, names in by_role.items()}
    return auth.holders.updated({role: users or None for role, users in holders.items()})


def keeps_password(auth: Auth, name: str, revision: int) -> bool:
    """Whether the user `name` is known to have the same password as at auth revision `revision`. Members can disagree
    about this, so the outcome of a log entry must not depend on it."""
    if revision >= auth.revision:
        return True
    return revision >= auth.known_since and name in auth.users and auth.password_set.get(name, 0) <= revision


def is_replaced(auth: Auth, name: str, revision: int) -> bool:
    """Whether the user `name` was added after auth revision `revision`, so that credentials from that revision belong
    to an earlier user of the same name. Members can disagree about this, because `Auth.added` is not stored, so the
    outcome of a log entry must not depend on it."""
    return auth.added.get(name, 0) > revision


NODE = "\0"
"""The pseudo user name under which a member's own processes act, for example towards the watch process. No real user
can have it."""
NOBODY = "\0\0"
"""The pseudo user name under which the watch process knows a client that must have no permissions: its certificate
names no user, or its user was deleted and added again after it logged in. No real user can have this name."""


def describe_change(before: Auth, after: Auth, change: pb.AuthChange) -> None:
    """Fill the empty message `change` with the difference between two states."""
    change.enabled = after.on
    change.revision = after.revision
    for name in after.users.changed_since(before.users):
        if name in after.users:
            change.users.append(after.users[name])
        else:
            change.deleted_users.append(name)
    for name in after.roles.changed_since(before.roles):
        if name in after.roles:
            change.roles.append(after.roles[name])
        else:
            change.deleted_roles.append(name)


def packed(before: Auth, after: Auth) -> bytes:
    """Encode a change of users and roles for the watch process. Each password hash is replaced by the revision that
    added the user."""
    change = pb.AuthChange()
    describe_change(before, after, change)
    for user in change.users:
        user.password = after.added.get(user.name.decode(), 0).to_bytes(8, "big")
    return change.SerializeToString()


def unpacked(before: Auth, data: bytes) -> Auth:
    """The state after a `packed` change. It has only what permission checks need."""
    change = pb.AuthChange.FromString(data)
    users: _Users = dict.fromkeys(change.deleted_users)
    added: dict[str, int | None] = dict.fromkeys(change.deleted_users)
    # The rows are copied, because a part of `change` would keep all of it in memory.
    for user in change.users:
        users[user.name.decode()] = pb.User(name=user.name, roles=user.roles)
        added[user.name.decode()] = int.from_bytes(user.password, "big")
    roles: _Roles = dict.fromkeys(change.deleted_roles)
    for role in change.roles:
        roles[role.name.decode()] = pb.Role(name=role.name, keyPermission=role.keyPermission)
    return Auth(
        on=change.enabled,
        revision=change.revision,
        users=before.users.updated(users),
        roles=before.roles.updated(roles),
        added=before.added.updated(added),
    )


def login(auth: Auth, request: pb.Login) -> None:
    """Raise the client's error if the user may not have a token: auth is off,
    or the name or password hash does not match."""
    if not auth.on:
        raise errors.AuthNotEnabled
    user = auth.users.get(request.name)
    if user is None or user.password != request.password:
        raise errors.AuthFailed


def new_token(auth: Auth, prefix: str, index: int) -> str:
    """The auth token that the login in log entry `index` issues: `prefix`, a signature made with the cluster secret,
    and the index. The signature proves to a member that has not applied the entry yet that it exists."""
    return f"{prefix}{_signature(auth, prefix, index)}.{index}"


def entry_of(auth: Auth, token: bytes) -> int:
    """The index of the entry that issued the token, or 0 if the token is forged or the cluster has no secret yet."""
    signed, _, index = token.decode("latin-1").rpartition(".")
    if not auth.secret or not (index.isascii() and index.isdigit() and len(index) < 20):
        return 0
    prefix = signed[:-_SIGNATURE_LENGTH]
    signature = signed[-_SIGNATURE_LENGTH:]
    wanted = _signature(auth, prefix, int(index))
    return int(index) if hmac.compare_digest(signature.encode(), wanted.encode()) else 0


def _signature(auth: Auth, prefix: str, index: int) -> str:
    return hmac.digest(auth.secret, f"{prefix}.{index}".encode(), "sha256").hex()[:_SIGNATURE_LENGTH]


def with_secret(auth: Auth, request: pb.ClusterSecret, batch: Batch) -> Auth:
    if auth.secret or not request.secret:
        return auth
    batch.put(_SECRET, request.secret)
    return auth._replace(secret=request.secret)


def _write(batch: Batch, start: bytes, changes: Mapping[str, Message | None]) -> None:
    """Add the writes for `changes` to `batch`, under the key prefix `start`. A change of None deletes its row."""
    for name, row in changes.items():
        if row is None:
            batch.delete(start + name.encode())
        else:
            batch.put(start + name.encode(), row.SerializeToString())


# ---- users


def _user(auth: Auth, name: str) -> pb.User:
    user = auth.users.get(name)
    if user is None:
        raise errors.UserNotFound
    return user


def _password(hashed: str) -> bytes:
    """Decode a base64 password hash. Padding after a complete group of four characters is removed first, because only
    some versions of Python reject it."""
    unpadded = hashed.rstrip("=")
    try:
        return base64.b64decode(hashed if len(unpadded) % 4 else unpadded, validate=True)
    except ValueError:
        raise errors.NoPasswordUser from None  # etcd returns the same error


def _with_roles(user: pb.User, roles: list[str]) -> pb.User:
    return pb.User(name=user.name, password=user.password, roles=roles, options=user.options)


def user_add(auth: Auth, request: pb.AuthUserAddRequest) -> _Changes:
    if not request.name:
        raise errors.UserEmpty
    if request.name in (NODE, NOBODY):
        raise errors.InvalidAuthManagement
    if request.name in auth.users:
        raise errors.UserExists
    password = b"" if request.options.no_password else _password(request.hashedPassword)
    return {request.name: pb.User(name=request.name.encode(), password=password, options=request.options)}, {}


def user_delete(auth: Auth, request: pb.AuthUserDeleteRequest) -> _Changes:
    if auth.on and request.name == ROOT:
        raise errors.InvalidAuthManagement
    _user(auth, request.name)
    return {request.name: None}, {}


def user_change_password(auth: Auth, request: pb.AuthUserChangePasswordRequest) -> _Changes:
    user = _user(auth, request.name)
    password = b"" if user.options.no_password else _password(request.hashedPassword)
    return {request.name: pb.User(name=user.name, password=password, roles=user.roles, options=user.options)}, {}


def user_grant_role(auth: Auth, request: pb.AuthUserGrantRoleRequest) -> _Changes | None:
    user = _user(auth, request.user)
    if request.role != ROOT and request.role not in auth.roles:
        raise errors.RoleNotFound
    if request.role in user.roles:
        return None
    return {request.user: _with_roles(user, _sorted([*user.roles, request.role]))}, {}


def user_revoke_role(auth: Auth, request: pb.AuthUserRevokeRoleRequest) -> _Changes:
    if auth.on and request.name == request.role == ROOT:
        raise errors.InvalidAuthManagement
    user = _user(auth, request.name)
    if request.role not in user.roles:
        raise errors.RoleNotGranted
    return {request.name: _without_role(user, request.role)}, {}


def _without_role(user: pb.User, role: str) -> pb.User:
    return _with_roles(user, [name for name in user.roles if name != role])


def _sorted(names: list[str]) -> list[str]:
    """Sort bytewise. etcd requires this order for its binary search."""
    return sorted(names, key=str.encode)


# ---- roles


def _role(auth: Auth, name: str) -> pb.Role:
    role = auth.roles.get(name)
    if role is None:
        raise errors.RoleNotFound
    return role


def role_add(auth: Auth, request: pb.AuthRoleAddRequest) -> _Changes:
    if not request.name:
        raise errors.RoleEmpty
    if request.name in auth.roles:
        raise errors.RoleExists
    return {}, {request.name: pb.Role(name=request.name.encode())}


def role_delete(auth: Auth, request: pb.AuthRoleDeleteRequest) -> _Changes:
    if auth.on and request.role == ROOT:
        raise errors.InvalidAuthManagement
    _role(auth, request.role)
    holders = auth.holders.get(request.role, _NO_HOLDERS)
    return {name: _without_role(auth.users[name], request.role) for name in holders}, {request.role: None}


def role_grant_permission(auth: Auth, request: pb.AuthRoleGrantPermissionRequest) -> _Changes:
    if not request.HasField("perm"):
        raise errors.PermissionNotGiven
    new = request.perm
    if not new.key or (new.range_end not in (b"", b"\0") and new.range_end <= new.key):
        raise errors.InvalidAuthManagement
    role = _role(auth, request.name)
    others = [perm for perm in role.keyPermission if (perm.key, perm.range_end) != (new.key, new.range_end)]
    permissions = sorted([*others, new], key=lambda perm: (perm.key, perm.range_end))
    return {}, {request.name: pb.Role(name=role.name, keyPermission=permissions)}


def role_revoke_permission(auth: Auth, request: pb.AuthRoleRevokePermissionRequest) -> _Changes:
    role = _role(auth, request.role)
    left = [perm for perm in role.keyPermission if (perm.key, perm.range_end) != (request.key, request.range_end)]
    if len(left) == len(role.keyPermission):
        raise errors.PermissionNotGranted
    return {}, {request.role: pb.Role(name=role.name, keyPermission=left)}


# ---- reads


def status(auth: Auth, request: pb.AuthStatusRequest) -> Message:
    return pb.AuthStatusResponse(enabled=auth.on, authRevision=auth.revision)


def authenticate(auth: Auth, request: pb.AuthenticateRequest) -> Message:
    raise errors.AuthNotEnabled


def user_get(auth: Auth, request: pb.AuthUserGetRequest) -> Message:
    return pb.AuthUserGetResponse(roles=_user(auth, request.name).roles)


def user_list(auth: Auth, request: pb.AuthUserListRequest) -> Message:
    return pb.AuthUserListResponse(users=_sorted([*auth.users]))


def role_get(auth: Auth, request: pb.AuthRoleGetRequest) -> Message:
    role = _role(auth, request.role)
    return pb.AuthRoleGetResponse(perm=[ALL] if request.role == ROOT else role.keyPermission)


def role_list(auth: Auth, request: pb.AuthRoleListRequest) -> Message:
    return pb.AuthRoleListResponse(roles=_sorted([*auth.roles]))
