"""The record format that clients, a node's processes, its log and its peers all use.

    record   | u32 length | u8 method | u8 kind | u16 status | u64 id | payload ... |     little-endian
    batch    records back to back, in one ZeroMQ frame

`length` is that of the payload alone, so a record takes 16 + length bytes. The caller chooses `id` for each call or
stream, and the response has the same id. `status` is 0 in requests and a gRPC code in replies. If the status is 0, the
payload is the method's etcd v3 message, encoded with protobuf (etcd.proto); if not, it is the error's text in UTF-8.
docs/internals/protocol.md describes the whole protocol. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb

__all__ = [
    "BATCH_BYTES_MAX",
    "BATCH_RECORDS_MAX",
    "HEADER",
    "METHODS",
    "PROTOCOL",
    "Kind",
    "MalformedBatch",
    "Method",
    "Record",
    "Shape",
    "decode",
    "encode",
    "join",
]

PROTOCOL = 1
"""The version of this protocol, which a client and a node compare in the Hello call that opens a connection."""

HEADER: Final = struct.Struct("<IBBHQ")
"""The header of a record: the length of its payload, its method, kind, status and ID."""
BATCH_BYTES_MAX = 8 << 20
"""The size of the largest batch that a node accepts from a client."""
BATCH_RECORDS_MAX = 16_384
"""The most records in a batch that a node accepts from a client. Half a million empty records would fit into
BATCH_BYTES_MAX and take seconds to process."""


class Kind(IntEnum):
    """What a record is: a call, its reply, a token, or a part of a stream (docs/internals/protocol.md)."""

    CALL = 0
    REPLY = 1
    STREAM_OPEN = 2
    STREAM_MESSAGE = 3
    STREAM_CLOSE = 4
    STREAM_PAUSE = 5
    STREAM_RESUME = 6
    STREAM_SHARE = 7
    TOKEN = 8
    """A record that stores the auth token in its payload in slot number `id` of this connection. It has no reply.

    Later requests name that slot in their `status`.
    """
    CLIENT = 9
    """Internal to a node: a notice about one client of a gateway, the process that serves etcd's API.

    `id` >> 32 identifies the client's connection, as in the IDs of its calls. From a gateway, the payload is the IP
    address of a new client, or empty if the client has disconnected. Sent to a gateway, an empty payload tells it to
    disconnect the client.
    """
    PART = 10
    """A part of a large reply. The first part has status 1, and begins with the reply's total length as a u32.

    An empty part ends the reply to a cancelled call.
    """
    SESSION = 11
    """A record that assigns the writes after it in this batch to the session in its payload. It has no reply.

    A session lets the cluster apply a resent write only once, and return its first result. `id` is the lowest ID of a
    write whose result the client still needs.
    """
    RECORDED_ERROR = 12
    """An error reply that the client's session has stored as the write's result, so a resend gets the same error."""
    CHUNK = 13
    """The next piece of a large batch from a node. `status` is 1 if more follow, and 0 in the last."""
    UNREAD = 14
    """Internal to a node: a gateway's report of the response bytes that one of its clients has not read yet.

    `id` >> 32 identifies the client's connection, and the payload is the number as a u64. Its highest bit is set if the
    client grants these responses no HTTP/2 flow-control window.
    """


class Method(IntEnum):
    """The method of a record. The numbers never change. Those from 64 on are only used within a cluster."""

    HELLO = 1
    RANGE = 2
    PUT = 3
    DELETE_RANGE = 4
    TXN = 5
    COMPACT = 6
    WATCH = 7
    LEASE_GRANT = 8
    LEASE_REVOKE = 9
    LEASE_KEEP_ALIVE = 10
    LEASE_TIME_TO_LIVE = 11
    LEASE_LEASES = 12
    MEMBER_LIST = 13
    MEMBER_ADD = 14
    MEMBER_REMOVE = 15
    MEMBER_UPDATE = 16
    MEMBER_PROMOTE = 17
    STATUS = 18
    DEFRAGMENT = 19
    HASH = 20
    HASH_KV = 21
    SNAPSHOT = 22
    MOVE_LEADER = 23
    DOWNGRADE = 24
    ALARM = 25
    RANGE_STREAM = 26
    AUTH_ENABLE = 27
    AUTH_DISABLE = 28
    AUTH_STATUS = 29
    AUTHENTICATE = 30
    USER_ADD = 31
    USER_GET = 32
    USER_LIST = 33
    USER_DELETE = 34
    USER_CHANGE_PASSWORD = 35
    USER_GRANT_ROLE = 36
    USER_REVOKE_ROLE = 37
    ROLE_ADD = 38
    ROLE_GET = 39
    ROLE_LIST = 40
    ROLE_DELETE = 41
    ROLE_GRANT_PERMISSION = 42
    ROLE_REVOKE_PERMISSION = 43
    SESSION_OPEN = 44
    SESSION_CLOSE = 45
    CHANGES = 46
    REVISION_TIME = 47
    KEY_HISTORY = 48
    LIST = 49
    USAGE = 50
    CALLERS = 52
    MEMBER_PUBLISH = 64
    LEASE_EXPIRE = 65
    LEASE_CHECKPOINT = 66
    LEASE_LEAD = 67
    HASH_CHECK = 68
    ACT_FOR = 69
    LOGIN = 70
    CLUSTER_SECRET = 71
    LIMITED = 72
    IN_SESSION = 73
    SESSION_CREATE = 74
    SESSION_TICK = 75
    TIME = 76


class Shape(NamedTuple):
    """A method's path on gRPC, and its request and response messages."""

    path: str
    request: type[Message]
    response: type[Message]


