"""In which order and in how many entries writes are proposed, and what happens to calls that wait for reception."""

from __future__ import annotations

import pytest

from cluster import scheduler
from cluster.apply.calls.clients import IDLE_TICKS
from cluster.apply.writes import entries
from cluster.ipc.origins import PURGE_TICKS
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.mvcc import limits, reads
from tests.apply.harness import TIMEOUT, ApplydHarness, proposals
from tests.support.sizes import scale_budget
from tests.support.stores import METHOD_OF, put_op, range_op

HEAVY_SECONDS = 0.1


class Member(ApplydHarness):
    """Applying a write of the key "heavy" takes HEAVY_SECONDS, and each look at the clock takes `pace`. Each entry
    also waits `cpu_wait` for a CPU."""

    def __init__(self):
        self.now = self.pace = self.cpu_wait = self.worked = 0.0
        self.log = []  # proposed and not committed
        super().__init__(clock=self.clock, cost_clock=lambda: self.worked, address=bytes.decode)
        self.attach()
        self.catch_up()
        self.apply.raft.propose(Method.MEMBER_PUBLISH, pb.MemberPublish(member=pb.Member(ID=1), feature_level=1))
        self.commit_all()  # only then are transactions deferred, and entries ended early
        begin = self.keyspace.begin

        def timed_begin(**options):
            txn, applied = begin(**options), self.applied
            apply = txn.apply
            txn.apply = lambda index, term, data, **more: applied(data, apply(index, term, data, **more))
            return txn

        self.keyspace.begin = timed_begin

    def applied(self, data, outcome):
        seconds = HEAVY_SECONDS * min(data.count(b"heavy"), len(outcome.results))
        self.worked += seconds
        self.now += seconds + self.cpu_wait
        return outcome

    def clock(self):
        self.now += self.pace
        return self.now

    def call(self, identity, *requests, first=1):
        self.turn(ClientFrame(identity, b"".join(record(id, each) for id, each in enumerate(requests, first))))
        while not self.apply.idle:
            self.turn()
        self.log += proposals(self)

    def commit_next(self):
        """Returns the entry's data."""
        proposal = self.log.pop(0)
        self.commit(proposal)
        self.log += proposals(self)
        return proposal.data

    def commit_each(self):
        return [self.commit_next() for _ in iter(lambda: bool(self.log), False)]


def record(id, request):
    return wire.encode(METHOD_OF[type(request)], Kind.CALL, 0, id, request.SerializeToString())


def ranged(key):
    return pb.TxnRequest(success=[put_op(key), range_op(b"x", b"y")])


def statuses(member, identity):
    return [status for status, _ in member.answers(identity).values()]


@pytest.mark.parametrize("cpu_wait", [0, HEAVY_SECONDS])
def test_cheap_ranged_transactions_are_batched(cpu_wait):
    member = Member()
    member.cpu_wait = cpu_wait
    for counts in ([1, 1, 198], [200]):  # before and after their first measurement
        member.call(b"c", *[ranged(b"cheap")] * 200)
        assert [data.count(b"cheap") for data in member.commit_each()] == counts
        assert statuses(member, b"c") == [0] * 200


def test_first_ranged_transactions_of_many_clients_share_an_entry_once_one_was_cheap():
    member = Member()
    for number in range(50):
        member.call(b"%d" % number, ranged(b"cheap"))
    assert [data.count(b"cheap") for data in member.commit_each()] == [1, 1, 48]


@pytest.mark.parametrize("clients", [1, 20])
def test_first_burst_of_heavy_transactions_has_two_in_flight_also_after_cheap_ones_of_another_shape(clients):
    member = Member()
    member.call(b"0", *[pb.DeleteRangeRequest(key=b"x", range_end=b"y")] * 20)
    member.commit_each()
    member.tick(1)
    for number in range(20):
        member.call(b"%d" % (number % clients), ranged(b"heavy"), first=number)
    for _ in range(20):
        assert 1 <= sum(entry.data.count(b"heavy") for entry in member.log) <= 2
        member.commit_next()


def test_heavy_transactions_go_one_at_a_time_and_others_go_between_them():
    member = Member()
    member.call(b"noisy", ranged(b"heavy"))
    member.commit_each()
    member.call(b"noisy", *[ranged(b"heavy")] * 7, first=2)
    member.call(b"polite", ranged(b"cheap"), first=9)
    assert [b"cheap" in member.commit_next() for _ in range(3)] == [False, False, True], "newcomers go in their order"
    for left in range(5, 0, -1):
        member.call(b"noisy", pb.PutRequest(key=b"short"), first=100 + left)
        member.call(b"polite", ranged(b"cheap"), first=left)
        assert [entry.data.count(b"heavy") for entry in member.log] == [1, 0]
        between = [member.commit_next() for _ in range(3)]
        counts = [[data.count(key) for key in (b"heavy", b"short", b"cheap")] for data in between]
        assert counts == [[1, 0, 0], [0, 1, 0], [0, 0, 1]]
    assert (statuses(member, b"noisy"), statuses(member, b"polite"), member.log) == ([0] * 13, [0] * 6, [])


