"""etcd's server-side Lock and Election services, written as sequences of key-value calls and watches.

    a client's key is     name/<lease in hex>; the oldest key under name/ holds the lock, or leads
    lock, campaign:       put the key ──▶ wait until the newest older key is deleted ──▶ repeat until there is none

Each operation is a generator. It yields steps, and cluster/gateway/concurrency_calls.py sends back their results:

    ApplyCall    a call to apply; the result is the response. An error is raised as Unknown, as in etcd
    CheckWrite   raises an error if the user may no longer write a key
    WatchRange   the next events of a range from a revision on. A canceled response means that they are compacted
    NextEvents   further events of the same watch. Any other step except Send closes the watch
    Send         one message of a response stream
    Reply        the response, always the last step

When the client disconnects, Cancelled is raised once, at any step except an ApplyCall that is `needed`. The operation
can still make calls afterwards: it withdraws its key, as it does after an error. If the user may no longer delete the
key, the node does, because the key would block the other clients until its lease expires.

Calls with the same name and lease share a key, and may run at different members. Each call therefore writes the key,
even if it exists, and withdraws it only while its mod revision shows that no other call has written it since. A call
that found the key also leaves it if it is the oldest, because another call may have reported that it holds the lock.
So no clean-up takes a lock from its holder. The key remains until it is released or its lease expires if the outcome of
the put is unknown, if this process dies, or if the call found the key and it is the oldest.

There are four deliberate differences from etcd. A repeated call writes its key again. A campaign whose key is gone
when it would win (its lease has expired) fails instead of reporting leadership. Observe and waiting calls survive a
compaction. They also continue after their auth token has become invalid. Pure.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, NamedTuple, TypeVar

from google.protobuf.message import Message

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.keys import prefix_end
from kvorum.wire import Method

LEASE_SECONDS = 60
"""The TTL of the lease that is granted for a request without one. It is not kept alive."""
NOT_LEADER = "election: not leader"
_UNAUTHORIZED = {
    errors.PermissionDenied.text,
    errors.UserEmpty.text,
    errors.InvalidAuthToken.text,
    errors.AuthOldRevision.text,
}


class ApplyCall(NamedTuple):
    method: Method
    request: Message
    needed: bool = True
    """Whether the operation needs the response even if its client is gone."""
    as_node: bool = False
    """Whether the call runs with the node's permissions instead of the user's."""


class CheckWrite(NamedTuple):
    key: bytes


class WatchRange(NamedTuple):
    key: bytes
    range_end: bytes
    start: int
    for_turn: bool = False
    """Whether the watch waits for another client to leave the queue. That time is left out of the latency metrics."""


class NextEvents(NamedTuple):
    pass


class Send(NamedTuple):
    message: Message


class Reply(NamedTuple):
    message: Message


class Cancelled(Exception):
    """Raised in an operation when its client has disconnected, or its deadline has passed."""


T = TypeVar("T")
Step = ApplyCall | CheckWrite | WatchRange | NextEvents | Send | Reply
Steps = Generator[Step, Any, T]


def _read(request: pb.RangeRequest) -> ApplyCall:
    return ApplyCall(Method.RANGE, request, needed=False)


def failure(text: str) -> errors.KvorumError:
    return errors.KvorumError(text, Code.UNKNOWN)


# ---- v3lockpb.Lock


def lock(request: pb.LockRequest) -> Steps[None]:
    lease = yield from _lease_or_new(request.lease)
    entry = yield from _join(request.name, lease, None)
    try:
        header = yield from _wait_for_turn(entry, "mutex: session is expired")
        yield Reply(pb.LockResponse(header=header, key=entry.key))
    except Cancelled, errors.KvorumError:
        yield from _withdraw(entry)
        raise


def unlock(request: pb.UnlockRequest) -> Steps[None]:
    done: pb.DeleteRangeResponse = yield ApplyCall(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=request.key))
    yield Reply(pb.UnlockResponse(header=done.header))


# ---- v3electionpb.Election


def campaign(request: pb.CampaignRequest) -> Steps[None]:
    lease = yield from _lease_or_new(request.lease)
    entry = yield from _join(request.name, lease, request.value)
    try:
        yield from _wait_for_turn(entry, NOT_LEADER)
        leader = pb.LeaderKey(name=request.name, key=entry.key, rev=entry.created, lease=lease)
        yield Reply(pb.CampaignResponse(header=entry.header, leader=leader))
    except Cancelled, errors.KvorumError:
        yield from _withdraw(entry)
        raise


def proclaim(request: pb.ProclaimRequest) -> Steps[None]:
    leader = _leader_of(request)
    lease = yield from _lease_or_new(leader.lease)
    put = pb.RequestOp(request_put=pb.PutRequest(key=leader.key, value=request.value, lease=lease))
    done = yield from _as_leader(leader, put)
    if not done.succeeded:
        raise failure(NOT_LEADER)
    yield Reply(pb.ProclaimResponse(header=done.header))


def resign(request: pb.ResignRequest) -> Steps[None]:
    leader = _leader_of(request)
    yield from _lease_or_new(leader.lease)
    done = yield from _as_leader(leader, _delete(leader.key))
    yield Reply(pb.ResignResponse(header=done.header))


def leader(request: pb.LeaderRequest) -> Steps[None]:
    found: pb.RangeResponse = yield _read(_oldest(request.name + b"/"))
    if not found.kvs:
        raise failure("election: no leader")
    yield Reply(pb.LeaderResponse(header=found.header, kv=found.kvs[0]))


def observe(request: pb.LeaderRequest) -> Steps[None]:
    """Send the current leader, then every change of leader or of its value. Other candidates' values are not sent."""
    prefix = request.name + b"/"
    while True:
        found: pb.RangeResponse = yield _read(_oldest(prefix))
        if found.kvs:
            header = found.header
            kv = found.kvs[0]
        else:
            first = yield from _wait_for_put(prefix, found.header.revision + 1)
            if first is None:
                continue
            header, kv = first
        yield Send(pb.LeaderResponse(header=header, kv=kv))
        yield from _follow(kv.key, header.revision + 1)


