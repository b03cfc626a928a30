"""The table of gRPC methods for the edge, and the errors for unknown ones."""

from __future__ import annotations

from cluster.gateway.local_calls import LOCAL
from kvorum import wire
from kvorum.wire import Method
from native import edge

TYPES: dict[int, str] = {
    **dict.fromkeys((*wire.METHODS, *LOCAL), "unary"),
    **dict.fromkeys((number for number, one in LOCAL.items() if one.stream), "server_stream"),
    Method.RANGE_STREAM: "server_stream",
    Method.WATCH: "bidi_stream",
    Method.LEASE_KEEP_ALIVE: "bidi_stream",
}
"""The type of each method, as in the grpc_type label of etcd's metrics."""

STREAMS = [number for number, type in TYPES.items() if type != "unary"]

NATIVE_ONLY = (Method.SESSION_OPEN, Method.SESSION_CLOSE)

_READS = frozenset(
    {
        *("Range", "RangeStream", "Watch", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "MemberList"),
        *("Status", "Hash", "HashKV", "Snapshot", "Defragment", "Leader", "Observe", "Check", "List"),
        *("AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet", "RoleList"),
        *("Hello", "Changes", "RevisionTime", "KeyHistory", "Usage", "Callers"),
    }
)
"""The methods that a client can safely retry. All others are treated as writes."""
_RETRIED = frozenset(
    {"LeaseGrant", "LeaseRevoke", "Compact", "Alarm", "MoveLeader", "Lock", "Unlock", "Campaign", "Proclaim", "Resign"}
)
"""The writes that clientv3 or jetcd retry after UNAVAILABLE, plus election calls, whose errors are UNKNOWN in etcd."""


def methods() -> list[edge.Method]:
    """The edge's method table: each path's number, and whether its calls go directly to apply or to the gateway."""
    table = []
    for method, shape in wire.METHODS.items():
        if method == Method.WATCH:
            table.append(edge.Method(shape.path, method, edge.STREAM))
        elif method == Method.LEASE_KEEP_ALIVE:
            table.append(edge.Method(shape.path, method, edge.STREAM | edge.CALLS))
        elif method == Method.RANGE_STREAM:
            table.append(edge.Method(shape.path, method, edge.UNARY))
        elif method in (Method.RANGE, Method.PUT, Method.DELETE_RANGE, Method.TXN):
            table.append(edge.Method(shape.path, method, edge.PIPE | edge.PROVES))
        elif method not in (Method.SNAPSHOT, *NATIVE_ONLY):
            table.append(edge.Method(shape.path, method, edge.PIPE))
    table += [edge.Method(one.path, number, edge.UNARY) for number, one in LOCAL.items()]
    return [one._replace(shape=one.shape | _write_flags(one.path)) for one in table]


def _write_flags(path: str) -> int:
    """The flags that make the edge prevent clients from retrying a write (native/src/edge/edge.h)."""
    name = path.rpartition("/")[2]
    if name in _READS:
        return 0
    flags: int = edge.MUTATES | (edge.RETRIED if name in _RETRIED else 0)
    return flags


def unknown(path: str) -> str:
    """The error text for an unknown path, as in grpc-go."""
    service, _, method = path.lstrip("/").rpartition("/")
    if any(one.path.startswith(f"/{service}/") for one in methods()):
        return f"unknown method {method} for service {service}"
    return f"unknown service {service}"
