"""The apply process and the limits of storage/mvcc/limits.py: when entries carry them, and what clients see."""

from __future__ import annotations

import pytest

import storage.state.write_txn
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.mvcc import limits
from storage.proposal_format import PROPOSAL_HEAD
from storage.state.alarms import NOSPACE
from tests.apply.harness import attached, proposals, put
from tests.support.stores import put_op

VALUE = bytes(10_000)


def publish(harness, **levels):
    for name, level in levels.items():
        member = pb.Member(ID=int(name[1:]))
        harness.apply.raft.propose(Method.MEMBER_PUBLISH, pb.MemberPublish(member=member, feature_level=level))
        harness.commit(*proposals(harness))


def send(harness, *records):
    harness.turn(ClientFrame(b"c", b"".join(records)))
    return proposals(harness)


def is_limited(harness):
    (proposal,) = send(harness, put(1, b"k"))
    harness.commit(proposal)
    assert harness.answers()[1][0] == 0
    return proposal.data[PROPOSAL_HEAD:].startswith(limits.MARK)


def test_entries_carry_limits_only_while_all_members_know_them():
    harness = attached()
    publish(harness, m2=1)
    assert not is_limited(harness), "this member has not caught up with its own publication"
    publish(harness, m3=0, m1=1)
    assert not is_limited(harness)
    publish(harness, m3=1)
    assert is_limited(harness)
    publish(harness, m2=0)
    assert not is_limited(harness)


def test_rest_of_an_entry_is_proposed_again_and_each_write_is_applied_once(monkeypatch):
    monkeypatch.setattr(limits, "ENTRY_BYTES", 25_000)
    harness = attached()
    publish(harness, m1=1)
    pending, entries = send(harness, *[put(id, b"k", VALUE) for id in range(1, 21)]), 0
    while pending:
        harness.commit(*pending, *pending)  # a copy of an entry changes nothing
        pending, entries = proposals(harness), entries + 1
    versions = {id: pb.PutResponse.FromString(body).prev_kv.version for id, (_, body) in harness.answers().items()}
    assert versions == {id: id - 1 for id in range(1, 21)}
    assert (entries, harness.keyspace.revision) == (7, 21)


def test_full_turn_leaves_the_remaining_entries_to_the_next(monkeypatch):
    monkeypatch.setattr(storage.state.write_txn, "FULL_BYTES", 15_000)
    harness = attached()
    harness.commit(*[send(harness, put(id, b"k", VALUE))[0] for id in range(1, 8)])
    turns = [sorted(harness.answers())]
    while not harness.apply.idle:
        harness.turn()
        turns.append(sorted(harness.answers()))
    assert turns == [[1, 2, 3], [4, 5], [6, 7]]


def test_entries_left_by_a_full_turn_are_dropped_with_their_session(monkeypatch):
    monkeypatch.setattr(storage.state.write_txn, "FULL_BYTES", 1)
    harness = attached()
    harness.commit(*[send(harness, put(id, b"k"))[0] for id in range(1, 4)])
    harness.apply.raft.attach(0)  # raft will send everything after the first entry again
    harness.turn()
    assert harness.keyspace.revision == 2


@pytest.mark.parametrize("in_txn", [False, True])
def test_ignore_value_counts_against_the_quota(in_txn):
    harness = attached(quota_bytes=150_000)
    harness.commit(*send(harness, put(1, b"k", bytes(100_000))))
    keep = pb.PutRequest(key=b"k", ignore_value=True)
    request = pb.TxnRequest(success=[put_op(b"k", ignore_value=True)]) if in_txn else keep
    method = Method.TXN if in_txn else Method.PUT
    harness.commit(*send(harness, wire.encode(method, Kind.CALL, 0, 2, request.SerializeToString())))
    assert harness.answers()[2] == (errors.NoSpace.code, errors.NoSpace.text.encode())
    assert harness.keyspace.revision == 2
    assert harness.keyspace.alarms.is_active(NOSPACE, 1)