class Access(IntEnum):
    """Who may call a method while auth is enabled."""

    ANYONE = 0
    """Any client, even without a user."""
    USER = 1
    """Any authenticated user."""
    KEYS = 2
    """A user whose permissions cover what the request touches (storage/state/permissions.py)."""
    SELF = 3
    """The rule of KEYS, and the user must also still exist. It is for reading one's own user and roles."""
    ROOT = 4
    MEMBER = 5
    """Only members, which propose the method themselves. Clients cannot call it."""


class Effect(IntEnum):
    """Whether a call is safe to send twice.

    The gRPC gateway uses it to report a failed write in a way that makes no client library resend it.
    """

    READ = 0
    """A call that is harmless to repeat. That includes keep-alives, logins and defragmentation."""
    WRITE = 1
    RETRIED_WRITE = 2
    """A write that must not fail with UNAVAILABLE, because clientv3 or jetcd would then resend it."""


class Served(IntEnum):
    """The protocols over which a method is served. Each value includes those before it."""

    NATIVE = 0
    GRPC = 1
    JSON = 2


class Definition(NamedTuple):
    """The properties of a method. No field has a default, so that none can be forgotten for a new method."""

    shape: Shape
    access: Access
    effect: Effect
    served: Served
    audited: bool
    """Whether the audit log records a successful call even without --audit-log-reads."""
    namespaced: bool
    """Whether a client with a namespace (a key prefix) rewrites the keys in the method's encoded messages.

    It is false for watches, which get the prefix before they are encoded.
    """
    in_session: bool
    """Whether a client sends the method in its session, so that the cluster applies a resent call only once."""
    cancellable: bool
    """Whether a call can be a long read, which the gateway cancels when its client stops waiting.

    A write is never cancelled.
    """
    slow: bool
    """Whether a call takes time in proportion to the store, and is therefore never logged as a slow request."""


