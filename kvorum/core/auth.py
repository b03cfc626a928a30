"""The request builders for users, roles and permissions. kvorum.core.api describes the conventions.

A user has roles, and a role has permissions for ranges of keys. Permissions are enforced after enable_auth(). From then
on these calls need the root role, except for auth_status(), get_user() for the caller itself, and get_role() for the
caller's roles. The semantics are etcd's (v3 API: Auth).
"""

from __future__ import annotations

import base64
from collections.abc import Callable

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.results import Permission
from kvorum.txn import Key, to_bytes
from kvorum.wire import Method

__all__ = [
    "add_role",
    "add_user",
    "auth_status",
    "change_password",
    "disable_auth",
    "enable_auth",
    "get_role",
    "get_role_response",
    "get_user",
    "get_user_response",
    "grant_permission",
    "grant_role",
    "list_roles",
    "list_roles_response",
    "list_users",
    "list_users_response",
    "remove_role",
    "remove_user",
    "revoke_permission",
    "revoke_role",
]


def _write[M: Message](method: Method, request: Message, answer: type[M], timeout: float | None) -> Request[M]:
    return Request(method, request.SerializeToString(), answer.FromString, False, timeout)


def _read[T](method: Method, request: Message, read: Callable[[bytes], T], timeout: float | None) -> Request[T]:
    return Request(method, request.SerializeToString(), read, True, timeout)


def enable_auth(*, timeout: float | None = None) -> Request[pb.AuthEnableResponse]:
    """Enable authentication: every client must log in and is limited to its permissions.

    Raises:
      RootUserNotExist: add the user root first. RootRoleNotExist: grant it the role root first.
    """
    return _write(Method.AUTH_ENABLE, pb.AuthEnableRequest(), pb.AuthEnableResponse, timeout)


def disable_auth(*, timeout: float | None = None) -> Request[pb.AuthDisableResponse]:
    """Disable authentication: every client has full access. Users and roles are kept."""
    return _write(Method.AUTH_DISABLE, pb.AuthDisableRequest(), pb.AuthDisableResponse, timeout)


def auth_status(*, timeout: float | None = None) -> Request[pb.AuthStatusResponse]:
    """Whether clients must log in (`enabled`), and the revision of users and roles (`authRevision`)."""
    return _read(Method.AUTH_STATUS, pb.AuthStatusRequest(), pb.AuthStatusResponse.FromString, timeout)


def add_user(
    name: str, password: str = "", *, no_password: bool = False, hash: bytes = b"", timeout: float | None = None
) -> Request[pb.AuthUserAddResponse]:
    """Add a user. It has no roles yet.

    Args:
      no_password: disable password login. The user can still be identified by a CURVE key or, over gRPC, by a client
        certificate.
      hash: a bcrypt hash to use instead of `password`, for importing a user from another cluster.
    Raises:
      UserExists, UserEmpty.
      ValueError: not exactly one of `password`, `no_password` and `hash` is given. An empty password counts as none.
    """
    if sum(map(bool, (password, no_password, hash))) != 1:
        raise ValueError("add_user() needs exactly one of a password that is not empty, no_password=True and hash")
    request = pb.AuthUserAddRequest(name=name, password=password, options=pb.UserAddOptions(no_password=no_password))
    if hash:
        request.is_hashed = True
        request.hashedPassword = base64.b64encode(hash).decode()
        request.password = request.hashedPassword  # a member without `is_hashed` refuses this as too long
    return _write(Method.USER_ADD, request, pb.AuthUserAddResponse, timeout)


def remove_user(name: str, *, timeout: float | None = None) -> Request[pb.AuthUserDeleteResponse]:
    """Remove a user. Raises UserNotFound."""
    return _write(Method.USER_DELETE, pb.AuthUserDeleteRequest(name=name), pb.AuthUserDeleteResponse, timeout)


def get_user(name: str, *, timeout: float | None = None) -> Request[list[str]]:
    """The names of a user's roles. Raises UserNotFound."""
    return _read(Method.USER_GET, pb.AuthUserGetRequest(name=name), _roles_of_user, timeout)


def _roles_of_user(reply: bytes) -> list[str]:
    return list(pb.AuthUserGetResponse.FromString(reply).roles)


def get_user_response(name: str, *, timeout: float | None = None) -> Request[pb.AuthUserGetResponse]:
    """The whole AuthUserGetResponse, from which get_user() takes the names of a user's roles."""
    return _read(Method.USER_GET, pb.AuthUserGetRequest(name=name), pb.AuthUserGetResponse.FromString, timeout)


def list_users(*, timeout: float | None = None) -> Request[list[str]]:
    """The names of all users."""
    return _read(Method.USER_LIST, pb.AuthUserListRequest(), _users, timeout)


def _users(reply: bytes) -> list[str]:
    return list(pb.AuthUserListResponse.FromString(reply).users)


def list_users_response(*, timeout: float | None = None) -> Request[pb.AuthUserListResponse]:
    """The whole AuthUserListResponse, from which list_users() takes the names of all users."""
    return _read(Method.USER_LIST, pb.AuthUserListRequest(), pb.AuthUserListResponse.FromString, timeout)


