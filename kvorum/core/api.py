"""The request builders. Each function returns a Request; the clients have a method of the same name that sends it.

The semantics are etcd's (v3 API: KV, Lease, Cluster, Maintenance). Invalid arguments raise here, before anything
is sent.

Every function accepts `timeout` in seconds; None means the client's timeout. When it expires, the call fails with
DeadlineExceeded if the request was sent (it may have been applied), and otherwise as Unavailable. Any call can raise
any error of kvorum.errors.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Literal, NamedTuple, Unpack, cast, overload

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum import results, txn
from kvorum.core import range_columns
from kvorum.core.ignored_arguments import warn_ignored
from kvorum.errors import Ambiguous, Code
from kvorum.results import Alarm, KVMetadata, Member, Status, TxnResult
from kvorum.txn import AnyLease, Key, RangeOptions
from kvorum.wire import METHODS, PROTOCOL, Method

__all__ = [
    "Options",
    "Request",
    "add_member",
    "add_member_response",
    "alarm_response",
    "compact",
    "create_alarm",
    "defragment",
    "delete",
    "delete_prefix",
    "delete_range",
    "disarm_alarm",
    "downgrade",
    "get",
    "get_all",
    "get_all_response",
    "get_lease_info",
    "get_prefix",
    "get_prefix_response",
    "get_range",
    "get_range_response",
    "get_response",
    "hash",
    "hash_kv",
    "hello",
    "lease_grant",
    "leases",
    "leases_response",
    "list_alarms",
    "member_list",
    "members",
    "move_leader",
    "promote_member",
    "put",
    "put_if_not_exists",
    "read",
    "refresh_lease",
    "remove_member",
    "replace",
    "revoke_lease",
    "status",
    "status_response",
    "stream",
    "stream_all",
    "stream_prefix",
    "stream_range",
    "transaction",
    "update_member",
]


_RANGE = Method.RANGE
_PUT = Method.PUT
_DELETE = Method.DELETE_RANGE
_TXN = Method.TXN


class Request[T](NamedTuple):
    """An encoded request and the function that decodes its response. An idempotent request may be executed twice."""

    method: int
    payload: bytes
    read: Callable[[bytes], T]
    idempotent: bool
    timeout: float | None


class Options(RangeOptions, total=False):
    """RangeOptions, plus the request's timeout in seconds."""

    timeout: float | None


def read[T](request: Request[T], reply: bytes) -> T:
    """Decode the response to a request.

    Raises:
      Ambiguous: the response is malformed. The node has executed the request.
    """
    try:
        return request.read(reply)
    except DecodeError:
        name = METHODS[Method(request.method)].response.DESCRIPTOR.name
        raise Ambiguous(f"kvorum: the response is not a valid {name}", Code.INTERNAL) from None


def _range[T](key: Key, end: Key | None, options: Options, read: Callable[[bytes], T]) -> Request[T]:
    timeout = options.pop("timeout", None)
    request = txn.range_request(key, end, **cast(RangeOptions, options))
    return Request(_RANGE, request.SerializeToString(), read, True, timeout)


def _first(reply: bytes) -> tuple[bytes | None, KVMetadata | None]:
    response = pb.RangeResponse.FromString(reply)
    return results.pair(response.kvs[0], response.header) if response.kvs else (None, None)


def get(key: Key, **options: Unpack[Options]) -> Request[tuple[bytes | None, KVMetadata | None]]:
    """(value, KVMetadata) of a key. (None, None) if it does not exist. For the options see RangeOptions."""
    return _range(key, None, options, _first)


