"""The table of methods that the state machine executes, and the functions that look a request up in it.

    payload ──parse()──▶ validated request                     the same on every member; applying an entry relies on it
       └────accept()───▶ path (write or read), plain payload   also enforces this member's limits

To add a method that reads or writes the replicated state, define it (kvorum.wire.DEFINITIONS), write its handler
(storage.state.writes or storage.state.queries), and add a row to STORE_METHODS. The apply process includes every row in
its own table (cluster/apply/methods.py).

A member calls `accept` when it receives a request. `parse` runs again when the entry is applied, because another
process, possibly of another version, wrote the entry. There it must give the same result on every member, so it ignores
the limits, which are local configuration.

storage.requests.normalizer defines what a payload means, and the protobuf library parses only its output. Plain puts,
deletions and transactions (storage.requests.decoder) need neither. `accept` normalizes every other payload, so a new
entry also has one meaning for members of earlier releases, whose parsers differ on unusual encodings. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import DEFINITIONS, Access, Method
from storage.mvcc.reads import Pieces, ResponseBody, Steps
from storage.requests import decoder, validation
from storage.requests.normalizer import normalize
from storage.requests.ops import Delete, Op, Put, Txn
from storage.state import auth, queries, requests, writes
from storage.state.changes import Changes
from storage.state.queries import ReadView, Store
from storage.state.requests import Limits, Path, StoredSize


class StoreMethod:
    """One row of STORE_METHODS.

    Args:
      method: the method's number. Its definition in kvorum.wire has the request's class, and says who may call it.
      internal: the protobuf class of the request, for a method that only members propose, which has no definition.
      parsed: the class in storage.requests.ops that `parse` returns instead of a protobuf message, if there is one.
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
        method: Method,
        *,
        internal: Any = None,
        parsed: type | None = None,
        write: Callable[[Changes, Any], ResponseBody] | None = None,
        read: Callable[[Store, ReadView, Any], bytes | Steps[bytes | Pieces]] | None = None,
        validate: Callable[[Any], None] | None = None,
        route: Callable[[Any], Path] | None = None,
        growth: Callable[[Any, StoredSize], int] | None = None,
        modifies_data: bool = False,
        reads_data: bool = False,
    ) -> None:
        self.method = method
        self.write = write
        self.read = read
        self.request: Any = internal or DEFINITIONS[method].shape.request
        self.access = DEFINITIONS[method].access if method in DEFINITIONS else Access.MEMBER
        self.parsed: type = parsed or self.request
        self.validate = validate
        self.route = route
        self.growth = growth
        self.modifies_data = modifies_data
        self.reads_data = reads_data

    def path(self, request: object) -> Path:
        """How a parsed request is served: through the log, or as a linearizable or serializable read. Raises the
        client's error for a request that has no such path, such as an unknown alarm action."""
        if self.route is not None:
            return self.route(request)
        return Path.LINEARIZABLE if self.write is None else Path.WRITE


def _auth_write(method: Method, edit: auth.Edit) -> StoreMethod:
    return StoreMethod(method, write=writes.edit_auth(edit))


def _auth_read(method: Method, query: auth.Query) -> StoreMethod:
    return StoreMethod(method, read=queries.query_auth(query))


