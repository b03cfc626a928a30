"""The record format that clients, a node's processes, its log and its peers all use.

    record   | u32 length | u8 method | u8 kind | u16 status | u64 id | payload ... |     little-endian
    batch    records back to back, in one ZeroMQ frame

`length` is that of the payload alone, so a record takes 16 + length bytes. The caller chooses `id` for each call or
stream, and the response has the same id. `status` is 0 in requests and a gRPC code in replies. If the status is 0, the
payload is the method's etcd v3 message, encoded with protobuf (etcd.proto); if not, it is the error's text in UTF-8.
docs/protocol.md describes the whole protocol. Pure.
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
"""The protocol version in Hello."""

HEADER: Final = struct.Struct("<IBBHQ")
BATCH_BYTES_MAX = 8 << 20
"""A node refuses a larger batch from a client."""
BATCH_RECORDS_MAX = 16_384
"""A node refuses a batch with more records from a client. Half a million empty records would fit into BATCH_BYTES_MAX
and take seconds to process."""


class Kind(IntEnum):
    CALL = 0
    REPLY = 1
    STREAM_OPEN = 2
    STREAM_MESSAGE = 3
    STREAM_CLOSE = 4
    STREAM_PAUSE = 5
    STREAM_RESUME = 6
    STREAM_SHARE = 7
    TOKEN = 8
    """The payload is an auth token, and `id` the slot that it takes on this connection. It has no reply."""
    CLIENT = 9
    """Internal to a node: the payload is the IP address of a gateway's client, and `id` >> 32 identifies its
    connection, as in the IDs of its calls. An empty payload means that the client has disconnected or, to a gateway,
    that it must be disconnected."""
    PART = 10
    """A part of a large reply. The first one has status 1, and begins with the total length as a u32. An empty one
    ends the reply to a cancelled call."""
    SESSION = 11
    """The writes that follow in this batch belong to the session in the payload. `id` is the lowest ID of a write
    whose result the client still needs. It has no reply."""
    RECORDED_ERROR = 12
    """A reply with an error that the session has recorded as the write's result."""
    CHUNK = 13
    """The payload is the next piece of a large batch from a node. `status` is 1 if more follow, and 0 in the last."""
    UNREAD = 14
    """Internal to a node: a gateway holds so many bytes of responses (u64) for the connection `id` >> 32. The highest
    bit is set if the client withholds flow control from them."""


class Method(IntEnum):
    """The numbers never change. Those from 64 on are only used within a cluster."""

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


