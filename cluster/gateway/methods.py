"""The table of gRPC methods for the edge, and the errors for unknown ones.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from cluster.gateway.local_calls import LOCAL
from kvorum import wire
from kvorum.wire import Access, Effect, Method, Served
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

_STREAM_FLAGS: dict[int, int] = {
    Method.WATCH: edge.STREAM,
    Method.LEASE_KEEP_ALIVE: edge.STREAM | edge.CALLS,
    Method.RANGE_STREAM: edge.UNARY,
}
_EFFECT_FLAGS = {Effect.READ: 0, Effect.WRITE: edge.MUTATES, Effect.RETRIED_WRITE: edge.MUTATES | edge.RETRIED}
"""The edge's flags for reads and for each kind of write.

If a write may have been applied, the edge ends it so that client libraries do not resend it (native/src/edge/edge.h).
"""


def methods() -> list[edge.Method]:
    """The edge's method table: each path's number, and whether its calls go directly to apply or to the gateway."""
    local_paths = {one.path for one in LOCAL.values()}
    table = [
        edge.Method(one.shape.path, method, _forwarding_flags(method, one.access) | _EFFECT_FLAGS[one.effect])
        for method, one in wire.DEFINITIONS.items()
        if one.served is not Served.NATIVE and one.shape.path not in local_paths
    ]
    table += [edge.Method(one.path, number, edge.UNARY | _EFFECT_FLAGS[one.effect]) for number, one in LOCAL.items()]
    return table


def _forwarding_flags(method: int, access: Access) -> int:
    """The flags that tell the edge how to forward the calls of `method`.

    A unary method gets PIPE, with which the edge batches its calls for the apply process. One that requires a user also
    gets PROVES: its success shows that the client has a valid token. At the limit of connections, the edge closes those
    of such clients last.
    """
    unary: int = edge.PIPE if access is Access.ANYONE else edge.PIPE | edge.PROVES
    return _STREAM_FLAGS.get(method, unary)


def unknown(path: str) -> str:
    """The error text for an unknown path, as in grpc-go."""
    service, _, method = path.lstrip("/").rpartition("/")
    if any(one.path.startswith(f"/{service}/") for one in methods()):
        return f"unknown method {method} for service {service}"
    return f"unknown service {service}"
