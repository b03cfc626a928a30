"""The table of methods that the state machine executes, and the functions that look a request up in it.

    payload ──parse()──▶ validated request                     the same on every member; applying an entry relies on it
       └─────admit()───▶ path (write or read), plain payload   also enforces this member's limits

To add a method that reads or writes the replicated state, define its messages (kvorum.wire.METHODS), write its handler
(storage.state.writes or storage.state.queries), and add a row to STORE_METHODS. The apply process includes every row in
its own table (cluster/apply/methods.py).

A member calls `admit` when it receives a request. `parse` runs again when the entry is applied, because another
process, possibly of another version, wrote the entry. There it must give the same result on every member, so it ignores
the limits, which are local configuration.

storage.requests.normalizer defines what a payload means, and the protobuf library parses only its output. Plain puts,
deletions and transactions (storage.requests.decoder) need neither. `admit` normalizes every other payload, so a new
entry also has one meaning for members of earlier releases, whose parsers differ on unusual encodings. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.mvcc.reads import Pieces, ResponseBody, Steps
from storage.requests import decoder, validation
from storage.requests.normalizer import normalize
from storage.requests.ops import Delete, Op, Put, Txn
from storage.state import auth, queries, requests, writes
from storage.state.changes import Changes
from storage.state.queries import ReadView, Store
from storage.state.requests import Limits, Path, StoredSize


class Access(IntEnum):
    """Who may call a method while auth is enabled."""

    ANYONE = 0
    """No user is required."""
    USER = 1
    """Any authenticated user."""
    KEYS = 2
    """storage.state.permissions.check decides from the parsed request."""
    SELF = 3
    """Like KEYS, and the user must exist."""
    ROOT = 4
    MEMBER = 5
    """Only members propose it; clients cannot call it."""


class StoreMethod:
    """One row of STORE_METHODS.

    Args:
      request: the protobuf class of the request.
      parsed: the class of storage.requests.ops as which `parse` decodes and validates it, if there is one.
      write: applies the request as part of a log entry.
      read: serves the request from the last commit.
      validate: raises the client's error if the request is invalid regardless of the stored data.
      route: chooses the path. The default is WRITE if there is a `write` handler, otherwise LINEARIZABLE.
      growth: returns how many bytes of the space quota the request can use. A NOSPACE alarm rejects it if that is
        above 0.
      modifies_data: as a write, it changes keys, leases or history, so any CORRUPT alarm rejects it.
      reads_data: as a read, it returns keys, so a member that has a CORRUPT alarm rejects it.
    """

    def __init__(
        self,
        request: Any,
        access: Access,
        *,
        parsed: type | None = None,
        write: Callable[[Changes, Any], ResponseBody] | None = None,
        read: Callable[[Store, ReadView, Any], bytes | Steps[bytes | Pieces]] | None = None,
        validate: Callable[[Any], None] | None = None,
        route: Callable[[Any], Path] | None = None,
        growth: Callable[[Any, StoredSize], int] | None = None,
        modifies_data: bool = False,
        reads_data: bool = False,
    ) -> None:
        self.request, self.access, self.write, self.read = request, access, write, read
        self.parsed: type = parsed or request
        self.validate, self.route, self.growth = validate, route, growth
        self.modifies_data, self.reads_data = modifies_data, reads_data

    def path(self, request: object) -> Path:
        """The path of a parsed request. Raises the client's error if there is none."""
        if self.route is not None:
            return self.route(request)
        return Path.LINEARIZABLE if self.write is None else Path.WRITE


def _auth_write(request: Any, edit: auth.Edit) -> StoreMethod:
    return StoreMethod(request, Access.ROOT, write=writes.edit_auth(edit))


def _auth_read(request: Any, access: Access, query: auth.Query) -> StoreMethod:
    return StoreMethod(request, access, read=queries.query_auth(query))


