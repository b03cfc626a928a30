"""A member accepts every encoding that etcd does, and proposes one that all releases understand."""

from __future__ import annotations

import random

import pytest

from cluster.ipc.message_types import Propose
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.proposal_format import unpack_proposal
from tests.apply.harness import attached, proposals
from tests.storage.encodings import Encoder
from tests.storage.parser_trial import METHOD_OF, record
from tests.support.stores import delete_op, exists, put_op, txn_op

WAYS = ["padded tag", "padded length", "padded number", "unknown field", "unknown group"]


@pytest.mark.parametrize(
    "message",
    [
        pb.PutRequest(key=b"k", value=b"v"),
        pb.DeleteRangeRequest(key=b"k"),
        pb.TxnRequest(compare=[exists(b"k")], success=[put_op(b"k")]),
        pb.CompactionRequest(revision=1),
        pb.LeaseGrantRequest(ID=7, TTL=60),
        pb.LeaseRevokeRequest(ID=7),
        pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE"),
        pb.AuthRoleGrantPermissionRequest(name="r", perm=pb.Permission(key=b"k")),
        pb.AuthUserAddRequest(name="ada", options=pb.UserAddOptions(no_password=True)),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_write_is_proposed_in_its_canonical_form(message) -> None:
    encoder, method = Encoder(random.Random(1)), METHOD_OF[type(message)]
    for ways in [["padded length"], WAYS] * 10:
        member = attached()
        member.turn(ClientFrame(b"c", record(method, encoder.encode(message, ways), 1)))
        assert member.answers() == {}
        (proposal,) = member.sent_to_raft(Propose)
        assert wire.decode(unpack_proposal(proposal.data).batch)[-1].payload == message.SerializeToString()


def test_a_read_can_have_any_encoding() -> None:
    member, encoder = attached(), Encoder(random.Random(1))
    member.turn(ClientFrame(b"c", record(wire.Method.PUT, b"\x0a\x01k", 1)))
    member.commit(*member.sent_to_raft(Propose))
    for _ in range(20):
        payload = encoder.encode(pb.RangeRequest(key=b"k", serializable=True))
        member.turn(ClientFrame(b"c", record(wire.Method.RANGE, payload, 2)))
        status, body = member.answers()[2]
        assert (status, pb.RangeResponse.FromString(body).count) == (0, 1)


@pytest.mark.parametrize("published_first", [True, False])
@pytest.mark.parametrize(("level", "proposed"), [(3, False), (4, True)])
def test_nested_put_then_deletion_is_proposed_only_if_every_member_applies_it(level, proposed, published_first):
    harness = attached()
    members = [pb.MemberPublish(member=pb.Member(ID=id), feature_level=4 if id == 1 else level) for id in (1, 2)]
    harness.keyspace.members = members if published_first else []
    request = pb.TxnRequest(success=[txn_op(success=[put_op(b"k")]), txn_op(success=[delete_op(b"k")])])
    harness.turn(ClientFrame(b"c", wire.encode(Method.TXN, Kind.CALL, 0, 1, request.SerializeToString())))
    if not published_first:
        harness.turn()
        assert (harness.answers(), proposals(harness)) == ({}, [])
        harness.keyspace.members = members
        harness.turn()
    harness.commit(*proposals(harness))
    status, payload = harness.answers()[1]
    if proposed:
        assert pb.TxnResponse.FromString(payload).responses[1].response_txn.responses[0].response_delete_range.deleted
    else:
        assert (status, payload.decode()) == (errors.DuplicateKey.code, errors.DuplicateKey.text)


def test_a_malformed_frame_is_counted() -> None:
    harness = attached()
    harness.turn(ClientFrame(b"c", b"?"))
    assert harness.apply.metrics.malformed_frames.value == 1
