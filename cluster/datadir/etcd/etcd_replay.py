"""Decides whether etcd's database lacks a change that its WAL has.

At its start, etcd applies the entries after the database's `consistent_index` again. Such entries do not show that
anything is missing: etcd 3.4 saves that index only with a change of keys or users, and later versions only when they
next commit the database. So each request is evaluated against the database. If none would change it, the database is
what etcd would serve. Leases and alarms can change without a new index being saved, so for them only the set that
results from all requests is compared with the database.

A request counts as a change unless it is known to have no effect. Compactions and lease checkpoints never count:
without them, more history remains and a lease lasts longer. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any

from cluster.datadir.etcd.etcd_wal import fields
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database

_ID = 1
_V2 = 2
_PUT = 4
_DELETE = 5
_TXN = 6
_GRANT = 8
_REVOKE = 9
_ALARM = 10
_HEADER = 100
_ENABLE = 1000
_DISABLE = 1011
_USER_ADD = 1100
_USER_DELETE = 1101
_PASSWORD = 1103
_USER_GRANT = 1104
_USER_REVOKE = 1105
_ROLE_ADD = 1200
_ROLE_DELETE = 1201
_ROLE_GRANT = 1203
_ROLE_REVOKE = 1204
_HARMLESS = {3, 7, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1301, 1302, 9900}
"""The fields of InternalRaftRequest that do not count as changes: reads, compactions, checkpoints, logins, and the
versions and attributes of members."""
_TTL_MAX = 9_000_000_000
_REVISION_BYTES = 17
_COMPARED = {
    pb.Compare.VERSION: "version",
    pb.Compare.CREATE: "create_revision",
    pb.Compare.MOD: "mod_revision",
    pb.Compare.VALUE: "value",
    pb.Compare.LEASE: "lease",
}


def v2_request(entry: bytes) -> dict[int, Any] | None:
    """The protobuf fields of the entry's request to etcd's v2 store, by number; None if it has none.

    An entry holds such a request directly, or in field 2 of an InternalRaftRequest. In the first case, field 2 is the
    name of an HTTP method, which tells the two apart.
    """
    request = fields(entry)
    if _V2 not in request:
        return None
    return request if request[_V2].isalpha() else fields(request[_V2])


def write_id(entry: bytes) -> int:
    """The request ID in a normal Raft entry of etcd, or 0 if the request cannot change the v3 data."""
    request = fields(entry)
    if not request.keys() - _HARMLESS - {_ID, _HEADER} or _V2 in request:
        return 0
    return int(fields(request.get(_HEADER, b"")).get(_ID, 0))


def missing_change(database: Database, entries: Iterable[bytes]) -> str:
    """What these normal entries would change in the database, as a noun phrase; "" if nothing.

    Raises DecodeError and Damaged.
    """
    requests = []
    for entry in entries:
        if v2_request(entry) is None:
            request = fields(entry)
            # Field 2 of the header is the user's name.
            user = fields(request.get(_HEADER, b"")).get(2, b"")
            requests += [(kind, request[kind], user) for kind in request.keys() - _HARMLESS - {_ID, _HEADER}]
    if not requests:
        return ""
    state = _State(database, [_as_txn(kind, body) for kind, body, _ in requests if kind in (_DELETE, _TXN)])
    for kind, body, user in requests:
        if change := state.apply(kind, body, user):
            return change
    if state.new_leases:
        return "a new lease"
    return "a change of alarms" if state.alarms != _alarms(database) else ""


class _State:
    """etcd's database, plus the leases and alarms that the requests evaluated so far would add or remove.

    `txns` are all transactions and deletions that will be evaluated. Only the keys that they read are loaded.
    """

    def __init__(self, database: Database, txns: list[pb.TxnRequest]) -> None:
        self._database = database
        self._txns = txns
        self._leases = {int.from_bytes(id, "big", signed=True) for id, _ in database.entries(b"lease")}
        self._users = {name: pb.User.FromString(user) for name, user in database.entries(b"authUsers")}
        self._roles = {name: pb.Role.FromString(role) for name, role in database.entries(b"authRoles")}
        self._has_auth = dict(database.entries(b"auth")).get(b"authEnabled") == b"\1"
        self.new_leases: set[int] = set()
        self.alarms = _alarms(database)

    def apply(self, kind: int, body: bytes, user: bytes) -> str:
        """Evaluate one request of `user`. Returns what it would change, as a noun phrase, or "". New leases and changes
        of alarms are only tracked, because a later request can undo them."""
        is_full = any(alarm == pb.NOSPACE for _, alarm in self.alarms)
        if kind in (_PUT, _DELETE, _TXN):
            txn = _as_txn(kind, body)
            # Under the alarm NOSPACE, etcd rejects a transaction with a put in either branch.
            if is_full and any(op.HasField("request_put") for op in (*txn.success, *txn.failure)):
                return ""
            return self._key_change(txn, user)
        if kind == _GRANT:
            grant = pb.LeaseGrantRequest.FromString(body)
            if not is_full and grant.TTL <= _TTL_MAX:
                self.new_leases |= {grant.ID} - self._leases
        elif kind == _REVOKE:
            id = pb.LeaseRevokeRequest.FromString(body).ID
            self.new_leases.discard(id)
            return "the end of a lease" if id in self._leases else ""
        elif kind == _ALARM:
            request = pb.AlarmRequest.FromString(body)
            if request.action == pb.AlarmRequest.ACTIVATE and request.alarm != pb.NONE:
                self.alarms.add((request.memberID, request.alarm))
            elif request.action == pb.AlarmRequest.DEACTIVATE:
                self.alarms.discard((request.memberID, request.alarm))
        elif (changes := self._changes_auth(kind, body)) is None:
            return f"a request of the unknown type {kind}"
        elif changes and self._is_admin(user):
            return "a change of users, roles or authentication"
        return ""

    def _key_change(self, txn: pb.TxnRequest, user: bytes) -> str:
        """What the transaction would change: "a put", "a deletion" or "". The result is also "" if one of its writes
        lacks a permission or a lease, because etcd then rejects the whole transaction."""
        change = ""
        for op in self._executed(txn):
            if op.HasField("request_put"):
                put = op.request_put
                lacks_lease = put.lease and put.lease not in self._leases and put.lease not in self.new_leases
                if lacks_lease or not self._may_write(user, put.key):
                    return ""
                change = "a put"
            elif op.HasField("request_delete_range"):
                delete = op.request_delete_range
                if not self._may_write(user, delete.key):
                    return ""
                if self._range(delete.key, delete.range_end):
                    change = "a deletion"
        return change

    def _executed(self, txn: pb.TxnRequest) -> Iterator[pb.RequestOp]:
        branch = txn.success if all(map(self._holds, txn.compare)) else txn.failure
        for op in branch:
            yield from self._executed(op.request_txn) if op.HasField("request_txn") else [op]

    def _holds(self, compare: pb.Compare) -> bool:
        """Whether the comparison holds for every key in its range. As in etcd, a missing key has zeros in all
        fields, but a comparison of its value fails."""
        kvs = self._range(compare.key, compare.range_end)
        if not kvs and compare.target == pb.Compare.VALUE:
            return False
        name = _COMPARED.get(compare.target)
        for kv in kvs or [pb.KeyValue()]:
            ours, theirs = (getattr(kv, name), getattr(compare, name)) if name else (0, 0)
            results = {
                pb.Compare.EQUAL: ours == theirs,
                pb.Compare.GREATER: ours > theirs,
                pb.Compare.LESS: ours < theirs,
                pb.Compare.NOT_EQUAL: ours != theirs,
            }
            if not results.get(compare.result, True):
                return False
        return True

    def _range(self, start: bytes, end: bytes) -> list[pb.KeyValue]:
        if not end:
            return [self._keys[start]] if start in self._keys else []
        return [kv for key, kv in self._keys.items() if _contains(start, end, key)]

    @cached_property
    def _keys(self) -> dict[bytes, pb.KeyValue]:
        """The live keys that the requests compare or delete."""
        wanted = {key_range for txn in self._txns for key_range in _read_ranges(txn)}
        ranges = [(start, end) for start, end in wanted if end]
        live: dict[bytes, pb.KeyValue] = {}
        for revision, value in self._database.entries(b"key"):
            kv = pb.KeyValue.FromString(value)
            if len(revision) > _REVISION_BYTES:  # a tombstone
                live.pop(kv.key, None)
            elif kv.key and ((kv.key, b"") in wanted or any(_contains(*key_range, kv.key) for key_range in ranges)):
                live[kv.key] = kv
        return live

    def _is_admin(self, user: bytes) -> bool:
        return not self._has_auth or "root" in self._users.get(user, pb.User()).roles

    def _may_write(self, user: bytes, key: bytes) -> bool:
        roles = (self._roles.get(name.encode(), pb.Role()) for name in self._users.get(user, pb.User()).roles)
        return self._is_admin(user) or any(
            grant.permType != pb.Permission.READ and _contains(grant.key, grant.range_end, key)
            for role in roles
            for grant in role.keyPermission
        )

    def _changes_auth(self, kind: int, body: bytes) -> bool | None:
        """Whether this auth request would change anything; None if `kind` is no auth request. A request about a user or
        role names it in field 1."""
        request = fields(body)
        name = request.get(1, b"")
        argument = request.get(2, b"")
        user = self._users.get(name)
        role = self._roles.get(name)
        if kind == _ENABLE:
            return not self._has_auth and "root" in self._users.get(b"root", pb.User()).roles
        if kind == _DISABLE:
            return self._has_auth
        if kind in (_USER_ADD, _ROLE_ADD):
            return bool(name) and (user if kind == _USER_ADD else role) is None
        if kind in (_USER_DELETE, _PASSWORD):
            return user is not None
        if kind == _USER_GRANT:
            return user is not None and argument.decode() not in user.roles and argument in (b"root", *self._roles)
        if kind == _USER_REVOKE:
            return user is not None and argument.decode() in user.roles
        if kind == _ROLE_DELETE:
            return role is not None
        if kind == _ROLE_GRANT:
            return role is not None and pb.Permission.FromString(argument) not in role.keyPermission
        if kind == _ROLE_REVOKE:
            revoked = argument, request.get(3, b"")
            return role is not None and any((grant.key, grant.range_end) == revoked for grant in role.keyPermission)
        return None


def _as_txn(kind: int, body: bytes) -> pb.TxnRequest:
    if kind == _PUT:
        return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest.FromString(body))])
    if kind == _DELETE:
        return pb.TxnRequest(success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest.FromString(body))])
    return pb.TxnRequest.FromString(body)


def _read_ranges(txn: pb.TxnRequest) -> Iterator[tuple[bytes, bytes]]:
    yield from ((compare.key, compare.range_end) for compare in txn.compare)
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_delete_range"):
            yield op.request_delete_range.key, op.request_delete_range.range_end
        elif op.HasField("request_txn"):
            yield from _read_ranges(op.request_txn)


def _contains(start: bytes, end: bytes, key: bytes) -> bool:
    return start <= key and (end == b"\0" or key < end) if end else key == start


def _alarms(database: Database) -> set[tuple[int, int]]:
    found = (pb.AlarmMember.FromString(key) for key, _ in database.entries(b"alarm"))
    return {(alarm.memberID, alarm.alarm) for alarm in found}
