"""The bounds on what one entry of the log may cost (storage/mvcc/limits.py)."""

from __future__ import annotations

import random
from collections import Counter

import pytest

import storage.mvcc.history
import storage.mvcc.overlay
import storage.state.changes
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from storage import protobuf
from storage.keyspace import Keyspace
from storage.mvcc import limits, range_tombstones
from storage.proposal_format import RESULT_COSTS, pack_proposal, time_record
from storage.sizes.memory import SIZES
from storage.state import methods
from storage.state.txn import READ_BYTES_MAX
from tests.native.batches import request as random_record
from tests.storage.fast_paths import Counted, NoFastPath
from tests.storage.mvcc.entry_costs import apply, write
from tests.support.memory_engine import MemoryEngine
from tests.support.requests_at_random import Dice
from tests.support.stores import Store, batch, complete, contents, delete_op, exists, put_op, range_op, singles, txn_op

VALUE = bytes(10_000)
KEYS = [b"d/%02d" % n for n in range(40)]
ALL = {"key": b"d/", "end": b"d0"}


@pytest.fixture
def filled(monkeypatch):
    """400 kB of values under lease 7, and limits of 300, 100 and 50 kB."""
    store = Store()
    store.grant(7)
    for key in KEYS:
        store.put(key, VALUE, lease=7)
    scaled = {"EXAMINED_BYTES_MAX": 300_000, "RETURNED_BYTES_MAX": 100_000, "COPIED_BYTES_MAX": 50_000}
    for name, size in {**scaled, "ENTRY_BYTES": 100_000, "DELETION_BYTES": 50_000, "SCAN_BYTES": 100}.items():
        monkeypatch.setattr(limits, name, size)
    return store


def txn(*ops, compare=()):
    return pb.TxnRequest(compare=compare, success=[put_op(b"written"), *ops])


SOME = {"key": b"d/00", "end": b"d/05"}
BEYOND = {
    "ranges": (txn(*[range_op(**SOME)] * 3), errors.ReturnsTooMuch),
    "past ranges": (txn(*[range_op(**SOME, revision=30)] * 3), errors.ReturnsTooMuch),
    "nested ranges": (txn(*[txn_op(success=[range_op(**SOME)])] * 3), errors.ReturnsTooMuch),
    "gets": (txn(*[range_op(KEYS[0])] * 12), errors.ReturnsTooMuch),
    "gets of its own put": (txn(put_op(b"new", VALUE), *[range_op(b"new")] * 12), errors.ReturnsTooMuch),
    "ranges over its own put": (txn(put_op(b"new", VALUE), *[range_op(b"n", b"o")] * 12), errors.ReturnsTooMuch),
    "puts with prev_kv": (txn(*[put_op(key, prev_kv=True) for key in KEYS[:12]]), errors.ReturnsTooMuch),
    "deletes with prev_kv": (txn(*[delete_op(key, prev_kv=True) for key in KEYS[:12]]), errors.ReturnsTooMuch),
    "range with prev_kv": (pb.DeleteRangeRequest(key=b"d/", range_end=b"d0", prev_kv=True), errors.ReturnsTooMuch),
    "count": (txn(range_op(**ALL, count_only=True)), errors.ExaminesTooMuch),
    "ignore_value": (txn(*[put_op(key, ignore_value=True) for key in KEYS[:7]]), errors.CopiesTooMuch),
    "compares": (txn(compare=[exists(key) for key in KEYS]), errors.ExaminesTooMuch),
    "range compare": (txn(compare=[pb.Compare(key=b"d/", range_end=b"d0", result="GREATER")]), errors.ExaminesTooMuch),
}


@pytest.mark.parametrize("responds", [True, False])
@pytest.mark.parametrize("case", BEYOND)
def test_request_beyond_a_limit_is_refused_on_every_member(filled, case, responds):
    request, error = BEYOND[case]
    revision = filled.keyspace.revision
    with pytest.raises(error):
        write(filled, request, needs_results=responds)
    assert filled.keyspace.revision == revision