METHODS: dict[Method, Shape] = {
    Method.HELLO: Shape("/kvorum.Node/Hello", pb.HelloRequest, pb.HelloResponse),
    Method.RANGE: Shape("/etcdserverpb.KV/Range", pb.RangeRequest, pb.RangeResponse),
    Method.PUT: Shape("/etcdserverpb.KV/Put", pb.PutRequest, pb.PutResponse),
    Method.DELETE_RANGE: Shape("/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse),
    Method.TXN: Shape("/etcdserverpb.KV/Txn", pb.TxnRequest, pb.TxnResponse),
    Method.COMPACT: Shape("/etcdserverpb.KV/Compact", pb.CompactionRequest, pb.CompactionResponse),
    Method.WATCH: Shape("/etcdserverpb.Watch/Watch", pb.WatchRequest, pb.WatchResponse),
    Method.LEASE_GRANT: Shape("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse),
    Method.LEASE_REVOKE: Shape("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse),
    Method.LEASE_KEEP_ALIVE: Shape(
        "/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse
    ),
    Method.LEASE_TIME_TO_LIVE: Shape(
        "/etcdserverpb.Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse
    ),
    Method.LEASE_LEASES: Shape("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse),
    Method.MEMBER_LIST: Shape("/etcdserverpb.Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse),
    Method.MEMBER_ADD: Shape("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse),
    Method.MEMBER_REMOVE: Shape("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse),
    Method.MEMBER_UPDATE: Shape("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse),
    Method.MEMBER_PROMOTE: Shape(
        "/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse
    ),
    Method.STATUS: Shape("/etcdserverpb.Maintenance/Status", pb.StatusRequest, pb.StatusResponse),
    Method.DEFRAGMENT: Shape("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse),
    Method.HASH: Shape("/etcdserverpb.Maintenance/Hash", pb.HashRequest, pb.HashResponse),
    Method.HASH_KV: Shape("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest, pb.HashKVResponse),
    Method.SNAPSHOT: Shape("/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest, pb.SnapshotResponse),
    Method.MOVE_LEADER: Shape("/etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse),
    Method.DOWNGRADE: Shape("/etcdserverpb.Maintenance/Downgrade", pb.DowngradeRequest, pb.DowngradeResponse),
    Method.RANGE_STREAM: Shape("/etcdserverpb.KV/RangeStream", pb.RangeRequest, pb.RangeStreamResponse),
    Method.ALARM: Shape("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse),
    Method.AUTH_ENABLE: Shape("/etcdserverpb.Auth/AuthEnable", pb.AuthEnableRequest, pb.AuthEnableResponse),
    Method.AUTH_DISABLE: Shape("/etcdserverpb.Auth/AuthDisable", pb.AuthDisableRequest, pb.AuthDisableResponse),
    Method.AUTH_STATUS: Shape("/etcdserverpb.Auth/AuthStatus", pb.AuthStatusRequest, pb.AuthStatusResponse),
    Method.AUTHENTICATE: Shape("/etcdserverpb.Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse),
    Method.USER_ADD: Shape("/etcdserverpb.Auth/UserAdd", pb.AuthUserAddRequest, pb.AuthUserAddResponse),
    Method.USER_GET: Shape("/etcdserverpb.Auth/UserGet", pb.AuthUserGetRequest, pb.AuthUserGetResponse),
    Method.USER_LIST: Shape("/etcdserverpb.Auth/UserList", pb.AuthUserListRequest, pb.AuthUserListResponse),
    Method.USER_DELETE: Shape("/etcdserverpb.Auth/UserDelete", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse),
    Method.USER_CHANGE_PASSWORD: Shape(
        "/etcdserverpb.Auth/UserChangePassword", pb.AuthUserChangePasswordRequest, pb.AuthUserChangePasswordResponse
    ),
    Method.USER_GRANT_ROLE: Shape(
        "/etcdserverpb.Auth/UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse
    ),
    Method.USER_REVOKE_ROLE: Shape(
        "/etcdserverpb.Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse
    ),
    Method.ROLE_ADD: Shape("/etcdserverpb.Auth/RoleAdd", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse),
    Method.ROLE_GET: Shape("/etcdserverpb.Auth/RoleGet", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse),
    Method.ROLE_LIST: Shape("/etcdserverpb.Auth/RoleList", pb.AuthRoleListRequest, pb.AuthRoleListResponse),
    Method.ROLE_DELETE: Shape("/etcdserverpb.Auth/RoleDelete", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse),
    Method.ROLE_GRANT_PERMISSION: Shape(
        "/etcdserverpb.Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, pb.AuthRoleGrantPermissionResponse
    ),
    Method.ROLE_REVOKE_PERMISSION: Shape(
        "/etcdserverpb.Auth/RoleRevokePermission",
        pb.AuthRoleRevokePermissionRequest,
        pb.AuthRoleRevokePermissionResponse,
    ),
    Method.SESSION_OPEN: Shape("/kvorum.Node/SessionOpen", pb.SessionOpenRequest, pb.SessionOpenResponse),
    Method.SESSION_CLOSE: Shape("/kvorum.Node/SessionClose", pb.SessionCloseRequest, pb.SessionCloseResponse),
    Method.CHANGES: Shape("/kvorum.Node/Changes", pb.ChangesRequest, pb.ChangesResponse),
    Method.REVISION_TIME: Shape("/kvorum.Node/RevisionTime", pb.RevisionTimeRequest, pb.RevisionTimeResponse),
    Method.KEY_HISTORY: Shape("/kvorum.Node/KeyHistory", pb.KeyHistoryRequest, pb.KeyHistoryResponse),
    Method.LIST: Shape("/kvorum.Node/List", pb.ListRequest, pb.ListResponse),
    Method.USAGE: Shape("/kvorum.Node/Usage", pb.UsageRequest, pb.UsageResponse),
    Method.CALLERS: Shape("/kvorum.Node/Callers", pb.CallersRequest, pb.CallersResponse),
}
"""The methods that a client may call."""


class MalformedBatch(ValueError):
    """The frame is not a sequence of complete records."""


class Record(NamedTuple):
    method: int
    kind: int
    status: int
    id: int
    payload: bytes


def encode(method: int, kind: int, status: int, id: int, payload: bytes) -> bytes:
    return HEADER.pack(len(payload), method, kind, status, id) + payload


def join(method: int, kind: int, status: int, id: int, parts: Sequence[bytes]) -> bytes:
    """`encode` for a payload in parts. Each is copied once, which matters for large payloads."""
    return b"".join([HEADER.pack(sum(map(len, parts)), method, kind, status, id), *parts])


def decode(batch: bytes, records_max: int = 0, bytes_max: int = BATCH_BYTES_MAX) -> list[Record]:
    """Split a batch into its records. Does not check methods, kinds and payloads.

    Raises:
      MalformedBatch: it is over `bytes_max`, has over `records_max` records (0: no limit), or ends within a record.
    """
    size = len(batch)
    if size > bytes_max:
        raise MalformedBatch(f"batch of {size} bytes is over the limit of {bytes_max}")
    if records_max and size > records_max * HEADER.size:
        _count(batch, records_max)
    records = []
    unpack, at = HEADER.unpack_from, 0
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
    """Raises MalformedBatch if the batch has more than `records_max` records."""
    at, left, last = 0, records_max, len(batch) - HEADER.size
    while at <= last:
        if not left:
            raise MalformedBatch(f"batch of over {records_max} records")
        left -= 1
        at += HEADER.size + int.from_bytes(batch[at : at + 4], "little")