def _wait_for_put(prefix: bytes, start: int) -> Steps[tuple[pb.ResponseHeader, pb.KeyValue] | None]:
    """Wait for a put under `prefix`. Returns None if the events are compacted; the caller must then read again."""
    response: pb.WatchResponse = yield WatchRange(prefix, prefix_end(prefix), start)
    while not response.canceled:
        for event in response.events:
            if event.type == pb.Event.PUT:
                response.header.revision = event.kv.mod_revision
                return response.header, event.kv
        response = yield NextEvents()
    return None


def _follow(key: bytes, start: int) -> Steps[None]:
    """Send each new value of `key` until it is deleted."""
    response: pb.WatchResponse = yield WatchRange(key, b"", start)
    while not response.canceled:
        for event in response.events:
            if event.type == pb.Event.DELETE:
                return
            yield Send(pb.LeaderResponse(header=response.header, kv=event.kv))
        response = yield NextEvents()


# ---- the queue


class _Entry(NamedTuple):
    """A call's key in the queue of a lock or election, which consists of the keys under `prefix`.

    `created` is the key's create revision, and `header` is the response header of the call's write. `is_first` says
    whether the key was the oldest in the queue at that write.
    """

    prefix: bytes
    key: bytes
    created: int
    header: pb.ResponseHeader
    is_first: bool


def _join(name: bytes, lease: int, value: bytes | None) -> Steps[_Entry]:
    """Put the call's key into the queue of the lock or election `name`, and return its entry.

    If `value` is None and the key exists, the key is written again with its present value.
    """
    prefix = name + b"/"
    key = _key(prefix, lease)
    create = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
    update = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease, ignore_value=value is None))
    oldest = pb.RequestOp(request_range=_oldest(prefix))
    own = pb.RequestOp(request_range=pb.RangeRequest(key=key))
    oldest.request_range.keys_only = True
    own.request_range.keys_only = True
    # Create the key, or else rewrite it and read its create revision. Both branches read the queue's oldest key.
    request = pb.TxnRequest(compare=[_created_at(key, 0)], success=[create, oldest], failure=[update, oldest, own])
    done: pb.TxnResponse = yield ApplyCall(Method.TXN, request)
    created = done.header.revision if done.succeeded else done.responses[2].response_range.kvs[0].create_revision
    is_first = done.responses[1].response_range.kvs[0].create_revision == created
    return _Entry(prefix, key, created, done.header, is_first)


