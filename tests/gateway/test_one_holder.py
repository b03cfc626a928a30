"""Lock and Campaign calls that time out and are repeated, with their steps in any order, as at different members."""

from __future__ import annotations

import operator
from collections import Counter
from random import Random

import pytest

from cluster.gateway import concurrency
from cluster.gateway.concurrency import ApplyCall, Cancelled, Reply
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.checkers.model import inside

RELATIONS = {pb.Compare.EQUAL: operator.eq, pb.Compare.GREATER: operator.gt}


class Store:
    """The part of the key-value semantics that the calls use."""

    def __init__(self):
        self.kvs, self.revision = {}, 1

    def select(self, request):
        return [kv for kv in self.kvs.values() if inside(kv.key, request.key, request.range_end)]  # oldest first

    def run(self, request):
        self.revision += 1
        return self.execute(request)

    def execute(self, request):
        header = pb.ResponseHeader(revision=self.revision)
        if isinstance(request, pb.RangeRequest):
            kvs = [kv for kv in self.select(request) if kv.create_revision <= (request.max_create_revision or 1 << 60)]
            kvs = kvs[::-1] if request.sort_order == pb.RangeRequest.DESCEND else kvs
            return pb.RangeResponse(header=header, kvs=kvs[:1])
        if isinstance(request, pb.PutRequest):
            kv = self.kvs.setdefault(request.key, pb.KeyValue(key=request.key, create_revision=self.revision))
            kv.mod_revision = self.revision
            return pb.PutResponse()
        if isinstance(request, pb.DeleteRangeRequest):
            del self.kvs[request.key]
            return pb.DeleteRangeResponse()
        response = pb.TxnResponse(header=header, succeeded=all(map(self.holds, request.compare)))
        branch = request.success if response.succeeded else request.failure
        for op in branch:
            kind = op.WhichOneof("request")
            response.responses.add(**{kind.replace("request", "response"): self.execute(getattr(op, kind))})
        return response

    def holds(self, compare):
        field = "mod_revision" if compare.target == pb.Compare.MOD else "create_revision"
        kvs = self.select(compare) or [pb.KeyValue()]
        return all(RELATIONS[compare.result](getattr(kv, field), getattr(compare, field)) for kv in kvs)


class Call:
    def __init__(self, operation, lease, speed):
        request = (pb.LockRequest if operation is concurrency.lock else pb.CampaignRequest)(name=b"n", lease=lease)
        self.lease, self.speed, self.steps = lease, speed, operation(request)
        self.step = next(self.steps)
        self.timed_out = self.told = False

    def advance(self, store):
        """Take a step. Returns whether the client has got the lock, or None while the call goes on."""
        step = self.step
        try:
            if self.timed_out and not self.told and not (isinstance(step, ApplyCall) and step.needed):
                self.told, self.step = True, self.steps.throw(Cancelled())
            elif isinstance(step, Reply):
                return True
            elif isinstance(step, ApplyCall):
                self.step = self.steps.send(store.run(step.request))
            elif isinstance(step, concurrency.CheckWrite):
                self.step = self.steps.send(None)
            elif (kv := store.kvs.get(step.key)) is None or kv.create_revision >= step.start:
                self.step = self.steps.send(pb.WatchResponse(events=[pb.Event(type=pb.Event.DELETE)]))
        except Cancelled, errors.KvorumError:
            return False
        return None


def contend(operation, seed, seen):
    """Three clients, each with one lease, call until they have the lock. At the end, all have had it."""
    random, store = Random(seed), Store()
    calls, holders, served = [], set(), set()
    for turn in range(100_000):
        is_calm = turn > 300
        lease = random.randint(1, 3)
        key = b"n/%x" % lease
        if lease in holders:
            if random.random() < 0.1:
                holders.remove(lease)
                store.run(pb.DeleteRangeRequest(key=key))
        elif not any(call.lease == lease and not call.timed_out for call in calls):
            calls.append(Call(operation, lease, speed=random.choice((1, 20))))
        if calls:
            random.choice(calls).timed_out |= not is_calm and random.random() < 0.2
            (call,) = random.choices(calls, [call.speed for call in calls])
            seen["a clean-up beside a holder with its key"] += call.told and call.lease in holders
            if (succeeded := call.advance(store)) is not None:
                calls.remove(call)
                seen["a withdrawal"] += call.told and b"n/%x" % call.lease not in store.kvs
                if succeeded:
                    holders.add(call.lease)
                    served |= {call.lease} if is_calm else set()
        assert {b"n/%x" % one for one in holders} <= set(list(store.kvs)[:1]), "a holder's key is gone"
        if len(served) == 3:
            return
    pytest.fail(f"seed {seed}: only {served} got the lock")


@pytest.mark.parametrize("operation", [concurrency.lock, concurrency.campaign])
def test_no_clean_up_takes_the_lock_from_its_holder(operation):
    seen = Counter()
    for seed in range(60):
        contend(operation, seed, seen)
    assert min(seen.values()) >= 10, seen


@pytest.mark.parametrize("compared", ["create revision", "mod revision"])
def test_a_clean_up_that_compares_only_one_revision_is_noticed(monkeypatch, compared):
    withdrawal = concurrency._withdrawal

    def careless(entry):
        revision = entry.header.revision
        call = withdrawal(entry._replace(created=revision))
        if compared == "create revision":
            call.request.compare[0].CopyFrom(concurrency._created_at(entry.key, entry.created))
        return call

    monkeypatch.setattr(concurrency, "_withdrawal", careless)
    with pytest.raises(AssertionError, match="a holder's key is gone"):
        test_no_clean_up_takes_the_lock_from_its_holder(concurrency.lock)
