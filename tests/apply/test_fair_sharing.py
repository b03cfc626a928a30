"""Random clients under a tiny memory budget and write window. Sharing may change only when a request is served.

The model is a second keyspace that serves each read at once. The keys that are read never change.
"""

from __future__ import annotations

import random
from collections import Counter
from itertools import count

import pytest

from cluster.apply import intake, write_queue
from cluster.apply.calls import builder, outbox
from cluster.apply.reads import long_reads, reader
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.mvcc import reads, sorted_runs
from tests.apply.harness import TIMEOUT, ApplydHarness, proposals
from tests.storage.support import METHOD_OF, Store, put_op, range_op

KEYS, BUDGET = 60, 40_000
NATIVE, GATEWAY = [b"n0", b"n1", b"n2"], b"gateway"
RARE = (
    *("parked before its start", "parked after its start", "unbounded", "response in parts", "refused", "sliced frame"),
    *("cancelled", "disconnected with work", "write waited", "ranged write waited", "stream", "connection full"),
)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    for module, values in (
        (builder, {"MEMORY_BYTES": BUDGET}),
        (outbox, {"SPACE_BYTES": 3000}),
        (long_reads, {"PART_BYTES": 1000, "SCAN_BYTES": 1000}),
        (reader, {"SMALL_BYTES": 1000}),
        (write_queue, {"WINDOW": 6, "SMALL_BYTES": 1000}),
        (intake, {"SLICE_RECORDS": 4}),
        (reads, {"SLICE_BYTES": 8 * reads.KEY_COST, "LONG_BYTES": 2000, "_BATCH_KEYS": 4}),
        (sorted_runs, {"RUN_ITEMS": 5}),
    ):
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)


class Member(ApplydHarness):
    def __init__(self):
        self.gone, self.full, self.paused = set(), set(), set()
        super().__init__(address=lambda name: None if name in self.gone else "" if name == GATEWAY else name.decode())
        self.attach()
        self.catch_up()

    def reply(self, identity, records):
        if identity in self.gone:
            return None
        return list(records) if identity in self.full else super().reply(identity, records)

    def pause(self, identity, paused):
        (self.paused.add if paused else self.paused.remove)(identity)

    def call(self, request, identity=b"setup", id=1):
        self.turn(ClientFrame(identity, wire.encode(METHOD_OF[type(request)], 0, 0, id, request.SerializeToString())))