def change_password(
    name: str, password: str, *, timeout: float | None = None
) -> Request[pb.AuthUserChangePasswordResponse]:
    """Change a user's password, which invalidates the user's auth tokens.

    Raises:
      UserNotFound.
      ValueError: `password` is empty, which would lock the user out.
    """
    if not password:
        raise ValueError("change_password() needs a password that is not empty")
    request = pb.AuthUserChangePasswordRequest(name=name, password=password)
    return _write(Method.USER_CHANGE_PASSWORD, request, pb.AuthUserChangePasswordResponse, timeout)


def grant_role(user: str, role: str, *, timeout: float | None = None) -> Request[pb.AuthUserGrantRoleResponse]:
    """Grant a role to a user. Raises UserNotFound or RoleNotFound."""
    request = pb.AuthUserGrantRoleRequest(user=user, role=role)
    return _write(Method.USER_GRANT_ROLE, request, pb.AuthUserGrantRoleResponse, timeout)


def revoke_role(user: str, role: str, *, timeout: float | None = None) -> Request[pb.AuthUserRevokeRoleResponse]:
    """Revoke a role from a user. Raises UserNotFound or RoleNotGranted."""
    request = pb.AuthUserRevokeRoleRequest(name=user, role=role)
    return _write(Method.USER_REVOKE_ROLE, request, pb.AuthUserRevokeRoleResponse, timeout)


def add_role(name: str, *, timeout: float | None = None) -> Request[pb.AuthRoleAddResponse]:
    """Add a role. It has no permissions yet. Raises RoleExists or RoleEmpty."""
    return _write(Method.ROLE_ADD, pb.AuthRoleAddRequest(name=name), pb.AuthRoleAddResponse, timeout)


def remove_role(name: str, *, timeout: float | None = None) -> Request[pb.AuthRoleDeleteResponse]:
    """Remove a role, and revoke it from all users. Raises RoleNotFound."""
    return _write(Method.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=name), pb.AuthRoleDeleteResponse, timeout)


def get_role(name: str, *, timeout: float | None = None) -> Request[list[Permission]]:
    """The permissions of a role. Raises RoleNotFound."""
    return _read(Method.ROLE_GET, pb.AuthRoleGetRequest(role=name), _permissions, timeout)


def _permissions(reply: bytes) -> list[Permission]:
    granted = pb.AuthRoleGetResponse.FromString(reply).perm
    return [
        Permission(pb.Permission.Type.Name(entry.permType).lower(), entry.key, entry.range_end) for entry in granted
    ]


def get_role_response(name: str, *, timeout: float | None = None) -> Request[pb.AuthRoleGetResponse]:
    """The whole AuthRoleGetResponse, from which get_role() takes the permissions of a role."""
    return _read(Method.ROLE_GET, pb.AuthRoleGetRequest(role=name), pb.AuthRoleGetResponse.FromString, timeout)


def list_roles(*, timeout: float | None = None) -> Request[list[str]]:
    """The names of all roles."""
    return _read(Method.ROLE_LIST, pb.AuthRoleListRequest(), _roles, timeout)


def _roles(reply: bytes) -> list[str]:
    return list(pb.AuthRoleListResponse.FromString(reply).roles)


def list_roles_response(*, timeout: float | None = None) -> Request[pb.AuthRoleListResponse]:
    """The whole AuthRoleListResponse, from which list_roles() takes the names of all roles."""
    return _read(Method.ROLE_LIST, pb.AuthRoleListRequest(), pb.AuthRoleListResponse.FromString, timeout)


def grant_permission(
    role: str, permission: str, key: Key, range_end: Key = b"", *, timeout: float | None = None
) -> Request[pb.AuthRoleGrantPermissionResponse]:
    """Grant a role access to a key or range. Replaces the role's existing permission for the same range.

    Args:
      permission: "read", "write" or "readwrite".
      range_end: as in a range: b"" means only `key`, b"\\0" all keys from `key` on. For a prefix:
        `grant_permission(role, "read", *kvorum.txn.prefix_range("config/"))`.
    Raises:
      RoleNotFound. ValueError: unknown permission.
    """
    granted = pb.Permission(
        permType=pb.Permission.Type.Value(permission.upper()),  # type: ignore[arg-type]
        key=to_bytes(key),
        range_end=to_bytes(range_end),
    )
    request = pb.AuthRoleGrantPermissionRequest(name=role, perm=granted)
    return _write(Method.ROLE_GRANT_PERMISSION, request, pb.AuthRoleGrantPermissionResponse, timeout)


def revoke_permission(
    role: str, key: Key, range_end: Key = b"", *, timeout: float | None = None
) -> Request[pb.AuthRoleRevokePermissionResponse]:
    """Revoke a role's permission for exactly this range. Raises RoleNotFound or PermissionNotGranted."""
    request = pb.AuthRoleRevokePermissionRequest(role=role, key=to_bytes(key), range_end=to_bytes(range_end))
    return _write(Method.ROLE_REVOKE_PERMISSION, request, pb.AuthRoleRevokePermissionResponse, timeout)