@pytest.mark.parametrize("case", BEYOND)
def test_entry_of_an_earlier_release_takes_effect_with_a_bounded_response(filled, case):
    request, error = BEYOND[case]
    revision = filled.keyspace.revision
    if error is errors.ReturnsTooMuch or case == "count":
        with pytest.raises(errors.ResponseLost):
            write(filled, request, mark=b"")
    else:
        assert write(filled, request, mark=b"").succeeded
    assert filled.keyspace.revision == revision + 1


def test_responses_to_an_entry_of_an_earlier_release_are_bounded_together(filled):
    results = apply(filled.keyspace, batch(*[txn(range_op(KEYS[0]))] * 100, txn()), mark=b"").results
    assert sum(len(result.body) for result in results) < 2 * limits.ENTRY_BYTES + 2 * len(VALUE)
    assert {result.status for result in results} == {0, errors.ResponseLost.code}
    assert results[-1].status == 0
    assert filled.range(b"written").kvs[0].version == 101


def test_only_what_the_response_contains_counts_as_returned(filled):
    twenty = {"key": b"d/00", "end": b"d/20"}
    for options, count in ({"limit": 2}, 2), ({"keys_only": True}, 20), ({"min_mod_revision": 20}, 2):
        assert len(write(filled, txn(range_op(**twenty, **options))).responses[1].response_range.kvs) == count


def test_one_value_above_all_limits_can_be_read_copied_and_deleted(filled):
    huge = bytes(400_000)
    write(filled, pb.PutRequest(key=b"huge", value=huge))
    assert write(filled, pb.PutRequest(key=b"huge", ignore_value=True, prev_kv=True)).prev_kv.value == huge
    assert write(filled, txn(range_op(b"huge"))).responses[1].response_range.kvs[0].value == huge
    assert write(filled, pb.DeleteRangeRequest(key=b"huge", prev_kv=True)).prev_kvs[0].value == huge


def test_only_the_proposer_executes_the_reads_of_a_write(filled, monkeypatch):
    monkeypatch.setattr("storage.state.txn.range_response", lambda *_: pytest.fail("a range was read"))
    (result,) = apply(
        filled.keyspace, batch(txn(range_op(**SOME), delete_op(KEYS[9], prev_kv=True))), needs_results=False
    ).results
    assert (result.status, result.body) == (0, b"")