def get_response(key: Key, **options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """The whole RangeResponse for one key. The arguments are those of get()."""
    return _range(key, None, options, pb.RangeResponse.FromString)


def get_prefix(prefix: Key, **options: Unpack[Options]) -> Request[list[tuple[bytes, KVMetadata]]]:
    """(value, KVMetadata) of every key that starts with `prefix`, sorted by key unless the options say otherwise."""
    return _range(*txn.prefix_range(prefix), options, range_columns.pairs)


def get_prefix_response(prefix: Key, **options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """The whole RangeResponse for the keys that start with `prefix`. The arguments are those of get_prefix()."""
    return _range(*txn.prefix_range(prefix), options, pb.RangeResponse.FromString)


def get_range(start: Key, end: Key, **options: Unpack[Options]) -> Request[list[tuple[bytes, KVMetadata]]]:
    """(value, KVMetadata) of every key in [start, end). An end of b"\\0" is the end of the keyspace."""
    return _range(start, end, options, range_columns.pairs)


def get_range_response(start: Key, end: Key, **options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """The whole RangeResponse for the keys in [start, end). The arguments are those of get_range()."""
    return _range(start, end, options, pb.RangeResponse.FromString)


def get_all(**options: Unpack[Options]) -> Request[list[tuple[bytes, KVMetadata]]]:
    """(value, KVMetadata) of every key in the store."""
    return _range(b"\0", b"\0", options, range_columns.pairs)


def get_all_response(**options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """The whole RangeResponse for all keys in the store. The arguments are those of get_all()."""
    return _range(b"\0", b"\0", options, pb.RangeResponse.FromString)


def stream(request: pb.RangeRequest, *, timeout: float | None = None) -> Request[pb.RangeResponse]:
    """Read a range of any size in parts (etcd 3.7's KV.RangeStream). Returns an iterator of RangeResponse.

    The parts contain the keys in order, all at one revision. The first part is small, so that it arrives quickly. Only
    the last part has `header`, `more` and `count`. Flow control bounds the memory that a slow reader uses at the client
    and at the node. To stop early, call close() on the iterator or drop it.

    Args:
      timeout: seconds to wait for each part.
    Raises:
      Refused: the request has a sort order other than ascending by key, or filters by revision. A sort target without
        an order sorts ascending, and all keys come in one part.
      Compacted: the revision was compacted. May be raised after some parts.
      Unavailable: the connection to the node was lost. May be raised after some parts.
    """
    return Request(Method.RANGE_STREAM, request.SerializeToString(), _part, True, timeout)


def _part(part: bytes) -> pb.RangeResponse:
    return pb.RangeStreamResponse.FromString(part).range_response


def stream_range(start: Key, end: Key, **options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """Iterate over (value, KVMetadata) of every key in [start, end), however many there are. See stream().

    Only the KVMetadata of the last part have a response_header.
    """
    return _streamed(start, end, options)


def stream_prefix(prefix: Key, **options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """Iterate over (value, KVMetadata) of every key that starts with `prefix`. See stream_range()."""
    return _streamed(*txn.prefix_range(prefix), options)


def stream_all(**options: Unpack[Options]) -> Request[pb.RangeResponse]:
    """Iterate over (value, KVMetadata) of every key in the store. See stream_range()."""
    return _streamed(b"\0", b"\0", options)


def _streamed(key: Key, end: Key, options: Options) -> Request[pb.RangeResponse]:
    timeout = options.pop("timeout", None)
    return stream(txn.range_request(key, end, **cast(RangeOptions, options)), timeout=timeout)


def put(
    key: Key,
    value: Key,
    lease: AnyLease | None = None,
    prev_kv: bool = False,
    *,
    ignore_value: bool = False,
    ignore_lease: bool = False,
    timeout: float | None = None,
) -> Request[pb.PutResponse]:
    """Set a key. The response's `header.revision` is the revision of the write.

    Args:
      lease: a lease or its id. The key is deleted when the lease ends. None or 0 detaches the key from its lease.
      prev_kv: also return the previous KeyValue.
      ignore_value: keep the value and change only the lease. `value` must be empty, and the key must exist.
      ignore_lease: keep the lease and change only the value. `lease` must be None, and the key must exist.
    Raises:
      EmptyKey, LeaseNotFound, ValueProvided, LeaseProvided, KeyNotFound, RequestTooLarge (over 1.5 MiB), NoSpace.
    """
    request = txn.put_request(key, value, lease, prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease)
    return Request(_PUT, request.SerializeToString(), pb.PutResponse.FromString, False, timeout)


def put_if_not_exists(
    key: Key, value: Key, lease: AnyLease | None = None, *, timeout: float | None = None
) -> Request[bool]:
    """Set a key only if it does not exist. True if it was set."""
    request = txn.txn_request([txn.create(key) == 0], [txn.put(key, value, lease)], [])
    return Request(_TXN, request.SerializeToString(), _succeeded, False, timeout)


def replace(key: Key, initial_value: Key, new_value: Key, *, timeout: float | None = None) -> Request[bool]:
    """Compare and swap: set a key only if its value is `initial_value`. True if it was set."""
    request = txn.txn_request([txn.value(key) == initial_value], [txn.put(key, new_value)], [])
    return Request(_TXN, request.SerializeToString(), _succeeded, False, timeout)


def _succeeded(reply: bytes) -> bool:
    return pb.TxnResponse.FromString(reply).succeeded


@overload
def delete(
    key: Key, prev_kv: bool = ..., return_response: Literal[False] = ..., *, timeout: float | None = ...
) -> Request[bool]: ...
@overload
def delete(
    key: Key, prev_kv: bool, return_response: Literal[True], *, timeout: float | None = ...
) -> Request[pb.DeleteRangeResponse]: ...
@overload
def delete(
    key: Key, prev_kv: bool = ..., *, return_response: Literal[True], timeout: float | None = ...
) -> Request[pb.DeleteRangeResponse]: ...
@overload
def delete(
    key: Key, prev_kv: bool = ..., return_response: bool = ..., *, timeout: float | None = ...
) -> Request[bool | pb.DeleteRangeResponse]: ...
def delete(  # type: ignore[misc]  # mypy takes a named tuple for invariant
    key: Key, prev_kv: bool = False, return_response: bool = False, *, timeout: float | None = None
) -> Request[bool | pb.DeleteRangeResponse]:
    """Delete one key. Returns whether it existed, or the DeleteRangeResponse if `return_response` is set."""
    if prev_kv and not return_response:
        warn_ignored("prev_kv", "without return_response")
    read: Callable[[bytes], bool | pb.DeleteRangeResponse]
    read = pb.DeleteRangeResponse.FromString if return_response else _deleted
    return Request(_DELETE, txn.delete_request(key, None, prev_kv).SerializeToString(), read, False, timeout)


def _deleted(reply: bytes) -> bool:
    return pb.DeleteRangeResponse.FromString(reply).deleted > 0


def delete_range(
    start: Key, end: Key, prev_kv: bool = False, *, timeout: float | None = None
) -> Request[pb.DeleteRangeResponse]:
    """Delete every key in [start, end) at one revision. An end of b"\\0" is the end of the keyspace."""
    request = txn.delete_request(start, end, prev_kv)
    return Request(_DELETE, request.SerializeToString(), pb.DeleteRangeResponse.FromString, False, timeout)


def delete_prefix(
    prefix: Key, prev_kv: bool = False, *, timeout: float | None = None
) -> Request[pb.DeleteRangeResponse]:
    """Delete every key that starts with `prefix` at one revision. The response's `deleted` is their number."""
    request = txn.delete_request(*txn.prefix_range(prefix), prev_kv)
    return Request(_DELETE, request.SerializeToString(), pb.DeleteRangeResponse.FromString, False, timeout)


def transaction(
    compare: Iterable[pb.Compare] = (),
    success: Iterable[pb.RequestOp] | None = (),
    failure: Iterable[pb.RequestOp] | None = (),
    *,
    timeout: float | None = None,
) -> Request[TxnResult]:
    """Atomically execute `success` if all comparisons hold, and otherwise `failure`. See kvorum.txn.

    Returns (succeeded, responses), with one response per executed operation: a list of (value, KVMetadata) for a get,
    (succeeded, responses) for a txn, PutResponse for a put, DeleteRangeResponse for a delete. As in python-etcd3, the
    last three have the attribute `response_txn`, `response_put` or `response_delete_range`, which is etcd's message.

    Raises:
      TooManyOps: a list has more entries than the server allows, by default 128.
      DuplicateKey: a list puts a key twice.
      KvorumError: any error of a single operation.
    """
    request = txn.txn_request(compare, success, failure)
    return Request(_TXN, request.SerializeToString(), _txn_read, txn.reads_only(request), timeout)


def _txn_read(reply: bytes) -> TxnResult:
    response = pb.TxnResponse.FromString(reply)
    return TxnResult(response.succeeded, results.txn_answers(response))


def lease_grant(
    ttl: int, lease_id: int | None = None, *, timeout: float | None = None
) -> Request[pb.LeaseGrantResponse]:
    """Grant a lease of `ttl` seconds. It is not kept alive: client.lease() does that.

    The granted TTL, in the response, may be longer than `ttl`.

    Args:
      lease_id: the id of the lease. None or 0: the cluster chooses one.
    Raises:
      LeaseExists: another lease has this id. LeaseTTLTooLarge: `ttl` is over 9,000,000,000 s.
    """
    request = pb.LeaseGrantRequest(TTL=ttl, ID=lease_id or 0)
    return Request(Method.LEASE_GRANT, request.SerializeToString(), pb.LeaseGrantResponse.FromString, False, timeout)


def revoke_lease(lease_id: int, *, timeout: float | None = None) -> Request[pb.LeaseRevokeResponse]:
    """End a lease and delete its keys at one revision. Raises LeaseNotFound."""
    request = pb.LeaseRevokeRequest(ID=lease_id)
    return Request(Method.LEASE_REVOKE, request.SerializeToString(), pb.LeaseRevokeResponse.FromString, False, timeout)


def refresh_lease(lease_id: int, *, timeout: float | None = None) -> Request[pb.LeaseKeepAliveResponse]:
    """Reset a lease to its full TTL. The response's TTL is 0 if the lease has ended."""
    request = pb.LeaseKeepAliveRequest(ID=lease_id)
    return Request(
        Method.LEASE_KEEP_ALIVE, request.SerializeToString(), pb.LeaseKeepAliveResponse.FromString, True, timeout
    )


def get_lease_info(
    lease_id: int, keys: bool = True, *, timeout: float | None = None
) -> Request[pb.LeaseTimeToLiveResponse]:
    """The remaining seconds of a lease (TTL; -1 if it does not exist), its grantedTTL and its keys."""
    request = pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
    decode = pb.LeaseTimeToLiveResponse.FromString
    return Request(Method.LEASE_TIME_TO_LIVE, request.SerializeToString(), decode, True, timeout)


def leases(*, timeout: float | None = None) -> Request[list[int]]:
    """The ids of all leases."""
    return Request(Method.LEASE_LEASES, b"", _leases, True, timeout)


def leases_response(*, timeout: float | None = None) -> Request[pb.LeaseLeasesResponse]:
    """The whole LeaseLeasesResponse, from which leases() takes the ids of all leases."""
    return Request(Method.LEASE_LEASES, b"", pb.LeaseLeasesResponse.FromString, True, timeout)


def _leases(reply: bytes) -> list[int]:
    return [lease.ID for lease in pb.LeaseLeasesResponse.FromString(reply).leases]


def compact(revision: int, physical: bool = False, *, timeout: float | None = None) -> Request[pb.CompactionResponse]:
    """Discard the history before `revision`. With `physical`, wait until the disk space has been freed.

    Raises:
      Compacted: this revision is already compacted.
      FutureRevision: the store has not reached this revision.
    """
    request = pb.CompactionRequest(revision=revision, physical=physical)
    return Request(Method.COMPACT, request.SerializeToString(), pb.CompactionResponse.FromString, False, timeout)


def status(*, timeout: float | None = None) -> Request[Status]:
    """The status of the connected node. Works without a leader."""
    return Request(Method.STATUS, b"", _status, True, timeout)


def _status(reply: bytes) -> Status:
    response = pb.StatusResponse.FromString(reply)
    return Status(
        version=response.version,
        db_size=response.dbSize,
        leader=response.leader,
        raft_index=response.raftIndex,
        raft_term=response.raftTerm,
        raft_applied_index=response.raftAppliedIndex,
        db_size_in_use=response.dbSizeInUse,
        is_learner=response.isLearner,
        errors=tuple(response.errors),
        header=response.header,
    )


def status_response(*, timeout: float | None = None) -> Request[pb.StatusResponse]:
    """The status of the connected node as etcd's StatusResponse. status() returns it as a Status."""
    return Request(Method.STATUS, b"", pb.StatusResponse.FromString, True, timeout)


def member_list(*, linearizable: bool = True, timeout: float | None = None) -> Request[pb.MemberListResponse]:
    """The members of the cluster. Without `linearizable`, the result is the node's local state and can be stale."""
    request = pb.MemberListRequest(linearizable=linearizable).SerializeToString()
    return Request(Method.MEMBER_LIST, request, pb.MemberListResponse.FromString, True, timeout)


def members(*, linearizable: bool = True, timeout: float | None = None) -> Request[list[Member]]:
    """The members of the cluster, as a list of Member. For `linearizable`, see member_list()."""
    request = pb.MemberListRequest(linearizable=linearizable).SerializeToString()
    return Request(Method.MEMBER_LIST, request, _members, True, timeout)


def _members(reply: bytes) -> list[Member]:
    return [_member(member) for member in pb.MemberListResponse.FromString(reply).members]


def _member(member: pb.Member) -> Member:
    return Member(member.ID, member.name, tuple(member.peerURLs), tuple(member.clientURLs), member.isLearner)


def add_member_response(
    urls: Iterable[str], learner: bool = False, *, timeout: float | None = None
) -> Request[pb.MemberAddResponse]:
    """Add a member as add_member() does, and return the whole MemberAddResponse."""
    request = pb.MemberAddRequest(peerURLs=urls, isLearner=learner)
    return Request(Method.MEMBER_ADD, request.SerializeToString(), pb.MemberAddResponse.FromString, False, timeout)


def add_member(urls: Iterable[str], learner: bool = False, *, timeout: float | None = None) -> Request[Member]:
    """Add a member that will have this peer URL. Start it afterwards, with --initial-cluster-state existing.

    Args:
      learner: the member gets all data and has no vote until promote_member().
    Raises:
      MemberBadURLs, PeerURLExists, TooManyLearners, TooManyMembers.
      NotEnoughStarted, Unhealthy: the cluster could lose its quorum if the new member does not start.
    """
    request = pb.MemberAddRequest(peerURLs=urls, isLearner=learner)
    return Request(Method.MEMBER_ADD, request.SerializeToString(), _added, False, timeout)


def _added(reply: bytes) -> Member:
    return _member(pb.MemberAddResponse.FromString(reply).member)


def remove_member(member_id: int, *, timeout: float | None = None) -> Request[pb.MemberRemoveResponse]:
    """Remove a member. The member shuts itself down, and its ID is never reused.

    Raises:
      MemberNotFound.
      NotEnoughStarted, Unhealthy: the remaining members might not form a quorum.
    """
    request = pb.MemberRemoveRequest(ID=member_id)
    return Request(
        Method.MEMBER_REMOVE, request.SerializeToString(), pb.MemberRemoveResponse.FromString, False, timeout
    )


def update_member(
    member_id: int, peer_urls: Iterable[str], *, timeout: float | None = None
) -> Request[pb.MemberUpdateResponse]:
    """Change the peer URL of a member. Raises MemberNotFound, MemberBadURLs or PeerURLExists."""
    request = pb.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls)
    return Request(
        Method.MEMBER_UPDATE, request.SerializeToString(), pb.MemberUpdateResponse.FromString, False, timeout
    )


def promote_member(member_id: int, *, timeout: float | None = None) -> Request[pb.MemberPromoteResponse]:
    """Promote a learner to a voting member. Raises MemberNotFound, MemberNotLearner or LearnerNotReady."""
    request = pb.MemberPromoteRequest(ID=member_id)
    return Request(
        Method.MEMBER_PROMOTE, request.SerializeToString(), pb.MemberPromoteResponse.FromString, False, timeout
    )


def alarm_response(
    action: str = "get", member_id: int = 0, alarm_type: str | int = "none", *, timeout: float | None = None
) -> Request[pb.AlarmResponse]:
    """List alarms ("get", of one type or of all), raise one ("activate") or disarm one ("deactivate").

    Returns the alarms that were found, raised or disarmed. While any member has a NOSPACE alarm, the cluster refuses
    puts, transactions that contain a put, and lease grants with NoSpace. While there is a CORRUPT alarm, it
    refuses every change, with Corrupt.

    Raises:
      ValueError: unknown action or type.
    """
    request = pb.AlarmRequest(
        action=pb.AlarmRequest.AlarmAction.Value(action.upper()),  # type: ignore[arg-type]
        memberID=member_id,
        alarm=pb.AlarmType.Value(alarm_type.upper()) if isinstance(alarm_type, str) else alarm_type,  # type: ignore[arg-type]
    )
    idempotent = request.action == pb.AlarmRequest.GET
    return Request(Method.ALARM, request.SerializeToString(), pb.AlarmResponse.FromString, idempotent, timeout)


def _alarms(request: Request[pb.AlarmResponse], member_id: int = 0) -> Request[list[Alarm]]:
    """Make an alarm request return a list of Alarm: the alarms of `member_id`, or of all members if it is 0."""

    def read(reply: bytes) -> list[Alarm]:
        entries = pb.AlarmResponse.FromString(reply).alarms
        names = dict(zip(pb.AlarmType.values(), pb.AlarmType.keys(), strict=True))
        alarms = [Alarm(names.get(entry.alarm, str(entry.alarm)), entry.memberID) for entry in entries]
        return [alarm for alarm in alarms if member_id in (0, alarm.member_id)]

    return request._replace(read=read)  # type: ignore[arg-type,return-value]


def list_alarms(member_id: int = 0, alarm_type: str = "none", *, timeout: float | None = None) -> Request[list[Alarm]]:
    """The active alarms of one member, or of all members (0). `alarm_type`: "nospace", "corrupt", or "none" for all."""
    return _alarms(alarm_response("get", 0, alarm_type, timeout=timeout), member_id)


def create_alarm(
    member_id: int = 0, alarm_type: str = "nospace", *, timeout: float | None = None
) -> Request[list[Alarm]]:
    """Raise an alarm for a member. Raising it twice is no error.

    Members raise their own alarms, so this is for tests.
    """
    return _alarms(alarm_response("activate", member_id, alarm_type, timeout=timeout))


def disarm_alarm(
    member_id: int = 0, alarm_type: str = "nospace", *, timeout: float | None = None
) -> Request[list[Alarm]]:
    """Disarm the alarm of this member and type. Returns an empty list if there was none."""
    return _alarms(alarm_response("deactivate", member_id, alarm_type, timeout=timeout))


def hash(*, timeout: float | None = None) -> Request[int]:
    """The connected node's checksum of its whole store. To compare members, use hash_kv()."""
    return Request(Method.HASH, b"", lambda reply: pb.HashResponse.FromString(reply).hash, True, timeout)


def hash_kv(revision: int = 0, *, timeout: float | None = None) -> Request[pb.HashKVResponse]:
    """The connected node's checksum of all keys and their history up to `revision` (0: the newest).

    Two nodes whose responses have the same compact_revision and hash_revision must have the same hash.

    Raises:
      FutureRevision, Compacted.
    """
    request = pb.HashKVRequest(revision=revision).SerializeToString()
    return Request(Method.HASH_KV, request, pb.HashKVResponse.FromString, True, timeout)


def defragment(*, timeout: float | None = None) -> Request[pb.DefragmentResponse]:
    """Free the disk space of deleted and compacted data at the connected node, and wait until that is done.

    Reads and writes are not blocked. Without this call, the node frees the space later in the background.
    """
    request = pb.DefragmentRequest().SerializeToString()
    return Request(Method.DEFRAGMENT, request, pb.DefragmentResponse.FromString, True, timeout)


def move_leader(target: int, *, timeout: float | None = None) -> Request[pb.MoveLeaderResponse]:
    """Make the member with id `target` the leader. Only the current leader accepts this call.

    Raises:
      NotLeader: the connected node is not the leader. BadLeaderTransferee: `target` is not a voting member.
    """
    request = pb.MoveLeaderRequest(targetID=target).SerializeToString()
    return Request(Method.MOVE_LEADER, request, pb.MoveLeaderResponse.FromString, False, timeout)


def downgrade(action: str, version: str = "", *, timeout: float | None = None) -> Request[pb.DowngradeResponse]:
    """Prepare the cluster for an older release, `version` ("3.5"). kvorum refuses every target version.

    Args:
      action: "validate" (check only), "enable" (start the downgrade) or "cancel".
    Raises:
      WrongDowngradeVersionFormat, InvalidDowngradeTargetVersion, NoInflightDowngrade. ValueError: unknown action.
    """
    request = pb.DowngradeRequest(
        action=pb.DowngradeRequest.DowngradeAction.Value(action.upper()),  # type: ignore[arg-type]
        version=version,
    )
    return Request(Method.DOWNGRADE, request.SerializeToString(), pb.DowngradeResponse.FromString, False, timeout)


def hello(*, timeout: float | None = None) -> Request[pb.HelloResponse]:
    """The connected node's name and version, and the native endpoints of its cluster's members."""
    request = pb.HelloRequest(protocol=PROTOCOL).SerializeToString()
    return Request(Method.HELLO, request, pb.HelloResponse.FromString, True, timeout)