STORE_METHODS: Final[dict[int, StoreMethod]] = {
    # Keys
    Method.RANGE: StoreMethod(
        pb.RangeRequest,
        Access.KEYS,
        read=queries.read_range,
        validate=validation.validate_range,
        route=requests.route_range,
        reads_data=True,
    ),
    Method.PUT: StoreMethod(
        pb.PutRequest,
        Access.KEYS,
        write=writes.put,
        parsed=Put,
        growth=requests.op_growth,
        modifies_data=True,
    ),
    Method.DELETE_RANGE: StoreMethod(
        pb.DeleteRangeRequest,
        Access.KEYS,
        write=writes.delete_range,
        parsed=Delete,
        modifies_data=True,
    ),
    Method.TXN: StoreMethod(
        pb.TxnRequest,
        Access.KEYS,
        parsed=Txn,
        write=writes.execute_txn,
        read=queries.read_txn,
        route=requests.route_txn,
        growth=requests.op_growth,
        modifies_data=True,
        reads_data=True,
    ),
    Method.COMPACT: StoreMethod(pb.CompactionRequest, Access.ROOT, write=writes.compact, modifies_data=True),
    # Leases
    Method.LEASE_GRANT: StoreMethod(
        pb.LeaseGrantRequest,
        Access.USER,
        write=writes.grant_lease,
        validate=requests.validate_grant,
        growth=requests.grant_growth,
        modifies_data=True,
    ),
    Method.LEASE_REVOKE: StoreMethod(pb.LeaseRevokeRequest, Access.KEYS, write=writes.revoke_lease, modifies_data=True),
    # Client sessions. Alarms do not reject them, because deletions need a session too.
    Method.SESSION_CLOSE: StoreMethod(pb.SessionCloseRequest, Access.USER, write=writes.close_session),
    # Maintenance
    Method.ALARM: StoreMethod(
        pb.AlarmRequest, Access.KEYS, write=writes.change_alarm, read=queries.list_alarms, route=requests.route_alarm
    ),
    Method.HASH: StoreMethod(pb.HashRequest, Access.ROOT, read=queries.hash_all, route=requests.route_local),
    Method.HASH_KV: StoreMethod(pb.HashKVRequest, Access.ROOT, read=queries.hash_kv, route=requests.route_local),
    # Auth
    Method.AUTH_ENABLE: StoreMethod(pb.AuthEnableRequest, Access.ROOT, write=writes.enable_auth),
    Method.AUTH_DISABLE: StoreMethod(pb.AuthDisableRequest, Access.ROOT, write=writes.disable_auth),
    Method.AUTH_STATUS: _auth_read(pb.AuthStatusRequest, Access.ANYONE, auth.status),
    Method.AUTHENTICATE: _auth_read(pb.AuthenticateRequest, Access.ANYONE, auth.authenticate),
    Method.USER_ADD: _auth_write(pb.AuthUserAddRequest, auth.user_add),
    Method.USER_GET: _auth_read(pb.AuthUserGetRequest, Access.SELF, auth.user_get),
    Method.USER_LIST: _auth_read(pb.AuthUserListRequest, Access.ROOT, auth.user_list),
    Method.USER_DELETE: _auth_write(pb.AuthUserDeleteRequest, auth.user_delete),
    Method.USER_CHANGE_PASSWORD: _auth_write(pb.AuthUserChangePasswordRequest, auth.user_change_password),
    Method.USER_GRANT_ROLE: _auth_write(pb.AuthUserGrantRoleRequest, auth.user_grant_role),
    Method.USER_REVOKE_ROLE: _auth_write(pb.AuthUserRevokeRoleRequest, auth.user_revoke_role),
    Method.ROLE_ADD: _auth_write(pb.AuthRoleAddRequest, auth.role_add),
    Method.ROLE_GET: _auth_read(pb.AuthRoleGetRequest, Access.SELF, auth.role_get),
    Method.ROLE_LIST: _auth_read(pb.AuthRoleListRequest, Access.ROOT, auth.role_list),
    Method.ROLE_DELETE: _auth_write(pb.AuthRoleDeleteRequest, auth.role_delete),
    Method.ROLE_GRANT_PERMISSION: _auth_write(pb.AuthRoleGrantPermissionRequest, auth.role_grant_permission),
    Method.ROLE_REVOKE_PERMISSION: _auth_write(pb.AuthRoleRevokePermissionRequest, auth.role_revoke_permission),
    # Proposed by members
    Method.MEMBER_PUBLISH: StoreMethod(
        pb.MemberPublish, Access.MEMBER, write=writes.publish_member, validate=requests.validate_publish
    ),
    Method.LEASE_EXPIRE: StoreMethod(pb.LeaseExpire, Access.MEMBER, write=writes.expire_leases, modifies_data=True),
    Method.LEASE_CHECKPOINT: StoreMethod(pb.LeaseCheckpoints, Access.MEMBER, write=writes.checkpoint_leases),
    Method.LEASE_LEAD: StoreMethod(pb.LeaseLead, Access.MEMBER, write=writes.set_lessor),
    Method.HASH_CHECK: StoreMethod(pb.HashCheck, Access.MEMBER, write=writes.record_hash_check),
    Method.LOGIN: StoreMethod(pb.Login, Access.MEMBER, write=writes.login),
    Method.CLUSTER_SECRET: StoreMethod(pb.ClusterSecret, Access.MEMBER, write=writes.set_cluster_secret),
    Method.ACT_FOR: StoreMethod(pb.ActFor, Access.MEMBER),  # names the user of the next records; WriteTxn consumes it
    Method.IN_SESSION: StoreMethod(pb.InSession, Access.MEMBER),  # likewise, their client session
    Method.SESSION_CREATE: StoreMethod(pb.SessionCreate, Access.MEMBER, write=writes.create_session),
    Method.SESSION_TICK: StoreMethod(pb.SessionTick, Access.MEMBER, write=writes.tick_sessions),
}

