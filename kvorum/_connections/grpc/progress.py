"""Finds out whether a server other than kvorum may be asked for the progress of watches as a matter of routine.

Without progress, an idle watch fails if it has to resume after a compaction. But in older versions of etcd the response
can overtake events, which a resumed watch would then skip. And etcd's gRPC proxy only logs an error for each request.
"""

from __future__ import annotations

import re

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._connections.grpc.http2 import Http2
from kvorum.wire import METHODS, Method

_VERSION = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})")


def orders_progress(version: str) -> bool:
    """Whether this version of etcd never sends a progress response ahead of the events that it covers.

    Kubernetes relies on progress responses from the same releases on.
    """
    match = _VERSION.match(version)
    if match is None:
        return False
    release = tuple(map(int, match.groups()))
    return release >= (3, 5, 13) or (3, 4, 31) <= release < (3, 5, 0)


async def is_reliable(connection: Http2) -> bool:
    """Whether the server responds to progress requests, and never ahead of the events that a response covers.

    This asks the server for its members and its version. Raises KvorumError if that fails.
    """
    try:
        members = await connection.unary(METHODS[Method.MEMBER_LIST].path, b"", (), limited=False)
        if not pb.MemberListResponse.FromString(members).header.member_id:
            return False  # no member ID: this is etcd's gRPC proxy
        status = await connection.unary(METHODS[Method.STATUS].path, b"", (), limited=False)
    except errors.UserEmpty, errors.PermissionDenied:
        return True  # the unreliable, older versions need no login for these calls
    return orders_progress(pb.StatusResponse.FromString(status).version)
