"""etcd's server-side Lock and Election services, written as sequences of key-value calls and watches.

    a client's key is     name/<lease in hex>; the oldest key under name/ holds the lock, or leads
    lock, campaign:       put the key ──▶ wait until the newest older key is deleted ──▶ repeat until there is none

Each operation is a generator. It yields steps, and cluster/gateway/concurrency_calls.py sends back their results:

    ApplyCall    a call to apply; the result is the response. An error is raised as Unknown, as in etcd
    WatchRange   the next events of a range from a revision on. A canceled response means that they are compacted
    NextEvents   further events of the same watch. Any other step except Send closes the watch
    Send         one message of a response stream
    Reply        the response, always the last step

When the client disconnects, Cancelled is raised once, at any step except an ApplyCall that is `needed`. The operation
can still make calls afterwards: it deletes the key that it has put, as it does after an error. The delete compares the
create revision, so it never removes the key of a later call. The key remains until its lease expires in three cases:
the outcome of the put is unknown (apply exited before responding), the key already existed and held the lock, or this
process dies.

There are two deliberate differences from etcd 3.5. A campaign whose key is gone when it would win (its lease has
expired) fails instead of reporting leadership. Observe and waiting calls survive a compaction. Pure.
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


class ApplyCall(NamedTuple):
    method: Method
    request: Message
    needed: bool = True
    """The operation needs the response even if its client is gone."""


class WatchRange(NamedTuple):
    key: bytes
    range_end: bytes
    start: int


class NextEvents(NamedTuple):
    pass


class Send(NamedTuple):
    message: Message


class Reply(NamedTuple):
    message: Message


class Cancelled(Exception):
    """The client has disconnected, or its deadline has passed."""


T = TypeVar("T")
Step = ApplyCall | WatchRange | NextEvents | Send | Reply
Steps = Generator[Step, Any, T]


def _read(request: pb.RangeRequest) -> ApplyCall:
    return ApplyCall(Method.RANGE, request, needed=False)


def failure(text: str) -> errors.KvorumError:
    return errors.KvorumError(text, Code.UNKNOWN)


# ---- v3lockpb.Lock


def lock(request: pb.LockRequest) -> Steps[None]:
    lease = yield from _lease_or_new(request.lease)
    prefix = request.name + b"/"
    key = _key(prefix, lease)
    put: pb.TxnResponse = yield ApplyCall(Method.TXN, _put_if_absent(key, b"", lease, also=_oldest(prefix)))
    created = _create_revision(put)
    owner = put.responses[1].response_range.kvs
    held = not owner or owner[0].create_revision == created
    header = put.header
    try:
        if not held:
            yield from _wait_for_older(prefix, created)
            found: pb.RangeResponse = yield _read(pb.RangeRequest(key=key))
            if not found.kvs or found.kvs[0].create_revision != created:
                raise failure("mutex: session is expired")
            header = found.header
        yield Reply(pb.LockResponse(header=header, key=key))
    except (Cancelled, errors.KvorumError):
        if put.succeeded or not held:
            yield from _delete_own(key, created)
        raise


def unlock(request: pb.UnlockRequest) -> Steps[None]:
    done: pb.DeleteRangeResponse = yield ApplyCall(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=request.key))
    yield Reply(pb.UnlockResponse(header=done.header))


# ---- v3electionpb.Election


def campaign(request: pb.CampaignRequest) -> Steps[None]:
    lease = yield from _lease_or_new(request.lease)
    prefix = request.name + b"/"
    key = _key(prefix, lease)
    put: pb.TxnResponse = yield ApplyCall(Method.TXN, _put_if_absent(key, request.value, lease))
    created = _create_revision(put)
    led = False
    try:
        if not put.succeeded and put.responses[0].response_range.kvs[0].value != request.value:
            yield from _put_own(key, created, request.value, lease)
        waited = yield from _wait_for_older(prefix, created, may_lead=not put.succeeded)
        if waited:
            found: pb.RangeResponse = yield _read(pb.RangeRequest(key=key))
            if not found.kvs or found.kvs[0].create_revision != created:
                raise _not_leader()
        led = not (put.succeeded or waited)
        leader = pb.LeaderKey(name=request.name, key=key, rev=created, lease=lease)
        yield Reply(pb.CampaignResponse(header=put.header, leader=leader))
    except (Cancelled, errors.KvorumError):
        if not led:
            yield from _delete_own(key, created)
        raise


def proclaim(request: pb.ProclaimRequest) -> Steps[None]:
    leader = _leader_of(request)
    lease = yield from _lease_or_new(leader.lease)
    done = yield from _put_own(leader.key, leader.rev, request.value, lease)
    yield Reply(pb.ProclaimResponse(header=done.header))


def resign(request: pb.ResignRequest) -> Steps[None]:
    leader = _leader_of(request)
    yield from _lease_or_new(leader.lease)
    done = yield from _delete_own(leader.key, leader.rev)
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
            header, kv = found.header, found.kvs[0]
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


def _put_if_absent(key: bytes, value: bytes, lease: int, also: pb.RangeRequest | None = None) -> pb.TxnRequest:
    put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=key))
    more = [pb.RequestOp(request_range=also)] if also is not None else []
    return pb.TxnRequest(compare=[_created_at(key, 0)], success=[put, *more], failure=[get, *more])


def _create_revision(put: pb.TxnResponse) -> int:
    """The create revision of the key, whether it was put now or existed before."""
    if put.succeeded:
        return int(put.header.revision)
    return int(put.responses[0].response_range.kvs[0].create_revision)


def _wait_for_older(prefix: bytes, created: int, *, may_lead: bool = False) -> Steps[bool]:
    """Wait until no key under `prefix` is older than `created`. Returns whether there was one.

    may_lead: the key existed before this call. The first read then decides whether a cancellation deletes it.
    """
    waited = False
    newest = pb.RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=pb.RangeRequest.DESCEND,
        sort_target=pb.RangeRequest.CREATE,
        max_create_revision=created - 1,
    )
    while True:
        found: pb.RangeResponse = yield ApplyCall(Method.RANGE, newest, needed=may_lead and not waited)
        if not found.kvs:
            return waited
        waited = True
        yield from _wait_for_delete(found.kvs[0].key, found.header.revision + 1)


def _wait_for_delete(key: bytes, start: int) -> Steps[None]:
    """Wait until `key` is deleted, or until its events are compacted."""
    response: pb.WatchResponse = yield WatchRange(key, b"", start)
    while not response.canceled and all(event.type != pb.Event.DELETE for event in response.events):
        response = yield NextEvents()


def _put_own(key: bytes, created: int, value: bytes, lease: int) -> Steps[pb.TxnResponse]:
    put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))
    done: pb.TxnResponse = yield ApplyCall(
        Method.TXN, pb.TxnRequest(compare=[_created_at(key, created)], success=[put])
    )
    if not done.succeeded:
        raise _not_leader()
    return done


def _delete_own(key: bytes, created: int) -> Steps[pb.TxnResponse]:
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
    done: pb.TxnResponse = yield ApplyCall(
        Method.TXN, pb.TxnRequest(compare=[_created_at(key, created)], success=[delete])
    )
    return done


def _leader_of(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise failure('"leader" field must be provided')
    return request.leader


def _not_leader() -> errors.KvorumError:
    return failure("election: not leader")
