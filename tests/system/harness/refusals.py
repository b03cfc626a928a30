"""The table of requests that a node refuses, with the code and the text of each refusal."""

from __future__ import annotations

from typing import Any

from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Method

NO_KEY = (Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
NO_SUCH_KEY = (Code.INVALID_ARGUMENT, "etcdserver: key not found")
TOO_MANY_OPS = (Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE = (Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
BAD_SORT = (Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
TOO_LARGE = (Code.INVALID_ARGUMENT, "etcdserver: request is too large")
FUTURE = (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
COMPACTED = (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
NO_LEASE = (Code.NOT_FOUND, "etcdserver: requested lease not found")
BAD_TRANSFEREE = (Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
DONE = (Code.OK, "")

Put, Range, Delete, Txn, Compare = pb.PutRequest, pb.RangeRequest, pb.DeleteRangeRequest, pb.TxnRequest, pb.Compare


def op(request: Any) -> pb.RequestOp:
    name = {Put: "request_put", Range: "request_range", Delete: "request_delete_range", Txn: "request_txn"}
    return pb.RequestOp(**{name[type(request)]: request})


def txn(*success: Any, otherwise: tuple[Any, ...] = (), compare: tuple[pb.Compare, ...] = ()) -> pb.TxnRequest:
    return Txn(compare=compare, success=map(op, success), failure=map(op, otherwise))


def puts(count: int, of: bytes = b"k") -> list[pb.PutRequest]:
    return [Put(key=b"%s%d" % (of, number)) for number in range(count)]


IS = Compare(key=b"seen", target=Compare.VERSION, version=1)
ISNT = Compare(key=b"seen", target=Compare.VERSION, version=99)
LARGE, HALF = bytes(1572864), bytes(800_000)
LARGEST = (1536 + 512) << 10

ROWS: dict[str, tuple[Any, tuple[int, str]]] = {
    # empty keys
    "range of no key": (Range(), NO_KEY),
    "range to a key from none": (Range(range_end=b"z"), NO_KEY),
    "put of no key": (Put(value=b"v"), NO_KEY),
    "delete of no key": (Delete(), NO_KEY),
    "compare of no key": (txn(compare=(Compare(target=Compare.VERSION),)), NO_KEY),
    "put of no key in a txn": (txn(Put()), NO_KEY),
    "range of no key in a txn": (txn(Range()), NO_KEY),
    "delete of no key in a txn": (txn(Delete()), NO_KEY),
    "put of no key in the branch not taken": (txn(otherwise=(Put(),), compare=(IS,)), NO_KEY),
    "range of no key in the branch not taken": (txn(Range(), compare=(ISNT,)), NO_KEY),
    "put of no key, nested": (txn(txn(Put())), NO_KEY),
    "compare of no key, nested in the branch not taken": (
        txn(otherwise=(txn(compare=(Compare(),)),), compare=(IS,)), NO_KEY,
    ),
    # missing keys and leases
    "ignore_value of a missing key": (Put(key=b"missing", ignore_value=True), NO_SUCH_KEY),
    "ignore_lease of a missing key": (Put(key=b"missing", value=b"v", ignore_lease=True), NO_SUCH_KEY),
    "ignore_value of a missing key in a txn": (txn(Put(key=b"missing", ignore_value=True)), NO_SUCH_KEY),
    "an operation without a request": (Txn(success=[pb.RequestOp()]), NO_SUCH_KEY),
    "an operation without a request, not taken": (Txn(compare=[IS], failure=[pb.RequestOp()]), NO_SUCH_KEY),
    "an unknown lease": (Put(key=b"a", lease=12345), NO_LEASE),
    "an unknown lease in a txn": (txn(Put(key=b"a", lease=12345)), NO_LEASE),
    # contradictions
    "ignore_value with a value": (
        Put(key=b"a", value=b"v", ignore_value=True), (Code.INVALID_ARGUMENT, "etcdserver: value is provided"),
    ),
    "ignore_lease with a lease": (
        Put(key=b"a", lease=1, ignore_lease=True), (Code.INVALID_ARGUMENT, "etcdserver: lease is provided"),
    ),
    "a key put twice": (txn(Put(key=b"a"), Put(key=b"a")), DUPLICATE),
    "a key put twice, not taken": (txn(otherwise=(Put(key=b"a"), Put(key=b"a")), compare=(IS,)), DUPLICATE),
    "a key put and deleted": (txn(Put(key=b"a"), Delete(key=b"a")), DUPLICATE),
    "a key deleted and put": (txn(Delete(key=b"a"), Put(key=b"a")), DUPLICATE),
    "a key put and deleted by a range": (txn(Put(key=b"a5"), Delete(key=b"a", range_end=b"b")), DUPLICATE),
    "a key put here and nested": (txn(Put(key=b"a"), txn(Put(key=b"a"))), DUPLICATE),
    "a key put nested twice": (txn(txn(Put(key=b"a")), txn(Put(key=b"a"))), DUPLICATE),
    "a key put nested and deleted by a range": (txn(txn(Put(key=b"a5")), Delete(key=b"a", range_end=b"b")), DUPLICATE),
    "a key put in both branches of a nested one": (txn(txn(Put(key=b"a"), otherwise=(Put(key=b"a"),))), DONE),
    "a key put in both branches": (txn(Put(key=b"a"), otherwise=(Put(key=b"a"),)), DONE),
    # sizes
    "128 operations": (txn(*puts(128)), DONE),
    "129 operations": (txn(*puts(129)), TOO_MANY_OPS),
    "129 operations in the branch not taken": (txn(otherwise=tuple(puts(129)), compare=(IS,)), TOO_MANY_OPS),
    "129 comparisons": (Txn(compare=[IS] * 129), TOO_MANY_OPS),
    "128 operations nested in one of 1": (txn(txn(*puts(128))), TOO_MANY_OPS),
    "127 operations nested in one of 1": (txn(txn(*puts(127))), DONE),
    "a put over the limit": (Put(key=b"a", value=LARGE), TOO_LARGE),
    "a txn over the limit": (txn(Put(key=b"a", value=HALF), Put(key=b"b", value=HALF)), TOO_LARGE),
    "a put just within": (Put(key=b"a", value=LARGE[:-64]), DONE),  # etcd counts the enclosing message, too
    # sorting
    "an unknown order": (Range(key=b"a", sort_order=9), BAD_SORT),
    "an unknown target": (Range(key=b"a", range_end=b"b", sort_target=9), BAD_SORT),
    "an unknown target in a txn": (txn(Range(key=b"a", range_end=b"b", sort_target=9)), BAD_SORT),
    # time
    "a range in the future": (Range(key=b"a", revision=1 << 40), FUTURE),
    "a serializable range in the future": (Range(key=b"a", revision=1 << 40, serializable=True), FUTURE),
    "a range of what was compacted": (Range(key=b"a", revision=2), COMPACTED),
    "a serializable range of what was compacted": (Range(key=b"a", revision=2, serializable=True), COMPACTED),
    "a txn that reads what was compacted": (txn(Range(key=b"a", revision=2)), COMPACTED),
    "a txn that writes and reads what was compacted": (txn(Put(key=b"a"), Range(key=b"a", revision=2)), COMPACTED),
    "a txn that writes and reads the future": (txn(Put(key=b"a"), Range(key=b"a", revision=1 << 40)), FUTURE),
    "a compaction of what is compacted": (pb.CompactionRequest(revision=3), COMPACTED),
    "a compaction of the future": (pb.CompactionRequest(revision=1 << 40), FUTURE),
    "a hash of what was compacted": (pb.HashKVRequest(revision=2), COMPACTED),
    "a hash of the future": (pb.HashKVRequest(revision=1 << 40), FUTURE),
    # leadership
    "leadership for nobody": (pb.MoveLeaderRequest(), BAD_TRANSFEREE),
    "leadership for a non-member": (pb.MoveLeaderRequest(targetID=12345), BAD_TRANSFEREE),
}  # fmt: skip
METHODS = {
    Put: Method.PUT, Range: Method.RANGE, Delete: Method.DELETE_RANGE, Txn: Method.TXN,
    pb.CompactionRequest: Method.COMPACT, pb.MoveLeaderRequest: Method.MOVE_LEADER, pb.AlarmRequest: Method.ALARM,
    pb.LeaseGrantRequest: Method.LEASE_GRANT, pb.LeaseRevokeRequest: Method.LEASE_REVOKE,
    pb.HashKVRequest: Method.HASH_KV, pb.StatusRequest: Method.STATUS, pb.DefragmentRequest: Method.DEFRAGMENT,
}  # fmt: skip