def _wait_for_turn(entry: _Entry, if_gone: str) -> Steps[pb.ResponseHeader]:
    """Wait until no key in the queue is older. Fails with the text `if_gone` if the entry's key is deleted by then."""
    if entry.is_first:
        return entry.header
    previous = pb.RangeRequest(
        key=entry.prefix,
        range_end=prefix_end(entry.prefix),
        limit=1,
        sort_order=pb.RangeRequest.DESCEND,
        sort_target=pb.RangeRequest.CREATE,
        max_create_revision=entry.created - 1,
    )
    while (older := (yield _read(previous))).kvs:
        yield from _wait_for_delete(older.kvs[0].key, older.header.revision + 1)
    # No older key is left. The call's own key may have gone meanwhile, for example with its lease.
    found: pb.RangeResponse = yield _read(pb.RangeRequest(key=entry.key))
    if not found.kvs or found.kvs[0].create_revision != entry.created:
        raise failure(if_gone)
    yield CheckWrite(entry.key)  # otherwise the user would hold a lock that it cannot release
    return found.header


def _withdraw(entry: _Entry) -> Steps[None]:
    """Remove the call's key from the queue, as the user if possible, so that the audit log has the user's name."""
    withdrawal = _withdrawal(entry)
    try:
        yield withdrawal
    except errors.KvorumError as error:
        if error.text not in _UNAUTHORIZED:
            raise
        yield withdrawal._replace(as_node=True)


def _withdrawal(entry: _Entry) -> ApplyCall:
    """The transaction that deletes the entry's key, unless another call has written it since.

    A key that existed before this call is also kept if it is the oldest, because it may hold the lock.
    """
    written = entry.header.revision
    delete = _delete(entry.key)
    if entry.created != written:
        none_older = pb.Compare(
            key=entry.prefix,
            range_end=prefix_end(entry.prefix),
            target=pb.Compare.CREATE,
            result=pb.Compare.GREATER,
            create_revision=entry.created - 1,
        )
        delete = pb.RequestOp(request_txn=pb.TxnRequest(compare=[none_older], failure=[delete]))
    unchanged = pb.Compare(key=entry.key, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=written)
    return ApplyCall(Method.TXN, pb.TxnRequest(compare=[unchanged], success=[delete]))


# ---- helpers


def _lease_or_new(id: int) -> Steps[int]:
    if id:
        return id
    granted: pb.LeaseGrantResponse = yield ApplyCall(Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=LEASE_SECONDS))
    return granted.ID


def _key(prefix: bytes, lease: int) -> bytes:
    return prefix + b"%x" % lease


def _oldest(prefix: bytes) -> pb.RangeRequest:
    return pb.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=pb.RangeRequest.ASCEND,
        sort_target=pb.RangeRequest.CREATE,
    )


def _created_at(key: bytes, create_revision: int) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=create_revision)


def _wait_for_delete(key: bytes, start: int) -> Steps[None]:
    """Wait until `key` is deleted, or until its events are compacted."""
    response: pb.WatchResponse = yield WatchRange(key, b"", start, for_turn=True)
    while not response.canceled and all(event.type != pb.Event.DELETE for event in response.events):
        response = yield NextEvents()


def _delete(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _as_leader(leader: pb.LeaderKey, operation: pb.RequestOp) -> Steps[pb.TxnResponse]:
    request = pb.TxnRequest(compare=[_created_at(leader.key, leader.rev)], success=[operation])
    done: pb.TxnResponse = yield ApplyCall(Method.TXN, request)
    return done


def _leader_of(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise failure('"leader" field must be provided')
    return request.leader
