"""etcd's names for requests and their failures, as label values of metrics."""

from __future__ import annotations

from typing import Final

from kvorum.wire import Method

READ_ONLY_TXN: Final = -1
"""The pseudo-method for read-only transactions, which etcd counts separately."""

_WRITES: dict[int, str] = {
    Method.PUT: "Put",
    Method.DELETE_RANGE: "DeleteRange",
    Method.TXN: "Txn",
    Method.COMPACT: "Compaction",
    Method.LEASE_GRANT: "LeaseGrant",
    Method.LEASE_REVOKE: "LeaseRevoke",
    Method.ALARM: "Alarm",
    Method.AUTH_ENABLE: "AuthEnable",
    Method.AUTH_DISABLE: "AuthDisable",
    Method.USER_ADD: "AuthUserAdd",
    Method.USER_DELETE: "AuthUserDelete",
    Method.USER_CHANGE_PASSWORD: "AuthUserChangePassword",
    Method.USER_GRANT_ROLE: "AuthUserGrantRole",
    Method.USER_REVOKE_ROLE: "AuthUserRevokeRole",
    Method.ROLE_ADD: "AuthRoleAdd",
    Method.ROLE_DELETE: "AuthRoleDelete",
    Method.ROLE_GRANT_PERMISSION: "AuthRoleGrantPermission",
    Method.ROLE_REVOKE_PERMISSION: "AuthRoleRevokePermission",
}

REQUEST_TYPES: dict[int, str] = {
    **_WRITES,
    READ_ONLY_TXN: "ReadonlyTxn",
    Method.RANGE: "Range",
    Method.AUTHENTICATE: "Authenticate",
    Method.AUTH_STATUS: "AuthStatus",
    Method.USER_GET: "AuthUserGet",
    Method.USER_LIST: "AuthUserList",
    Method.ROLE_GET: "AuthRoleGet",
    Method.ROLE_LIST: "AuthRoleList",
}
"""The label `type` of etcd_server_request_duration_seconds for each method whose duration is measured."""

APPLIED_TYPES: dict[int, str] = {
    **_WRITES,
    Method.LOGIN: "Authenticate",
    Method.LEASE_CHECKPOINT: "LeaseCheckpoint",
    Method.MEMBER_PUBLISH: "ClusterMemberAttrSet",
}
"""The label `op` of etcd_server_apply_duration_seconds for each method in the Raft log that etcd has too."""

_NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"
_NOT_STARTED = "etcdserver: re-configuration failed due to not enough started members"
_TIMED_OUT = "etcdserver: request timed out"
PROMOTE_FAILURES = {
    "etcdserver: member not found": "membership: ID not found",
    "etcdserver: can only promote a learner member": "membership: can only promote a learner member",
    _NOT_READY: _NOT_READY,
    _NOT_STARTED: _NOT_STARTED,
    _TIMED_OUT: _TIMED_OUT,
    "": "other",
}
"""The label `Reason` of a failed promotion of a learner, by the error text that the client gets.

The key "" covers all other errors.
"""