def test_unexpectedly_heavy_transactions_return_to_the_queue(monkeypatch):
    member = Member()
    member.call(b"noisy", ranged(b"cheap"))
    member.commit_each()
    member.answers(b"noisy")
    monkeypatch.setattr(limits, "ENTRY_BYTES", limits.SCAN_BYTES)
    member.call(b"noisy", *[ranged(b"heavy")] * 5)
    assert member.commit_next().count(b"heavy") == 5
    for _ in range(4):
        assert (statuses(member, b"noisy"), len(member.log)) == ([0], 1)
        assert member.commit_next().count(b"heavy") == 1
    assert (statuses(member, b"noisy"), member.log, member.keyspace.revision) == ([0], [], 7)


@pytest.mark.parametrize(("operations", "identity"), [(32, b"other"), (32, b"importer"), (1, b"other")])
def test_bulk_import_is_at_most_one_window_ahead_of_a_put(monkeypatch, operations, identity):
    monkeypatch.setattr(entries, "WINDOW", 256)
    monkeypatch.setattr(entries, "ENTRY_COST", 64)
    member, count = Member(), 2048 // operations
    txn = pb.TxnRequest(success=[put_op(b"bulk%d" % n) for n in range(operations)])
    member.call(b"importer", *[txn if operations > 1 else pb.PutRequest(key=b"bulk")] * count)
    member.commit_next()
    member.call(identity, pb.PutRequest(key=b"short"), first=count + 1)
    ahead, _, behind = b"".join(member.commit_each()).partition(b"short")
    assert 0 < ahead.count(b"bulk") <= entries.WINDOW < behind.count(b"bulk")
    assert statuses(member, b"importer") + statuses(member, b"other") == [0] * (count + 1)


def member_with_a_waiting_write(monkeypatch):
    monkeypatch.setattr(entries, "WINDOW", 6)
    member = Member()
    member.call(b"first", *[pb.PutRequest(key=b"first")] * entries.WINDOW)
    member.call(b"c", pb.PutRequest(key=b"waits"))
    return member


def test_write_that_waits_too_long_fails_definitely(monkeypatch):
    member = member_with_a_waiting_write(monkeypatch)
    member.tick(TIMEOUT)
    assert member.answers() == {1: (errors.TooManyRequests.code, errors.TooManyRequests.text.encode())}
    assert not any(b"waits" in proposal.data for proposal in member.log + proposals(member))


def test_write_that_waits_while_auth_is_enabled_does_not_run_as_another_user(monkeypatch):
    member = member_with_a_waiting_write(monkeypatch)
    monkeypatch.setattr(type(member.keyspace.auth), "on", True)
    member.commit_next()
    assert member.answers() == {1: (errors.UserEmpty.code, errors.UserEmpty.text.encode())}


def test_connections_of_one_user_or_address_share_an_account():
    clients = Member().apply._calls.clients
    first, second, other = (clients.get(name, 0, user) for name, user in ((b"a", "ada"), (b"b", "ada"), (b"a", "")))
    assert first.share.parent is second.share.parent is not other.share.parent
    assert clients.get(b"a", 0, "a").share.parent is not other.share.parent


READING = pb.TxnRequest(success=[range_op(b"k")])


@pytest.mark.parametrize("reused_for", [READING, pb.RangeRequest(key=b"k")], ids=["txn", "range"])
@pytest.mark.parametrize("id", [1, 2], ids=["a deferred call", "no call"])
def test_cancellation_does_not_hit_a_later_call_with_the_same_id(reused_for, id):
    member = Member()
    member.pace = scheduler.TURN_SECONDS
    cancellation = wire.encode(Method.TXN, Kind.STREAM_CLOSE, 0, id, b"")
    member.turn(ClientFrame(b"c", record(1, READING) + cancellation + record(id, reused_for)))
    member.commit_all()
    for _ in range(2):
        member.catch_up()
    assert sorted((each.id, each.status) for each in member.inbox[b"c"]) == [(n + 1, 0) for n in range(id)]
    assert member.apply.metrics.reads_abandoned.value == (id == 1)


def test_response_above_the_limit_gets_an_error(monkeypatch):
    member = Member()
    member.call(b"c", pb.TxnRequest(success=[put_op(b"k%02d" % n, bytes(10_000)) for n in range(40)]))
    member.commit_each()
    scale_budget(monkeypatch, 150_000)
    monkeypatch.setattr(reads, "SLICE_BYTES", 30_000)
    member.call(b"lister", *[pb.RangeRequest(key=b"k", range_end=end, serializable=True) for end in (b"l", b"k10")])
    answers = member.answers(b"lister")
    text = b"kvorum: the response exceeds 300000 bytes: use a limit, or RangeStream"
    assert answers[1] == (errors.Code.RESOURCE_EXHAUSTED, text)
    assert len(pb.RangeResponse.FromString(answers[2][1]).kvs) == 10
    assert (member.apply._calls.budget.total.held, member.apply.metrics.refused.value) == (0, 1)


def test_read_that_outlives_its_gateway_releases_the_memory_of_its_own_client():
    addresses = {b"gateway": ""}
    member = ApplydHarness(address=addresses.get)
    member.attach()
    member.catch_up()
    member.tick(PURGE_TICKS - 1)
    client = wire.encode(0, Kind.CLIENT, 0, 5 << 32, b"10.0.0.1")
    member.turn(ClientFrame(b"gateway", client + record(5 << 32 | 1, pb.RangeRequest(key=b"k"))))
    addresses.clear()
    member.tick(1)
    while member.apply._reads.pending.waiting:
        member.catch_up()
    member.tick(2 * IDLE_TICKS)
    assert [(each.connection, each.holder.held) for each in member.apply._calls.clients.all()] == []