# fmt: off
DEFINITIONS: Final[dict[int, Definition]] = {
    Method.HELLO: Definition(
        Shape("/kvorum.Node/Hello", pb.HelloRequest, pb.HelloResponse),
        Access.ANYONE, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.RANGE: Definition(
        Shape("/etcdserverpb.KV/Range", pb.RangeRequest, pb.RangeResponse),
        Access.KEYS, Effect.READ, Served.JSON,
        audited=False, namespaced=True, in_session=False, cancellable=True, slow=False,
    ),
    Method.PUT: Definition(
        Shape("/etcdserverpb.KV/Put", pb.PutRequest, pb.PutResponse),
        Access.KEYS, Effect.WRITE, Served.JSON,
        audited=True, namespaced=True, in_session=True, cancellable=False, slow=False,
    ),
    Method.DELETE_RANGE: Definition(
        Shape("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse),
        Access.KEYS, Effect.WRITE, Served.JSON,
        audited=True, namespaced=True, in_session=True, cancellable=False, slow=False,
    ),
    Method.TXN: Definition(
        Shape("/etcdserverpb.KV/Txn", pb.TxnRequest, pb.TxnResponse),
        Access.KEYS, Effect.WRITE, Served.JSON,
        audited=True, namespaced=True, in_session=True, cancellable=True, slow=False,
    ),
    Method.COMPACT: Definition(
        Shape("/etcdserverpb.KV/Compact", pb.CompactionRequest, pb.CompactionResponse),
        Access.ROOT, Effect.RETRIED_WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=True,
    ),
    Method.WATCH: Definition(
        Shape("/etcdserverpb.Watch/Watch", pb.WatchRequest, pb.WatchResponse),
        Access.KEYS, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.LEASE_GRANT: Definition(
        Shape("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse),
        Access.USER, Effect.RETRIED_WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=True, cancellable=False, slow=False,
    ),
    Method.LEASE_REVOKE: Definition(
        Shape("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse),
        Access.KEYS, Effect.RETRIED_WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=True, cancellable=False, slow=False,
    ),
    Method.LEASE_KEEP_ALIVE: Definition(
        Shape("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse),
        Access.KEYS, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.LEASE_TIME_TO_LIVE: Definition(
        Shape("/etcdserverpb.Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse),
        Access.KEYS, Effect.READ, Served.JSON,
        audited=False, namespaced=True, in_session=False, cancellable=True, slow=False,
    ),
    Method.LEASE_LEASES: Definition(
        Shape("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse),
        Access.KEYS, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=True, slow=False,
    ),
    Method.MEMBER_LIST: Definition(
        Shape("/etcdserverpb.Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse),
        Access.USER, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.MEMBER_ADD: Definition(
        Shape("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.MEMBER_REMOVE: Definition(
        Shape("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.MEMBER_UPDATE: Definition(
        Shape("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.MEMBER_PROMOTE: Definition(
        Shape("/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.STATUS: Definition(
        Shape("/etcdserverpb.Maintenance/Status", pb.StatusRequest, pb.StatusResponse),
        Access.USER, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.DEFRAGMENT: Definition(
        Shape("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=True,
    ),
    Method.HASH: Definition(
        Shape("/etcdserverpb.Maintenance/Hash", pb.HashRequest, pb.HashResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=True, slow=True,
    ),
    Method.HASH_KV: Definition(
        Shape("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest, pb.HashKVResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=True, slow=True,
    ),
    Method.SNAPSHOT: Definition(
        Shape("/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest, pb.SnapshotResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=True,
    ),
    Method.MOVE_LEADER: Definition(
        Shape("/etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse),
        Access.ROOT, Effect.RETRIED_WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.DOWNGRADE: Definition(
        Shape("/etcdserverpb.Maintenance/Downgrade", pb.DowngradeRequest, pb.DowngradeResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.RANGE_STREAM: Definition(
        Shape("/etcdserverpb.KV/RangeStream", pb.RangeRequest, pb.RangeStreamResponse),
        Access.KEYS, Effect.READ, Served.GRPC,
        audited=False, namespaced=True, in_session=False, cancellable=False, slow=False,
    ),
    Method.ALARM: Definition(
        Shape("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse),
        Access.KEYS, Effect.RETRIED_WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.AUTH_ENABLE: Definition(
        Shape("/etcdserverpb.Auth/AuthEnable", pb.AuthEnableRequest, pb.AuthEnableResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.AUTH_DISABLE: Definition(
        Shape("/etcdserverpb.Auth/AuthDisable", pb.AuthDisableRequest, pb.AuthDisableResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.AUTH_STATUS: Definition(
        Shape("/etcdserverpb.Auth/AuthStatus", pb.AuthStatusRequest, pb.AuthStatusResponse),
        Access.ANYONE, Effect.READ, Served.JSON,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.AUTHENTICATE: Definition(
        Shape("/etcdserverpb.Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse),
        Access.ANYONE, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_ADD: Definition(
        Shape("/etcdserverpb.Auth/UserAdd", pb.AuthUserAddRequest, pb.AuthUserAddResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_GET: Definition(
        Shape("/etcdserverpb.Auth/UserGet", pb.AuthUserGetRequest, pb.AuthUserGetResponse),
        Access.SELF, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_LIST: Definition(
        Shape("/etcdserverpb.Auth/UserList", pb.AuthUserListRequest, pb.AuthUserListResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_DELETE: Definition(
        Shape("/etcdserverpb.Auth/UserDelete", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_CHANGE_PASSWORD: Definition(
        Shape("/etcdserverpb.Auth/UserChangePassword",
              pb.AuthUserChangePasswordRequest, pb.AuthUserChangePasswordResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_GRANT_ROLE: Definition(
        Shape("/etcdserverpb.Auth/UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.USER_REVOKE_ROLE: Definition(
        Shape("/etcdserverpb.Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_ADD: Definition(
        Shape("/etcdserverpb.Auth/RoleAdd", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_GET: Definition(
        Shape("/etcdserverpb.Auth/RoleGet", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse),
        Access.SELF, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_LIST: Definition(
        Shape("/etcdserverpb.Auth/RoleList", pb.AuthRoleListRequest, pb.AuthRoleListResponse),
        Access.ROOT, Effect.READ, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_DELETE: Definition(
        Shape("/etcdserverpb.Auth/RoleDelete", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_GRANT_PERMISSION: Definition(
        Shape("/etcdserverpb.Auth/RoleGrantPermission",
              pb.AuthRoleGrantPermissionRequest, pb.AuthRoleGrantPermissionResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.ROLE_REVOKE_PERMISSION: Definition(
        Shape("/etcdserverpb.Auth/RoleRevokePermission",
              pb.AuthRoleRevokePermissionRequest, pb.AuthRoleRevokePermissionResponse),
        Access.ROOT, Effect.WRITE, Served.JSON,
        audited=True, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.SESSION_OPEN: Definition(
        Shape("/kvorum.Node/SessionOpen", pb.SessionOpenRequest, pb.SessionOpenResponse),
        Access.USER, Effect.WRITE, Served.NATIVE,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.SESSION_CLOSE: Definition(
        Shape("/kvorum.Node/SessionClose", pb.SessionCloseRequest, pb.SessionCloseResponse),
        Access.USER, Effect.WRITE, Served.NATIVE,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
    Method.CHANGES: Definition(
        Shape("/kvorum.Node/Changes", pb.ChangesRequest, pb.ChangesResponse),
        Access.ROOT, Effect.READ, Served.GRPC,
        audited=False, namespaced=False, in_session=False, cancellable=True, slow=False,
    ),
    Method.REVISION_TIME: Definition(
        Shape("/kvorum.Node/RevisionTime", pb.RevisionTimeRequest, pb.RevisionTimeResponse),
        Access.USER, Effect.READ, Served.GRPC,
        audited=False, namespaced=False, in_session=False, cancellable=True, slow=False,
    ),
    Method.KEY_HISTORY: Definition(
        Shape("/kvorum.Node/KeyHistory", pb.KeyHistoryRequest, pb.KeyHistoryResponse),
        Access.USER, Effect.READ, Served.GRPC,
        audited=False, namespaced=True, in_session=False, cancellable=True, slow=False,
    ),
    Method.LIST: Definition(
        Shape("/kvorum.Node/List", pb.ListRequest, pb.ListResponse),
        Access.USER, Effect.READ, Served.GRPC,
        audited=False, namespaced=True, in_session=False, cancellable=True, slow=False,
    ),
    Method.USAGE: Definition(
        Shape("/kvorum.Node/Usage", pb.UsageRequest, pb.UsageResponse),
        Access.USER, Effect.READ, Served.GRPC,
        audited=False, namespaced=True, in_session=False, cancellable=True, slow=False,
    ),
    Method.CALLERS: Definition(
        Shape("/kvorum.Node/Callers", pb.CallersRequest, pb.CallersResponse),
        Access.ROOT, Effect.READ, Served.GRPC,
        audited=False, namespaced=False, in_session=False, cancellable=False, slow=False,
    ),
}
"""The methods that a client may call.

`access` and `in_session` affect how members apply log entries. So changing them for a released write needs a new
feature level, which takes effect only when all members support it (docs/internals/requests.md).
"""
# fmt: on

METHODS: dict[Method, Shape] = {Method(method): definition.shape for method, definition in DEFINITIONS.items()}
"""The path and the messages of each method that a client may call."""


class MalformedBatch(ValueError):
    """The frame is not a sequence of complete records."""


class Record(NamedTuple):
    """One record of a batch: the fields of its header, and its payload."""

    method: int
    kind: int
    status: int
    id: int
    payload: bytes


def encode(method: int, kind: int, status: int, id: int, payload: bytes) -> bytes:
    """Encode one record. A batch is a concatenation of records."""
    return HEADER.pack(len(payload), method, kind, status, id) + payload


def join(method: int, kind: int, status: int, id: int, parts: Sequence[bytes]) -> bytes:
    """Encode one record whose payload is in parts. Each is copied once, which matters for large payloads."""
    return b"".join([HEADER.pack(sum(map(len, parts)), method, kind, status, id), *parts])


def decode(batch: bytes, records_max: int = 0, bytes_max: int = BATCH_BYTES_MAX) -> list[Record]:
    """Split a batch into its records. Does not check methods, kinds and payloads.

    Raises:
      MalformedBatch: it is over `bytes_max`, has over `records_max` records (0: no limit), or ends within a record.
    """
    size = len(batch)
    if size > bytes_max:
        raise MalformedBatch(f"batch of {size} bytes is over the limit of {bytes_max}")
    # Count the records before building them, but only in a batch that is large enough to have too many.
    if records_max and size > records_max * HEADER.size:
        _count(batch, records_max)
    records = []
    unpack = HEADER.unpack_from
    at = 0
    try:
        while at < size:
            length, method, kind, status, id = unpack(batch, at)
            at += 16
            end = at + length
            records.append(Record(method, kind, status, id, batch[at:end]))
            at = end
    except struct.error:
        raise MalformedBatch(f"batch of {size} bytes breaks off inside a record's header") from None
    if at != size:
        raise MalformedBatch(f"batch of {size} bytes breaks off inside a record's payload")
    return records


def _count(batch: bytes, records_max: int) -> None:
    """Raise MalformedBatch if the batch has more than `records_max` records."""
    at = 0
    left = records_max
    last = len(batch) - HEADER.size
    while at <= last:
        if not left:
            raise MalformedBatch(f"batch of over {records_max} records")
        left -= 1
        at += HEADER.size + int.from_bytes(batch[at : at + 4], "little")
