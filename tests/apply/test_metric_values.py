"""The values of etcd's metrics after known requests. The counts are those of etcd 3.7.5."""

from __future__ import annotations

import random

import pytest
from google.protobuf.message import Message

from cluster.ipc.message_types import Committed
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native.fast_path import FastPath
from storage.log.entry import Entry
from storage.proposal_format import pack_proposal
from tests.apply.harness import TIMEOUT, ApplydHarness, proposals


class Member(ApplydHarness):
    """A leader whose clock the test moves."""

    def __init__(self) -> None:
        self.now = 100.0
        super().__init__(clock=lambda: self.now)
        self.attach()
        self.catch_up()
        self.raft.clear()

    def send(self, method: Method, *requests: Message) -> None:
        records = [wire.encode(method, Kind.CALL, 0, id, one.SerializeToString()) for id, one in enumerate(requests)]
        self.turn(ClientFrame(b"c", b"".join(records)))

    def call(self, method: Method, *requests: Message) -> None:
        self.send(method, *requests)
        self.commit(*proposals(self))
        self.catch_up()

    def put(self, *keys: bytes, lease: int = 0) -> None:
        self.call(Method.PUT, *[pb.PutRequest(key=key, value=b"vv", lease=lease) for key in keys])

    def value(self, name: str, **labels: str) -> float:
        """The sum of the series with these labels; for a histogram, of their counts."""
        metrics = self.apply.metrics
        found = [one for one in metrics.series if one.name == name and labels.items() <= dict(one.labels).items()]
        assert found, name
        return sum(sum(metrics._cells[one.at : one.at + len(one.bounds) + 1]) for one in found)

    def operations(self) -> list[float]:
        return [self.value(f"etcd_mvcc_{name}_total") for name in ("range", "put", "delete", "txn")]


def exists(key: bytes) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.GREATER, mod_revision=0)


GET = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"t", value=b"1"))
DELETE = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"b"))


@pytest.mark.parametrize(
    ("method", "message", "operations", "keys"),
    [
        (Method.RANGE, pb.RangeRequest(key=b"a"), [1, 0, 0, 0], 2),
        (Method.RANGE, pb.RangeRequest(key=b"a", range_end=b"z", serializable=True), [1, 0, 0, 0], 2),
        (Method.PUT, pb.PutRequest(key=b"c"), [0, 1, 0, 0], 3),
        (Method.PUT, pb.PutRequest(key=b"a", prev_kv=True), [1, 1, 0, 1], 2),
        (Method.PUT, pb.PutRequest(key=b"c", lease=9), [0, 0, 0, 0], 2),
        (Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"missing"), [0, 0, 1, 0], 2),
        (Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", range_end=b"z"), [0, 0, 1, 0], 0),
        (Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", prev_kv=True), [1, 0, 1, 1], 1),
        (Method.TXN, pb.TxnRequest(compare=[exists(b"a")], success=[PUT, GET]), [2, 1, 0, 1], 3),
        (Method.TXN, pb.TxnRequest(compare=[exists(b"x"), exists(b"a")], failure=[DELETE]), [1, 0, 1, 0], 1),
        (Method.TXN, pb.TxnRequest(compare=[exists(b"a"), exists(b"b")], success=[PUT]), [2, 1, 0, 1], 3),
        (Method.TXN, pb.TxnRequest(compare=[exists(b"a")], success=[GET]), [2, 0, 0, 1], 2),
        (Method.LEASE_LEASES, pb.LeaseLeasesRequest(), [0, 0, 0, 0], 2),
    ],
)
def test_store_operations(method: Method, message: Message, operations: list[int], keys: int) -> None:
    member = Member()
    member.put(b"a", b"b")
    before = member.operations()
    member.call(method, message)
    assert [now - was for now, was in zip(member.operations(), before, strict=True)] == operations
    assert member.value("etcd_debugging_mvcc_keys_total") == keys


def test_the_fast_path_counts_like_the_general_one(monkeypatch: pytest.MonkeyPatch) -> None:
    def counts() -> tuple[list[float], int]:
        member, rng, keys = Member(), random.Random(1), [b"a", b"bb", b"ccc", b"dddd"]

        def op(key: bytes) -> pb.RequestOp:
            put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"v" * rng.randrange(9)))
            return rng.choice([put, GET, pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))])

        for _ in range(100):
            compares, success, failure = (rng.sample(keys, rng.randrange(4)) for _ in range(3))
            txn = pb.TxnRequest(compare=map(exists, compares), success=map(op, success), failure=map(op, failure))
            member.call(Method.TXN, txn, txn)
            member.put(rng.choice(keys))
        names = ("etcd_debugging_mvcc_total_put_size_in_bytes", "etcd_server_apply_duration_seconds")
        return [*member.operations(), *map(member.value, names)], member.keyspace.revision

    fast = counts()
    monkeypatch.setattr(FastPath, "apply", lambda *arguments: None)
    assert counts() == fast