class Trial:
    def __init__(self, seed):
        self.dice, self.member, self.model, self.seen = random.Random(seed), Member(), Store(), Counter()
        self.sent, self.unwanted, self._ids, self.native = {}, set(), count(1), list(NATIVE)
        fill = pb.TxnRequest(success=[put_op(b"k%02d" % n, self.dice.randbytes(300)) for n in range(KEYS)])
        self.model.write(fill)
        self.member.call(fill)
        self.member.commit(*proposals(self.member))
        clients = [wire.encode(0, Kind.CLIENT, 0, number << 32, b"10.0.0.%d" % (number % 2)) for number in (1, 2, 3)]
        self.member.turn(ClientFrame(GATEWAY, b"".join(clients)))

    def request(self, id):
        dice = self.dice
        first, end = b"k%02d" % dice.randrange(KEYS // 2), b"k%02d" % dice.randrange(KEYS // 2, KEYS + 1)
        listing = pb.RangeRequest(key=first, range_end=end, serializable=dice.random() < 0.5)
        ordered = pb.RangeRequest(key=first, range_end=end, sort_target="VALUE", limit=dice.choice([0, 1, 7]))
        counting = pb.TxnRequest(success=[put_op(b"w%d" % id), range_op(first, end, count_only=True)])
        choices = [pb.RangeRequest(key=first), listing, ordered, pb.TxnRequest(success=[range_op(first, end)])]
        request = dice.choice([*choices, pb.PutRequest(key=b"w%d" % id), counting])
        return Method.RANGE_STREAM if request is listing and dice.random() < 0.3 else METHOD_OF[type(request)], request

    def send(self):
        identity, records = self.dice.choice([*self.native, GATEWAY, GATEWAY]), []
        for _ in range(self.dice.choice([1, 1, 3, 40])):
            id = next(self._ids) | (self.dice.randint(1, 3) << 32 if identity == GATEWAY else 0)
            method, request = self.request(id)
            self.sent[identity, id] = method, request
            kind = Kind.STREAM_OPEN if method == Method.RANGE_STREAM else Kind.CALL
            records.append(wire.encode(method, kind, 0, id, request.SerializeToString()))
        self.member.turn(ClientFrame(identity, b"".join(records)))

    def cancel(self):
        for (identity, id), (method, request) in list(self.sent.items())[-self.dice.randint(1, 30) :]:
            if not self.writes(request) and identity not in self.member.gone:
                self.unwanted.add((identity, id))
                self.member.incoming.append(ClientFrame(identity, wire.encode(method, Kind.STREAM_CLOSE, 0, id, b"")))

    def disconnect(self):
        identity, clients = self.native.pop(0), self.member.apply._calls.clients
        self.seen["disconnected with work"] += identity in clients.with_work()
        self.member.gone.add(identity)
        self.native.append(identity + b"+")

    def toggle(self):
        self.member.full ^= {self.dice.choice([*self.native, GATEWAY])}

    def serve(self):
        self.member.catch_up()
        self.member.commit(*proposals(self.member))

    @staticmethod
    def writes(request):
        is_txn = isinstance(request, pb.TxnRequest)
        return isinstance(request, pb.PutRequest) or (is_txn and request.success[0].HasField("request_put"))

    def observe(self):
        apply = self.member.apply
        long, queue = apply._reads.reader.long, apply._admission.queue
        parked = [read for group in long._parked for read in group.parked]
        self.seen["parked before its start"] += any(read.work is None for read in parked)
        self.seen["parked after its start"] += any(read.work is not None for read in parked)
        self.seen["unbounded"] += long._unbounded is not None
        self.seen["sliced frame"] += bool(self.member.paused)
        self.seen["write waited"] += any(each.writes for each in queue._plain.queues.values())
        self.seen["ranged write waited"] += any(each.writes for each in queue._ranged.queues.values())
        self.seen["connection full"] += bool(apply._calls.outbox._waiting)
        growing = [read for group in long._groups.values() for read in group.reads if read is not long._unbounded]
        assert sum(read.size for read in growing if read.work is not None or read.pieces) <= 1.5 * BUDGET
        assert apply.raft.proposals.range_cost <= write_queue.WINDOW + write_queue.RANGE_COST + KEYS

    def run(self):
        member = self.member
        steps = [self.send, self.cancel, self.disconnect, self.toggle, self.serve, member.turn]
        for step in self.dice.choices(steps, [6, 1, 0.3, 1, 4, 12], k=100):
            step()
            self.observe()
        member.full.clear()
        member.tick(1)
        for _ in range(5000):
            self.serve()
            self.observe()
            if member.apply.idle and not member.apply._has_requests() and not len(member.apply.raft.proposals):
                break
        member.tick(TIMEOUT)
        calls = member.apply._calls
        assert (calls.scheduler.root.held, list(calls.clients.all()), member.paused) == (0, [], set())
        assert not calls.scheduler._accounts
        self.seen["cancelled"] += member.apply.metrics.reads_abandoned.value
        responses = {}
        for identity, records in member.inbox.items():
            for record in records:
                responses.setdefault((identity, record.id), []).append(record)
        for key, (method, request) in self.sent.items():
            if key not in self.unwanted and key[0] not in member.gone:
                self.check(key[1], method, request, responses[key])

    def check(self, id, method, request, records):
        is_stored = self.member.keyspace.engine.get(b"kw%d" % id) is not None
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
        assert is_stored == self.writes(request)
        if isinstance(request, pb.TxnRequest):
            request, response = request.success[-1].request_range, response.responses[-1].response_range
        if isinstance(request, pb.RangeRequest):
            expected = self.model.read(request)
            assert (response.kvs, response.count, response.more) == (expected.kvs, expected.count, expected.more)


@pytest.mark.long
@pytest.mark.sample("0")
@pytest.mark.parametrize("first", range(0, 160, 8))
def test_every_request_gets_its_result_once_and_all_memory_is_released(first):
    seen = Counter()
    for seed in range(first, first + 8):
        trial = Trial(seed)
        trial.run()
        seen += trial.seen
    assert [state for state in RARE if not seen[state]] == []


def fill_the_window(member):
    for id in range(write_queue.WINDOW):
        member.call(pb.PutRequest(key=b"first"), b"first", id)
    member.call(pb.PutRequest(key=b"waits"), b"c")


def test_write_that_waits_too_long_fails_definitely():
    member = Member()
    fill_the_window(member)
    member.tick(TIMEOUT)
    assert member.answers() == {1: (errors.TooManyRequests.code, errors.TooManyRequests.text.encode())}
    assert not any(b"waits" in proposal.data for proposal in proposals(member))


@pytest.mark.parametrize("others_end", [True, False])
def test_other_requests_go_between_two_heavy_transactions_for_up_to_two_ticks(others_end):
    member = Member()
    for id in (1, 2):
        member.call(pb.TxnRequest(success=[put_op(b"heavy%d" % id), range_op(b"a", b"z")]), b"noisy", id)
    member.commit(*proposals(member))
    assert not member.apply.idle
    member.call(pb.PutRequest(key=b"short"))
    member.turn()
    (short,) = proposals(member)
    assert b"heavy" not in short.data
    assert member.apply.idle
    if others_end:
        member.commit(short)
    else:
        member.tick(2)
    member.turn()
    assert any(b"heavy2" in proposal.data for proposal in proposals(member))


def test_write_that_waits_while_auth_is_enabled_does_not_run_as_another_user(monkeypatch):
    member = Member()
    fill_the_window(member)
    monkeypatch.setattr(type(member.apply._auth.logins), "on", True)
    member.commit(*proposals(member))
    assert member.answers() == {1: (errors.UserEmpty.code, errors.UserEmpty.text.encode())}


def test_connections_of_one_user_or_address_share_an_account():
    clients = Member().apply._calls.clients
    first, second, other = (clients.get(name, 0, user) for name, user in ((b"a", "ada"), (b"b", "ada"), (b"a", "")))
    assert first.share.parent is second.share.parent is not other.share.parent
    assert clients.get(b"a", 0, "a").share.parent is not other.share.parent


def test_slices_of_a_batch_repeat_its_session_and_a_malformed_one_stays_whole():
    def session(name):
        return wire.encode(0, Kind.SESSION, 0, 7, name)

    call = wire.encode(Method.PUT, Kind.CALL, 0, 1, b"put")
    frame = session(b"s") + call * 5 + session(b"") + call * 2
    assert intake.slices(frame) == [session(b"s") + call * 3, session(b"s") + call * 2 + session(b"") + call, call]
    for malformed in (frame[:-1], frame + b"?", call * (wire.BATCH_RECORDS_MAX + 1)):
        assert intake.slices(malformed) == [malformed]
