"""The table of the writes that a user's permissions allow and refuse."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from tests.support.stores import delete_op, put_op, range_op, txn_op

READ, WRITE, READWRITE = pb.Permission.READ, pb.Permission.WRITE, pb.Permission.READWRITE


def put(key: bytes, **options: Any) -> pb.PutRequest:
    return pb.PutRequest(key=key, value=b"new", **options)


def txn(*success: pb.RequestOp, failure: Any = (), compare: Any = ()) -> pb.TxnRequest:
    return pb.TxnRequest(success=success, failure=failure, compare=compare)


def compare(key: bytes, end: bytes = b"") -> pb.Compare:
    return pb.Compare(key=key, range_end=end, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)


ALLOWED: dict[str, Message] = {
    "a put": put(b"a"),
    "a put that only writes": put(b"w"),
    "a put with the previous value": put(b"a", prev_kv=True),
    "a put with a lease": put(b"b", lease=7),
    "a deletion": pb.DeleteRangeRequest(key=b"w"),
    "a deletion of a range": pb.DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True),
    "a txn": txn(put_op(b"a", b"1"), range_op(b"r"), delete_op(b"w"), compare=[compare(b"r"), compare(b"a", b"b")]),
    "a nested txn": txn(txn_op(success=[put_op(b"a", b"1")])),
    "a lease": pb.LeaseGrantRequest(ID=9, TTL=60),
    "the end of a lease": pb.LeaseRevokeRequest(ID=7),
}
REFUSED: dict[str, Message] = {
    "a put": put(b"x"),
    "a put where only reading is allowed": put(b"r"),
    "a put behind the end": put(b"c"),
    "a put that would show the previous value": put(b"w", prev_kv=True),
    "a put on the lease of another's key": put(b"a", lease=8),
    "a deletion": pb.DeleteRangeRequest(key=b"r"),
    "a deletion that begins where it is allowed": pb.DeleteRangeRequest(key=b"a", range_end=b"d"),
    "a deletion from a key on": pb.DeleteRangeRequest(key=b"a", range_end=b"\0"),
    "a deletion that would show values": pb.DeleteRangeRequest(key=b"w", prev_kv=True),
    "a txn that puts": txn(put_op(b"a", b"1"), put_op(b"x", b"1")),
    "a txn that reads": txn(put_op(b"a", b"1"), range_op(b"x")),
    "a txn that deletes": txn(put_op(b"a", b"1"), delete_op(b"x")),
    "a txn that compares": txn(put_op(b"a", b"1"), compare=[compare(b"x")]),
    "a txn that compares a range": txn(put_op(b"a", b"1"), compare=[compare(b"a", b"\0")]),
    "a txn in the branch not taken": txn(put_op(b"a", b"1"), failure=[put_op(b"x", b"1")]),
    "a nested txn": txn(txn_op(success=[txn_op(success=[put_op(b"x", b"1")])])),
    "a nested txn that compares": txn(txn_op(compare=[compare(b"x")], success=[put_op(b"a", b"1")])),
    "a txn that shows the previous value": txn(
        pb.RequestOp(request_put=pb.PutRequest(key=b"w", value=b"1", prev_kv=True))
    ),
    "a txn with the lease of another's key": txn(
        pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1", lease=8))
    ),
    "the end of a lease of another's key": pb.LeaseRevokeRequest(ID=8),
    "a compaction": pb.CompactionRequest(revision=3),
    "an alarm": pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.CORRUPT),
    "a new user": pb.AuthUserAddRequest(name="eve"),
    "more rights": pb.AuthUserGrantRoleRequest(user="ada", role="root"),
    "no auth": pb.AuthDisableRequest(),
}