BY_REQUEST_TYPE: Final[dict[type, StoreMethod]] = {row.parsed: row for row in STORE_METHODS.values()}
"""The same rows, by the type that `parse` returns."""

_RANGE: Final = int(Method.RANGE)
_PUT: Final = int(Method.PUT)
_TXN: Final = int(Method.TXN)


def parse(method: int, payload: bytes, max_txn_ops: int | None = None) -> Any:
    """Return the validated request: its message, or an operation of storage.requests.ops. Without `max_txn_ops`, a
    transaction can have any size."""
    return _parse(method, payload, max_txn_ops, True)[0]


def _parse(method: int, payload: bytes, max_txn_ops: int | None, keep_unknown: bool) -> tuple[Any, bytes]:
    """The validated request, and its payload in a plain encoding."""
    row = STORE_METHODS.get(method)
    if row is None:
        raise errors.Unimplemented
    if not issubclass(row.parsed, Op):
        payload = normalize(row.request, payload, keep_unknown)
        message = row.request.FromString(payload)
        if row.validate is not None:
            row.validate(message)
        return message, payload
    try:
        op = _decode(method, payload, max_txn_ops)
    except errors.Malformed:
        payload = normalize(row.request, payload)
        op = _decode(method, payload, max_txn_ops)
    validation.validate(op, max_txn_ops)
    if isinstance(op, Txn):
        requests.check_duplicates(op)
    return op, payload


def _decode(method: int, payload: bytes, max_txn_ops: int | None) -> Op:
    if method == _TXN:
        return decoder.txn(payload, max_txn_ops)
    return decoder.put(payload) if method == _PUT else decoder.delete(payload)


def admit(method: int, payload: bytes, limits: Limits, strict: bool = False) -> tuple[Path, bytes, object]:
    """Validate a client's request against this member's limits. Returns its path, the payload to propose or to
    read, which is `payload` itself unless its encoding is unusual, and the parsed request of a write. For `strict`, see
    requests.check_duplicates.

    Raises the client's error: Malformed (also for messages nested deeper than normalizer.DEPTH_MAX), EmptyKey,
    KeyNotFound (an operation without a request), ValueProvided, LeaseProvided, InvalidSortOption, TooManyOps,
    DuplicateKey, LeaseTTLTooLarge, RequestTooLarge, Unimplemented, Refused (an unknown alarm action).
    """
    key = requests.single_key(payload) if method == _RANGE else None
    if key is not None:
        serializable = payload[len(key) + 2 :] == requests.SERIALIZABLE
        return Path.SERIALIZABLE if serializable else Path.LINEARIZABLE, payload, None
    request, plain = _parse(method, payload, limits.max_txn_ops, False)
    if strict and isinstance(request, Txn):
        requests.check_duplicates(request, True)
    path = STORE_METHODS[method].path(request)
    if path is Path.WRITE and len(payload) > limits.max_request_bytes:
        raise errors.RequestTooLarge
    return path, plain, request


def cost(method: int, payload: bytes, stored: StoredSize = len) -> int:
    """Return how many bytes of the space quota a request can use. Raises like `parse`."""
    row = STORE_METHODS.get(method)
    if row is None or row.growth is None:
        return 0
    return row.growth(parse(method, payload), stored)