def test_read_only_transaction_has_a_higher_limit_before_its_last_range(filled, monkeypatch):
    responses = filled.read(pb.TxnRequest(success=[range_op(**ALL)] * 4)).responses
    assert [len(one.response_range.kvs) for one in responses] == [len(KEYS)] * 4
    assert responses[0].ByteSize() > limits.RETURNED_BYTES_MAX
    limit = f"{READ_BYTES_MAX >> 20} MiB"
    monkeypatch.setattr("storage.state.txn.READ_BYTES_MAX", 3 * responses[0].ByteSize() // 2)
    assert len(filled.read(pb.TxnRequest(success=[range_op(**ALL)] * 2)).responses) == 2
    with pytest.raises(errors.ReturnsTooMuch, match=limit) as refusal:
        filled.read(pb.TxnRequest(success=[range_op(**ALL)] * 3))
    received = errors.from_wire(refusal.value.code, refusal.value.text)
    assert type(received) is errors.ReturnsTooMuch
    assert limit in str(received)


def test_deleting_many_bytes_becomes_a_span(filled):
    assert write(filled, pb.DeleteRangeRequest(key=b"d/", range_end=b"d0")).deleted == len(KEYS)
    assert len(filled.keyspace.tombstones.all) == 1
    assert filled.keys() == []


def test_end_of_a_lease_with_long_keys_becomes_a_span(filled):
    filled.grant(8)
    for key in KEYS[:6]:
        filled.put(key + VALUE, lease=8)
    write(filled, pb.LeaseRevokeRequest(ID=8))
    assert len(filled.keyspace.tombstones.all) == 1
    assert filled.keys() == KEYS


def test_entry_ends_at_its_limit_and_returns_the_rest_for_the_same_user(filled):
    who = pb.ActFor(user="alice")
    outcome = apply(filled.keyspace, batch(who, *[pb.DeleteRangeRequest(key=key) for key in KEYS]))
    assert len(outcome.results) == 10
    assert filled.keys() == KEYS[10:]
    first, *rest = [methods.parse(record.method, record.payload) for record in wire.decode(outcome.rest)]
    assert (first, [request.key for request in rest]) == (who, KEYS[10:])


def test_permission_check_of_a_lease_counts_its_keys_once_for_each_request(filled):
    permission = pb.Permission(permType=pb.Permission.WRITE, key=b"\0", range_end=b"\0")
    for name in ("root", "alice"):
        filled.write(pb.AuthUserAddRequest(name=name, options=pb.UserAddOptions(no_password=True)))
        filled.write(pb.AuthRoleAddRequest(name=name))
        filled.write(pb.AuthUserGrantRoleRequest(user=name, role=name))
    filled.write(pb.AuthRoleGrantPermissionRequest(name="alice", perm=permission))
    filled.write(pb.AuthEnableRequest())
    who = pb.ActFor(user="alice", auth_revision=filled.keyspace.auth.revision)
    request = txn(put_op(b"x", lease=7), put_op(b"y", lease=7))
    outcome = apply(filled.keyspace, batch(who, *[request] * 20))
    assert [result.status for result in outcome.results] == [0] * 5


def test_an_entry_visits_the_rows_of_an_ended_lease_once(filled, monkeypatch):
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 5)
    filled.put(KEYS[20], b"kept")
    filled.revoke(7)
    visited, scan = Counter(), filled.engine.scan

    def counting(start, end):
        for row in scan(start, end):
            visited[row[0]] += 1
            yield row

    monkeypatch.setattr(filled.engine, "scan", counting)
    response = write(filled, txn(*[range_op(b"d/", key) for key in KEYS[::3]], *[range_op(**ALL)] * 20))
    assert [each.response_range.count for each in response.responses[1:]] == [0] * 7 + [1] * 27
    assert {visited[b"k" + key] for key in KEYS if key != KEYS[20]} == {1}


def test_scan_of_the_past_counts_versions_but_not_compacted_ones(filled):
    for _ in range(700):
        filled.put(b"hot")
    request = txn(range_op(b"h", b"i", revision=filled.keyspace.revision))
    with pytest.raises(errors.ExaminesTooMuch):
        write(filled, request)
    filled.compact(filled.keyspace.revision)
    assert write(filled, request).succeeded


@pytest.mark.parametrize(
    "request_", [pb.LeaseRevokeRequest(ID=7), txn(*[put_op(key) for key in KEYS[:20]])], ids=["lease", "puts"]
)
def test_large_previous_values_reach_watchers_in_slices(filled, monkeypatch, request_):
    monkeypatch.setattr(SIZES, "previous_values", 50_000)
    monkeypatch.setattr(storage.mvcc.history, "REVISION_BYTES_MAX", 50_000)
    monkeypatch.setattr(storage.mvcc.history, "STEP_BYTES", 20_000)
    keyspace = filled.keyspace
    turn = keyspace.begin(prev=True)
    turn.apply(keyspace.applied[0] + 1, 1, pack_proposal(1, 1, 1000, limits.MARK, batch(request_)))
    changes = keyspace.commit(turn).changes
    assert turn.prev_dropped
    assert sum(len(change.prev) for change in changes) < 70_000
    (whole,) = keyspace.history(keyspace.revision, keyspace.revision, 1000)
    assert range_tombstones.tombstone_of(whole.event, 0).start == storage.mvcc.history.WHOLE_REVISION
    slices = list(keyspace.revision_changes(keyspace.revision))
    assert max(len(some) for some in slices) <= 3
    read = [change for some in slices for change in some]
    assert [change.event for change in read] == [change.event for change in changes]
    assert all(protobuf.value_of(change.prev) == VALUE for change in read if protobuf.event_key(change.event) in KEYS)