_ROWS: Final = [
    # Keys
    StoreMethod(
        Method.RANGE,
        read=queries.read_range,
        validate=validation.validate_range,
        route=requests.route_range,
        reads_data=True,
    ),
    StoreMethod(
        Method.PUT,
        write=writes.put,
        parsed=Put,
        growth=requests.op_growth,
        modifies_data=True,
    ),
    StoreMethod(
        Method.DELETE_RANGE,
        write=writes.delete_range,
        parsed=Delete,
        modifies_data=True,
    ),
    StoreMethod(
        Method.TXN,
        parsed=Txn,
        write=writes.execute_txn,
        read=queries.read_txn,
        route=requests.route_txn,
        growth=requests.op_growth,
        modifies_data=True,
        reads_data=True,
    ),
    StoreMethod(Method.COMPACT, write=writes.compact, modifies_data=True),
    # Leases
    StoreMethod(
        Method.LEASE_GRANT,
        write=writes.grant_lease,
        validate=requests.validate_grant,
        growth=requests.grant_growth,
        modifies_data=True,
    ),
    StoreMethod(Method.LEASE_REVOKE, write=writes.revoke_lease, modifies_data=True),
    # Client sessions. Alarms do not reject them, because deletions need a session too.
    StoreMethod(Method.SESSION_CLOSE, write=writes.close_session),
    # Maintenance
    StoreMethod(Method.ALARM, write=writes.change_alarm, read=queries.list_alarms, route=requests.route_alarm),
    StoreMethod(Method.HASH, read=queries.hash_all, route=requests.route_local),
    StoreMethod(Method.HASH_KV, read=queries.hash_kv, route=requests.route_local),
    # Auth
    StoreMethod(Method.AUTH_ENABLE, write=writes.enable_auth),
    StoreMethod(Method.AUTH_DISABLE, write=writes.disable_auth),
    _auth_read(Method.AUTH_STATUS, auth.status),
    _auth_read(Method.AUTHENTICATE, auth.authenticate),
    _auth_write(Method.USER_ADD, auth.user_add),
    _auth_read(Method.USER_GET, auth.user_get),
    _auth_read(Method.USER_LIST, auth.user_list),
    _auth_write(Method.USER_DELETE, auth.user_delete),
    _auth_write(Method.USER_CHANGE_PASSWORD, auth.user_change_password),
    _auth_write(Method.USER_GRANT_ROLE, auth.user_grant_role),
    _auth_write(Method.USER_REVOKE_ROLE, auth.user_revoke_role),
    _auth_write(Method.ROLE_ADD, auth.role_add),
    _auth_read(Method.ROLE_GET, auth.role_get),
    _auth_read(Method.ROLE_LIST, auth.role_list),
    _auth_write(Method.ROLE_DELETE, auth.role_delete),
    _auth_write(Method.ROLE_GRANT_PERMISSION, auth.role_grant_permission),
    _auth_write(Method.ROLE_REVOKE_PERMISSION, auth.role_revoke_permission),
    # Proposed by members
    StoreMethod(
        Method.MEMBER_PUBLISH,
        internal=pb.MemberPublish,
        write=writes.publish_member,
        validate=requests.validate_publish,
    ),
    StoreMethod(Method.LEASE_EXPIRE, internal=pb.LeaseExpire, write=writes.expire_leases, modifies_data=True),
    StoreMethod(Method.LEASE_CHECKPOINT, internal=pb.LeaseCheckpoints, write=writes.checkpoint_leases),
    StoreMethod(Method.LEASE_LEAD, internal=pb.LeaseLead, write=writes.set_lessor),
    StoreMethod(Method.HASH_CHECK, internal=pb.HashCheck, write=writes.record_hash_check),
    StoreMethod(Method.LOGIN, internal=pb.Login, write=writes.login),
    StoreMethod(Method.CLUSTER_SECRET, internal=pb.ClusterSecret, write=writes.set_cluster_secret),
    StoreMethod(Method.ACT_FOR, internal=pb.ActFor),  # names the user of the next records; WriteTxn consumes it
    StoreMethod(Method.IN_SESSION, internal=pb.InSession),  # likewise, their client session
    StoreMethod(Method.SESSION_CREATE, internal=pb.SessionCreate, write=writes.create_session),
    StoreMethod(Method.SESSION_TICK, internal=pb.SessionTick, write=writes.tick_sessions),
]

STORE_METHODS: Final[dict[int, StoreMethod]] = {row.method: row for row in _ROWS}

BY_REQUEST_TYPE: Final[dict[type, StoreMethod]] = {row.parsed: row for row in STORE_METHODS.values()}
"""The rows of STORE_METHODS, by the type that `parse` returns."""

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
        # The fast decoder accepts only plain encodings. Any other valid one is rewritten first.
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


def accept(method: int, payload: bytes, limits: Limits, strict: bool = False) -> tuple[Path, bytes, object]:
    """Validate a client's request against this member's limits. Returns its path, the payload to propose or to
    read, which is `payload` itself unless its encoding is unusual, and the parsed request of a write.
    `strict` also rejects the transactions in which older releases (below feature level 4) find a duplicate key.

    Raises the client's error: Malformed (also for messages nested deeper than normalizer.DEPTH_MAX), EmptyKey,
    KeyNotFound (an operation without a request), ValueProvided, LeaseProvided, InvalidSortOption, TooManyOps,
    DuplicateKey, LeaseTTLTooLarge, RequestTooLarge, Unimplemented, Refused (an unknown alarm action).
    """
    # A shortcut for the commonest read, the latest value of one key, which needs no parsing.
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