def test_a_write_of_another_member_counts_as_applied_but_not_as_a_request() -> None:
    member = Member()
    record = wire.encode(Method.PUT, Kind.CALL, 0, 1, pb.PutRequest(key=b"key", value=b"value").SerializeToString())
    member.turn(Committed(member.session, [Entry(1, 1, 0, pack_proposal(2, 1, 1, record))]))
    assert member.value("etcd_server_apply_duration_seconds", op="Put", success="true") == 1
    assert member.value("etcd_debugging_mvcc_total_put_size_in_bytes") == 8
    assert member.value("etcd_server_request_duration_seconds") == 0


def test_each_request_lasts_from_its_arrival_to_its_response() -> None:
    member = Member()
    member.send(Method.PUT, pb.PutRequest(key=b"a"), pb.PutRequest(key=b"b"))
    member.now += 1
    member.send(Method.PUT, pb.PutRequest(key=b"c"))
    member.now += 0.25
    member.commit(*proposals(member))
    histogram = member.apply.metrics.request_seconds["Put", True]
    *buckets, total = histogram._cells[histogram._at : histogram._at + 16]
    assert {0.001 * 2**i: count for i, count in enumerate(buckets) if count} == {0.256: 1, 2.048: 2}
    assert total == 2.75


def test_a_turn_counts_the_entries_that_it_applies_in_one_message():
    member = Member()
    histogram = member.apply.metrics.batch_entries
    histogram.clear()
    for key in b"a", b"b", b"c":
        member.send(Method.PUT, pb.PutRequest(key=key))
    entries = proposals(member)
    member.commit(*entries)
    *buckets, total = histogram._cells[histogram._at : histogram._at + len(histogram._bounds) + 2]
    assert sum(buckets) == 1
    assert total == len(entries) > 1


def test_failures() -> None:
    member, requests = Member(), "etcd_server_request_duration_seconds"
    member.call(Method.RANGE, pb.RangeRequest(key=b"a", revision=99))
    assert member.value(requests, type="Range", success="false") == 1
    assert member.value("etcd_server_range_duration_seconds", success="false") == 1
    member.call(Method.TXN, pb.TxnRequest(success=[GET]))
    assert member.value(requests, type="ReadonlyTxn", success="true") == 1
    member.put(b"a", lease=9)
    assert member.value(requests, type="Put", success="true") == 1  # it went through the log
    assert member.value("etcd_server_apply_duration_seconds", op="Put", success="false") == 1
    member.call(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=9))
    assert member.value("etcd_server_learner_promote_failures", Reason="membership: ID not found") == 1
    member.send(Method.PUT, pb.PutRequest(key=b"a"), pb.PutRequest(key=b"b"))
    member.tick(1)
    assert member.value("etcd_server_proposals_pending") == 2
    member.tick(TIMEOUT)
    assert member.value(requests, type="Put", success="false") == 2
    assert member.value("etcd_server_proposals_failed_total") == 2


def test_leases() -> None:
    member = Member()
    member.apply._lessor._lead_proposed = (0, 0)
    member.turn()
    member.commit(*proposals(member))
    member.call(Method.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=3), pb.LeaseGrantRequest(ID=2, TTL=100))
    member.put(b"a", b"b", lease=2)
    member.call(Method.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=2), pb.LeaseKeepAliveRequest(ID=9))
    member.call(Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=2), pb.LeaseRevokeRequest(ID=9))
    assert member.operations() == [0, 2, 2, 1]
    for _ in range(50):
        member.now += 0.1
        member.tick(1)
    member.commit(*proposals(member))
    counts = [member.value(f"etcd_debugging_lease_{name}_total") for name in ("granted", "ttl", "renewed", "revoked")]
    assert counts == [2, 2, 1, 2]
    assert member.value("etcd_debugging_server_lease_expired_total") == 1


def test_compaction_and_defragmentation() -> None:
    member, compaction = Member(), "etcd_debugging_mvcc_db_compaction"
    member.put(b"a", b"a", b"a", b"b")
    assert member.value(f"{compaction}_last") == member.value(f"{compaction}_pause_duration_milliseconds") == 0
    member.call(Method.COMPACT, pb.CompactionRequest(revision=5))
    member.tick(3)
    assert member.value(f"{compaction}_keys_total") == 2
    assert member.value(f"{compaction}_total_duration_milliseconds") == 1
    assert member.value(f"{compaction}_last") > 0
    member.call(Method.DEFRAGMENT, pb.DefragmentRequest())
    member.tick(1)
    assert member.value("etcd_disk_defrag_inflight") == 1
    member.tick(1)
    assert member.value("etcd_disk_defrag_inflight") == 0
    assert member.value("etcd_disk_backend_defrag_duration_seconds") == 1


def test_keys_are_recounted_after_a_very_large_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 4)
    member = Member()
    member.put(b"z", *[b"k%d" % number for number in range(20)])
    member.call(Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    assert member.keyspace.tombstones.all
    member.tick(5)
    assert member.value("etcd_debugging_mvcc_keys_total") == 1
