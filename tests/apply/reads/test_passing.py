"""Small calls pass the large responses of their own connection (F1), within bounded memory (F4)."""

from __future__ import annotations

import pytest

from cluster.apply.reads import long_reads
from cluster.gateway import backlogs
from cluster.ipc.origins import WITHHELD
from cluster.ipc.transport import ClientFrame
from cluster.serving import budget, outbox
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.mvcc import reads
from tests.apply.harness import ApplydHarness
from tests.support.sizes import scale_budget
from tests.support.stores import METHOD_OF, put_op, range_op

BYTES, CLIENT = 1_000_000, 5 << 32
LIST = pb.RangeRequest(key=b"k", range_end=b"l", serializable=True)
"""Its response has 200 KB, which exceeds a share."""
GET = pb.RangeRequest(key=b"k00", serializable=True)
SMALL = {
    "put": pb.PutRequest(key=b"x"),
    "missing key": pb.RangeRequest(key=b"x", serializable=True),
    "large value": GET,
    "page": pb.RangeRequest(key=b"k", range_end=b"l", limit=3, serializable=True),
    "keys": pb.RangeRequest(key=b"k", range_end=b"l", keys_only=True, serializable=True),
    "write that reads": pb.TxnRequest(success=[put_op(b"x"), range_op(b"k00", b"k03")]),
    "deletion": pb.DeleteRangeRequest(key=b"k00", range_end=b"k03", prev_kv=True),
}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    scale_budget(monkeypatch, BYTES)
    for module, values in (
        (budget, {"SMALL_BYTES": 1000}),
        (backlogs, {"STEP_BYTES": 1000}),
        (outbox, {"FRAME_BYTES": 3000, "BUFFERED_BYTES": 500, "PACED_BYTES": 10_000}),
        (long_reads, {"PART_BYTES": 3000, "SCAN_BYTES": 2000}),
        (reads, {"SLICE_BYTES": 16_000, "LONG_BYTES": 16_000, "_BATCH_KEYS": 2}),
    ):
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)


class Member(ApplydHarness):
    """It has one client that reads nothing, a native one or one behind a gateway."""

    def __init__(self, via):
        self.via, self.unread, self.withheld, self.id = via, 0, 0, CLIENT
        self.backlogs = backlogs.Backlogs(lambda record: self.incoming.append(ClientFrame(via, record)))
        super().__init__(address=lambda identity: "" if identity == b"gateway" else "10.0.0.1")
        self.attach()
        self.catch_up()
        if via == b"gateway":
            self.record(0, Kind.CLIENT, b"10.0.0.1")
        else:
            self.record(Method.HELLO, Kind.CALL, pb.HelloRequest(protocol=1, parts=True).SerializeToString())
        self.call(pb.TxnRequest(success=[put_op(b"k%02d" % n, bytes(2000)) for n in range(100)]))

    def deliver(self, identity, frame):
        self.unread += len(frame)
        if identity == b"gateway":
            self.backlogs.set_in_edge(CLIENT, self.unread | self.withheld)
        return super().deliver(identity, frame)

    def queued_bytes(self, identity):
        return 0 if identity == b"gateway" else self.unread

    def record(self, method, kind, payload):
        self.turn(ClientFrame(self.via, wire.encode(method, kind, 0, self.id, payload)))
        self.commit_all()
        self.turn()

    def call(self, request):
        self.id += 1
        self.record(METHOD_OF[type(request)], Kind.CALL, request.SerializeToString())
        return self.id

    def records(self, id):
        return [(each.kind, each.status) for each in self.inbox[self.via] if each.id == id]


@pytest.mark.parametrize("via", [b"gateway", b"native"])
def test_small_calls_pass_unread_lists(via):
    member = Member(via)
    lists = [member.call(LIST) for _ in range(4)]
    member.tick(2)
    for name, request in SMALL.items():
        assert member.records(member.call(request)) == [(Kind.REPLY, 0)], name
    assert [bool(member.records(id)) for id in lists] == [True, False, False, False]
    assert member.apply._calls.budget.total.building == 0
    assert via == b"gateway" or member.unread < 50_000


def test_put_passes_many_unread_values():
    member = Member(b"gateway")
    gets = [member.call(GET) for _ in range(200)]
    assert not member.records(gets[-1])
    assert member.records(member.call(SMALL["put"])) == [(Kind.REPLY, 0)]


def test_writes_stop_when_their_unfinished_responses_fill_a_share():
    member = Member(b"gateway")
    for _ in range(80):
        member.call(pb.TxnRequest(success=[put_op(b"x"), range_op(b"k", b"l")]))
    assert member.apply._reception.queue.waiting
    assert member.apply._calls.budget.total.building < BYTES / 4


def test_withheld_lists_are_served_up_to_the_limit_and_then_refused():
    member = Member(b"gateway")
    member.withheld = WITHHELD
    lists = [member.call(LIST) for _ in range(6)]
    member.tick(budget.WITHHELD_TICKS + 2)
    refusal = Kind.REPLY, errors.Code.RESOURCE_EXHAUSTED
    assert [member.records(id)[0] for id in lists] == [(Kind.PART, 1)] * 4 + [refusal] * 2
    assert member.apply.metrics.refused.value == 2


def test_cancelled_native_reply_ends_with_an_empty_part():
    member = Member(b"native")
    id = member.call(LIST)
    member.record(Method.RANGE, Kind.STREAM_CLOSE, b"")
    last = member.inbox[b"native"][-1]
    assert (last.kind, last.id, last.payload, member.apply._reads.reader.long.count) == (Kind.PART, id, b"", 0)


def test_second_reply_with_the_same_id_does_not_mix_with_the_parts_of_the_first():
    member, some = Member(b"native"), pb.RangeRequest(key=b"k", range_end=b"k12", serializable=True)
    id = member.call(some)
    member.record(Method.RANGE, Kind.CALL, some.SerializeToString())
    assert [each for each in member.records(id) if each != (Kind.PART, 0)] == [(Kind.PART, 1), (Kind.REPLY, 0)]