def random_entries(seed):
    dice = Dice(seed)
    for number in range(1, 80):
        dice.revision = 2 * number
        records = [random_record(dice) for _ in range(dice.random.randint(1, 12))]
        yield b"".join(wire.encode(method, wire.Kind.CALL, 0, 0, payload) for method, payload in records)


@pytest.mark.integration
def test_members_agree_on_every_cost_and_the_rest_matches_a_store_without_limits(monkeypatch):
    """Three members differ in all that is local: fast path, responses, previous values, batching and background work.
    The model is a store without limits that gets only the requests which they have accepted."""
    reached = Counter()
    too_much = {
        kind.text.encode(): kind for kind in (errors.ExaminesTooMuch, errors.ReturnsTooMuch, errors.CopiesTooMuch)
    }
    for seed in range(8):
        dice = random.Random(seed)
        scaled = {
            "EXAMINED_BYTES_MAX": dice.choice([2500, 6000]),
            "RETURNED_BYTES_MAX": dice.choice([10, 2500]),
            "COPIED_BYTES_MAX": dice.choice([-10, 2500]),
            "ENTRY_BYTES": dice.choice([1500, 5000]),
            "DELETION_BYTES": dice.choice([3, 40]),
            "SCAN_BYTES": 100,
        }
        mark = limits.MARK + (time_record(1000, RESULT_COSTS) if seed % 2 else b"")
        members = fast, general, silent = [Keyspace(MemoryEngine()) for _ in range(3)]
        model = Keyspace(MemoryEngine())
        general._fast = NoFastPath(general._cache)
        fast._fast = counted = Counted(fast._cache)
        lagging = silent.begin(prev=False)
        for records in random_entries(seed):
            while records:
                with monkeypatch.context() as patch:
                    for name, size in scaled.items():
                        patch.setattr(limits, name, size)
                    patch.setattr(SIZES, "transaction_cache", dice.choice([0, 50, 1 << 20]))
                    outcome, other = apply(fast, records, mark=mark), apply(general, records, mark=mark, prev=True)
                    results = [complete(fast, result) for result in outcome.results]
                    assert [complete(general, result) for result in other.results] == results
                    data = pack_proposal(1, 1, fast.applied[0], mark, records)
                    assert (
                        lagging.apply(fast.applied[0], 1, data, needs_results=False).rest == other.rest == outcome.rest
                    )
                    if dice.random() < 0.3:
                        silent.commit(lagging)
                        lagging = silent.begin(prev=False)
                fast.sweep()
                for record, result in zip(wire.decode(records), results, strict=False):
                    if result.status and result.body in too_much:
                        reached[too_much[result.body]] += 1
                    else:
                        (expected,) = apply(model, wire.encode(*record), mark=b"").results
                        assert complete(model, expected) == result
                reached["rest"] += bool(outcome.rest)
                reached["span"] += bool(fast.tombstones.unclean or general.tombstones.unclean)
                records = outcome.rest
        silent.commit(lagging)
        reached["fast path"] += counted.done
        for keyspace in (*members, model):
            while keyspace.sweep():
                pass
        assert contents(fast.engine) == contents(general.engine) == contents(silent.engine)
        first = max(model.compacted + 1, 1)
        events = [singles(one, one.history(first, one.revision, 1 << 30)) for one in (fast, model)]
        assert [change.event for change in events[0]] == [change.event for change in events[1]]
    assert len(reached) == 6, reached
    assert min(reached.values()) >= 10, reached
