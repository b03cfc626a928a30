"""Detects a node that is connected but has no leader.

Such a node holds a request for 7 s before it reports the problem. So when a call that needs a leader has waited for
PROBE_SECONDS, the channel (the client's state machine for calls) asks the node for its Status, which needs none. If
that names no leader, the calls that are safe to repeat move to another endpoint. A slow call at a healthy node stays
where it is. Pure.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.wire import Method

PROBE_SECONDS = 0.5

_LEASE_READS = (Method.LEASE_KEEP_ALIVE, Method.LEASE_TIME_TO_LIVE, Method.LEASE_LEASES)
_KEY_READS = (Method.LIST, Method.USAGE, Method.KEY_HISTORY, Method.REVISION_TIME)
_AUTH_READS = (Method.AUTH_STATUS, Method.USER_GET, Method.USER_LIST, Method.ROLE_GET, Method.ROLE_LIST)
_READS_OF_ANY_MEMBER = frozenset((*_LEASE_READS, *_KEY_READS, *_AUTH_READS))


def movable(call: Call) -> bool:
    """Whether a pending call needs a leader and may be sent again to another node."""
    # A write in a session may be repeated too, because the cluster applies it only once.
    if call.finished or not (call.idempotent or call.session):
        return False
    if call.session or call.method in _READS_OF_ANY_MEMBER:
        return True
    try:
        if call.method in (Method.RANGE, Method.RANGE_STREAM):
            return not pb.RangeRequest.FromString(call.payload).serializable
        if call.method == Method.TXN:
            txn = pb.TxnRequest.FromString(call.payload)
            return not all(op.request_range.serializable for op in (*txn.success, *txn.failure))
        if call.method == Method.MEMBER_LIST:
            return pb.MemberListRequest.FromString(call.payload).linearizable
    except DecodeError:  # the node refuses it without a leader
        return False
    return False
