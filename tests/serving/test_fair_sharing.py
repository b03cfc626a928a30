"""Random clients under a tiny memory budget and write window. Sharing may change only when a request is served.

The model is a second keyspace that serves each read at once. The keys that are read never change. Each write creates a
key of its own, which only its user may write.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from itertools import count

import pytest

from cluster.apply import applyd
from cluster.apply.calls.clients import IDLE_TICKS
from cluster.apply.proposer.callers import RANGED
from cluster.apply.proposer.features import SESSIONS
from cluster.apply.reads import long_reads
from cluster.apply.writes import entries
from cluster.ipc.origins import WITHHELD
from cluster.ipc.transport import ClientFrame
from cluster.serving import budget, intake, outbox
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.engine.base import Batch
from storage.mvcc import limits, reads, sorted_runs
from tests.apply.harness import ApplydHarness, proposals
from tests.support.memory_engine import MemoryEngine
from tests.support.sizes import scale_budget
from tests.support.stores import METHOD_OF, Store, put_op, range_op

KEYS, BUDGET = 60, 60_000
GATEWAY = b"gateway"
USERS = ("ada", "bob")
RARE = (
    *("parked before its start", "parked after its start", "first response", "response in parts", "stream"),
    *("refused", "sliced frame", "paused input", "cancelled", "left with work", "connection full"),
    *("native client is behind", "gateway's client is behind", "native client dropped", "gateway's client dropped"),
    *("passing response", "withheld reads refused", "native response in parts", "part waited"),
    *("write waited", "ranged write waited", "large response to a write", "applying ran out of time"),
    *("deferred transaction", "deferred read cancelled", "deferred write cancelled"),
    *("write returned", "write of a session returned", "write of a user returned", "writes of two users returned"),
)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    scale_budget(monkeypatch, BUDGET)
    for module, values in (
        (budget, {"SMALL_BYTES": 1000, "PATIENCE_TICKS": 0, "WITHHELD_TICKS": 0}),
        (budget, {"short_bytes": lambda: 3000}),
        (outbox, {"PACED_BYTES": 1500, "FRAME_BYTES": 3000, "BUFFERED_BYTES": 500, "RETRIES": 2}),
        (intake, {"SLICE_RECORDS": 4}),
        (long_reads, {"PART_BYTES": 1000, "SCAN_BYTES": 1000}),
        (entries, {"WINDOW": 20, "ENTRY_COST": 16, "RANGED_ENTRIES": 2}),
        (applyd, {"APPLY_SECONDS": 0.001}),
        (limits, {"ENTRY_BYTES": limits.SCAN_BYTES}),
        (reads, {"SLICE_BYTES": 8 * reads.KEY_COST, "LONG_BYTES": 2000, "_BATCH_KEYS": 4}),
        (sorted_runs, {"RUN_ITEMS": 5}),
    ):
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)


def user_of(identity):
    return USERS[identity.startswith(b"n1") or identity == GATEWAY]


def own_key(identity, id):
    return b"%s/%d" % (user_of(identity).encode(), id)


def writes(request):
    is_txn = isinstance(request, pb.TxnRequest)
    return isinstance(request, pb.PutRequest) or (is_txn and request.success[0].HasField("request_put"))


def engine_with(fill, has_auth):
    store = Store(MemoryEngine())
    store.write(fill)
    if has_auth:
        for user in USERS:
            store.write(pb.AuthRoleAddRequest(name=user))
            store.write(pb.AuthUserAddRequest(name=user, options=pb.UserAddOptions(no_password=True)))
            store.write(pb.AuthUserGrantRoleRequest(user=user, role=user))
            for type, key in (("READ", b"k"), ("READWRITE", user.encode())):
                permission = pb.Permission(permType=type, key=key, range_end=key + b"~")
                store.write(pb.AuthRoleGrantPermissionRequest(name=user, perm=permission))
        batch = Batch()
        batch.put(b"asauthEnabled", b"\x01")
        batch.put(b"mauth-secret", b"of the cluster")
        store.engine.write(batch)
    return store.engine


class Member(ApplydHarness):
    """The queue of a `slow` connection takes three frames and keeps them. Each look at the clock takes `pace`."""

    def __init__(self, engine):
        self.gone, self.dropped, self.paused, self.slow = set(), set(), set(), {}
        self.now = self.pace = 0.0
        super().__init__(engine=engine, clock=self.clock, key_user=user_of)
        self.index = self.keyspace.applied[0]
        self.attach()
        self.catch_up()
        for id in (2, 3, 1):
            publication = pb.MemberPublish(member=pb.Member(ID=id), feature_level=SESSIONS)
            self.apply.raft.propose(Method.MEMBER_PUBLISH, publication)
            self.commit_all()

    def clock(self):
        self.now += self.pace
        return self.now

    def address(self, identity):
        if identity in self.gone:
            return None
        return "" if identity == GATEWAY else identity.decode()

    def deliver(self, identity, frame):
        if identity in self.gone:
            return None
        if identity in self.slow:
            if len(self.slow[identity]) == 3:
                return False
            self.slow[identity].append(len(frame))
        return super().deliver(identity, frame)

    def queued_bytes(self, identity):
        return sum(self.slow.get(identity, ()))

    def disconnect(self, identity):
        self.gone.add(identity)
        self.dropped.add(identity)

    def pause_input(self, identity, paused):
        (self.paused.add if paused else self.paused.remove)(identity)


class Trial:
    def __init__(self, seed):
        self.dice, self.model, self.seen = random.Random(seed), Store(), Counter()
        fill = pb.TxnRequest(success=[put_op(b"k%02d" % n, self.dice.randbytes(300)) for n in range(KEYS)])
        self.model.write(fill)
        self.member = Member(engine_with(fill, has_auth=seed % 4 > 0))
        self.sent, self.in_session, self.cancelled, self._ids = {}, set(), set(), count(1)
        self.native, self.behind_gateway, self.closed = [b"n0", b"n1", b"n2"], [1, 2, 3], set()
        for number in self.behind_gateway:
            self.report(Kind.CLIENT, number, b"10.0.0.%d" % (number % 2))
        self.sessions = {name: self.open_session(name) for name in self.native}
        hello = pb.HelloRequest(protocol=wire.PROTOCOL, parts=True).SerializeToString()
        for name in self.native[seed % 2 :: 2]:
            self.member.turn(ClientFrame(name, wire.encode(Method.HELLO, Kind.CALL, 0, 1, hello)))
            assert self.member.answers(name)[1][0] == 0
        self.member.slow[b"n2"] = []
        self.spy()

    def open_session(self, identity):
        self.member.turn(ClientFrame(identity, wire.encode(Method.SESSION_OPEN, Kind.CALL, 0, 1, b"")))
        self.member.commit_all()
        status, payload = self.member.answers(identity)[1]
        assert status == 0, payload
        return pb.SessionOpenResponse.FromString(payload).session

    def report(self, kind, number, payload):
        self.member.incoming.append(ClientFrame(GATEWAY, wire.encode(0, kind, 0, number << 32, payload)))

    def spy(self):
        """Count the paths that leave no trace at the end of a turn."""
        apply, seen = self.member.apply, self.seen

        def after(owner, name, count):
            method = getattr(owner, name)

            def counted(*arguments):
                result = method(*arguments)
                count(result, *arguments)
                return result

            setattr(owner, name, counted)

        def returned(_, rest):
            users = {write.caller.principal for write in rest} - {None}
            seen["write returned"] += len(rest)
            seen["write of a session returned"] += any(write.session for write in rest)
            seen["write of a user returned"] += len(users) > 0
            seen["writes of two users returned"] += len(users) > 1

        def asked(keeps_up, holder):
            if not keeps_up:
                seen["gateway's client is behind" if "." in holder.address.name else "native client is behind"] += 1

        def begun(_, client, caller, payload, work, began):
            seen["large response to a write"] += payload is None

        apply._calls.budget.on_refuse.insert(0, lambda one: seen.update({"withheld reads refused": len(one.parked)}))
        after(apply._reception.queue, "put_back", returned)
        after(apply._calls.budget, "keeps_up", asked)
        after(apply._reads.reader.long, "begin", begun)
        after(apply, "_is_late", lambda is_late, entry: seen.update({"applying ran out of time": is_late}))

    # ---- the steps

    def request(self, identity, id):
        dice = self.dice
        first, end = b"k%02d" % dice.randrange(KEYS // 2), b"k%02d" % dice.randrange(KEYS // 2, KEYS + 1)
        listing = pb.RangeRequest(key=first, range_end=end, serializable=dice.random() < 0.5)
        ordered = pb.RangeRequest(key=first, range_end=end, sort_target="VALUE", limit=dice.choice([0, 1, 7]))
        key, read = own_key(identity, id), range_op(first, dice.choice([end, end, b""]), count_only=dice.random() < 0.5)
        choices = [pb.RangeRequest(key=first), listing, ordered, pb.TxnRequest(success=[range_op(first, end)])]
        writing = pb.TxnRequest(success=[put_op(key), read])
        cheap = pb.TxnRequest(success=[put_op(key), range_op(first)], failure=[range_op(first, end)])
        request = dice.choice([*choices, pb.PutRequest(key=key), writing, writing, cheap, cheap, cheap])
        return Method.RANGE_STREAM if request is listing and dice.random() < 0.3 else METHOD_OF[type(request)], request

    def frame(self):
        identity, records = self.dice.choice([*self.native, GATEWAY, GATEWAY]), []
        in_session = identity in self.sessions and self.dice.random() < 0.5
        if in_session:
            records.append(wire.encode(0, Kind.SESSION, 0, 0, self.sessions[identity]))
        for _ in range(self.dice.choice([1, 1, 3, 3, 6, 20])):
            id = next(self._ids) | (self.dice.choice(self.behind_gateway) << 32 if identity == GATEWAY else 0)
            method, request = self.sent[identity, id] = self.request(identity, id)
            if in_session:
                self.in_session.add(id)
            kind = Kind.STREAM_OPEN if method == Method.RANGE_STREAM else Kind.CALL
            records.append(wire.encode(method, kind, 0, id, request.SerializeToString()))
        return ClientFrame(identity, b"".join(records))

    def send(self):
        self.member.turn(*[self.frame() for _ in range(self.dice.choice([1, 1, 3]))])

    def cancel(self):
        """Cancel recent calls, some of which have just arrived in a slow turn."""
        pace, self.member.pace = self.member.pace, 0.004
        self.member.turn(*[self.frame() for _ in range(3)])
        self.member.pace = pace
        queues = self.member.apply._reception.transactions.queues.values()
        deferred = {call.caller.id for queue in queues for call in queue.calls}
        for (identity, id), (method, request) in list(self.sent.items())[-self.dice.randint(1, 30) :]:
            if identity not in self.member.gone and (id in deferred or not writes(request)):
                self.seen[f"deferred {'write' if writes(request) else 'read'} cancelled"] += id in deferred
                self.cancelled.add(id)
                self.member.incoming.append(ClientFrame(identity, wire.encode(method, Kind.STREAM_CLOSE, 0, id, b"")))
        self.member.turn()

    def leave(self):
        identity = self.dice.choice(self.native)
        self.seen["left with work"] += any(
            each.holder.held for each in self.member.apply._calls.clients.at(identity, 0)
        )
        self.member.gone.add(identity)

    def change_reading(self):
        identity, slow = self.dice.choice([*self.native, GATEWAY]), self.member.slow
        if slow.pop(identity, None) is None:
            is_hoarding = identity != GATEWAY and self.dice.random() < 0.3
            slow[identity] = [2 * BUDGET] if is_hoarding else []

    def report_unread(self):
        size = self.dice.choice([0, BUDGET // 4, BUDGET // 3, BUDGET // 3, 2 * BUDGET])
        self.report(Kind.UNREAD, self.dice.choice(self.behind_gateway), size.to_bytes(8, "little"))

    def withhold(self):
        size = self.dice.choice([BUDGET // 4, 3 * BUDGET // 4]) | WITHHELD
        self.report(Kind.UNREAD, self.dice.choice(self.behind_gateway), size.to_bytes(8, "little"))

    def change_pace(self):
        self.member.pace = self.dice.choice([0.0, 0.0, 0.0002, 0.004])

    def serve(self):
        self.member.catch_up()
        self.member.commit(*proposals(self.member))

    def tick(self):
        self.member.tick(1)

    def reconnect(self):
        """Replace the clients whose connections have ended."""
        member = self.member
        self.native = [name + b"+" if name in member.gone else name for name in self.native]
        for record in member.inbox.get(GATEWAY, []):
            if record.kind == Kind.CLIENT and (number := record.id >> 32) not in self.closed:
                self.closed.add(number)
                self.behind_gateway[self.behind_gateway.index(number)] = number + 3
                self.report(Kind.UNREAD, number, bytes(8))
                self.report(Kind.CLIENT, number, b"")
                self.report(Kind.CLIENT, number + 3, b"10.0.0.%d" % (number % 2))

    # ---- the checks

    def observe(self):
        apply, seen = self.member.apply, self.seen
        memory, queues = apply._calls.budget, apply._reception.queue._queues
        lanes = {each.lane for by_shape in queues.values() for each in by_shape.values() if each.writes}
        long_reads = [read for group in apply._reads.reader.long._groups.values() for read in group.reads]
        parked = [read for read in long_reads if read.job in read.group.holder.parked]
        seen["parked before its start"] += any(read.work is None for read in parked)
        seen["parked after its start"] += any(read.work is not None for read in parked)
        seen["first response"] += memory._first is not None
        seen["passing response"] += any(holder.passing for holder in memory._holders)
        seen["native response in parts"] += any(each.in_parts for each in apply._calls.connections.by_identity.values())
        seen["part waited"] += any(each.paced for each in apply._calls.connections.by_identity.values())
        seen["sliced frame"] += bool(apply._intake.inputs)
        seen["paused input"] += bool(self.member.paused)
        seen["write waited"] += bool(lanes - {RANGED})
        seen["ranged write waited"] += RANGED in lanes
        seen["connection full"] += any(each.waiting for each in apply._calls.connections.by_identity.values())
        seen["deferred transaction"] += bool(apply._reception.transactions.queues)
        assert memory.total.building == sum(read.building for read in long_reads)
        assert sum(read.building for read in long_reads if read.job is not memory._first) <= 1.5 * BUDGET
        assert all(min(holder.requests, holder.building, holder.unread) >= 0 for holder in memory._holders)
        assert apply.raft.proposals.counts[RANGED] <= entries.RANGED_ENTRIES + 1  # the entry that was being filled

    def run(self):
        member = self.member
        steps = {self.send: 5, self.serve: 4, member.turn: 10, self.tick: 3, self.cancel: 1, self.leave: 0.3}
        steps |= {self.change_reading: 1, self.report_unread: 1, self.withhold: 1, self.change_pace: 2}
        for step in self.dice.choices(list(steps), list(steps.values()), k=100):
            step()
            self.reconnect()
            self.observe()
        member.slow.clear()
        for number in self.behind_gateway:
            self.report(Kind.UNREAD, number, bytes(8))
        for _ in range(5000):
            self.serve()
            self.reconnect()
            self.observe()
            if member.apply.idle and not (len(member.apply.raft.proposals) or member.apply._reads.pending.waiting):
                if not member.apply._has_requests():
                    break
                self.tick()
        member.tick(3 * IDLE_TICKS)
        calls, pending = member.apply._calls, member.apply.raft.proposals
        total = calls.budget.total
        assert (total.requests, total.building, total.unread, calls.budget._first) == (0, 0, 0, None)
        assert (list(calls.clients.all()), member.paused, calls.scheduler._accounts) == ([], set(), {})
        assert set(calls.budget._holders) == {each.holder for each in calls.connections.by_identity.values()}
        assert (total.ungranted, calls.budget._granted) == (0, {})
        assert not any(each.in_parts or each.holder.passing for each in calls.connections.by_identity.values())
        assert pending.costs == pending.counts == [0, 0, 0]
        assert member.apply.metrics.clients_dropped.value >= len(member.dropped) + len(self.closed)
        self.seen["cancelled"] += member.apply.metrics.reads_abandoned.value
        self.seen["native client dropped"] += len(member.dropped)
        self.seen["gateway's client dropped"] += len(self.closed)
        responses = defaultdict(list)
        for identity, records in member.inbox.items():
            for record in records:
                responses[identity, record.id].append(record)
        for (identity, id), (method, request) in self.sent.items():
            is_stored, records = self.check_effect(identity, id, request), responses[identity, id]
            if not (id in self.cancelled or identity in member.gone or id >> 32 in self.closed):
                self.check_response(method, request, records, is_stored)
            assert sum(record.kind in (Kind.REPLY, Kind.STREAM_CLOSE) for record in records) <= 1

    def check_effect(self, identity, id, request):
        """Returns whether the request has written its key. Only a session's own writes have results there."""
        keyspace = self.member.keyspace
        found = keyspace.read(Method.RANGE, pb.RangeRequest(key=own_key(identity, id)).SerializeToString())
        versions = [kv.version for kv in pb.RangeResponse.FromString(found.body).kvs]
        assert versions in ([], [1])
        if writes(request):
            recorded = [name for name, each in self.sessions.items() if keyspace.sessions.by_name[each].find(id)]
            assert recorded == ([identity] if versions and id in self.in_session else [])
        return bool(versions)

    def check_response(self, method, request, records, is_stored):
        if records[-1].status and records[-1].kind != Kind.PART:
            assert [(one.status, one.payload.decode()) for one in records] == [(8, errors.TooManyRequests.text)]
            assert not is_stored
            self.seen["refused"] += 1
            return
        payload = b"".join(record.payload for record in records)
        if records[0].kind == Kind.PART:
            assert int.from_bytes(payload[:4], "little") == len(payload) - 4
            payload = payload[4:]
            self.seen["response in parts"] += len(records) > 1
        elif method != Method.RANGE_STREAM:
            assert len(records) == 1
        response = wire.METHODS[method].response.FromString(payload)
        if method == Method.RANGE_STREAM:
            response = response.range_response
            self.seen["stream"] += 1
        assert is_stored == writes(request)
        if isinstance(request, pb.TxnRequest):
            request, response = request.success[-1].request_range, response.responses[-1].response_range
        if isinstance(request, pb.RangeRequest):
            expected = self.model.read(request)
            assert (response.kvs, response.count, response.more) == (expected.kvs, expected.count, expected.more)


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("first", range(0, 160, 16))
def test_every_request_gets_its_result_once_and_all_memory_is_released(first):
    seen = Counter()
    for seed in range(first, first + 16):
        trial = Trial(seed)
        trial.run()
        seen += trial.seen
    assert [state for state in RARE if not seen[state]] == []
