"""On an old copy of its data directory, a member meets the batches of processes that it has forgotten."""

import errno
import struct

import pytest

from cluster.ipc.message_types import ForwardedResponse, ForwardRequest, Propose, Status
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.proposal_format import origin_of, pack_proposal
from tests.apply.harness import attached, proposals, put
from tests.support.memory_engine import MemoryEngine

OWN, OTHER, EPOCH, NONCE = 1, 2, 7, 1 << 50


def batch(member, epoch, number):
    return Propose(1, number, pack_proposal(member, epoch, number, put(1, b"forgotten")))


def started(**options):
    return attached(**{"epoch": EPOCH, "nonce": NONCE, **options})


def write(member, id=1):
    member.turn(ClientFrame(b"c", put(id, b"k")))
    (proposal,) = proposals(member)
    return proposal


def revisions(member):
    return {id: pb.PutResponse.FromString(body).header.revision for id, (_, body) in member.answers().items()}


@pytest.mark.parametrize("epoch", [EPOCH, EPOCH + 5])
@pytest.mark.parametrize("nonce", [0, NONCE // 2, NONCE * 2])
def test_a_write_is_applied_once_and_gets_its_own_result(epoch, nonce):
    forgotten = write(started(epoch=epoch, nonce=nonce))
    member = started()
    first_attempt = write(member)
    member.commit(forgotten)
    assert member.answers() == {}
    member.commit(first_attempt, *proposals(member), first_attempt, forgotten)
    assert revisions(member) == {1: 3}
    assert member.keyspace.revision == 3


def test_a_write_that_precedes_a_forgotten_batch_in_one_commit_is_not_repeated():
    member = started()
    member.commit(write(member, 1), batch(OWN, EPOCH + 1, 1), write(member, 2))
    member.commit_all()
    assert revisions(member) == {1: 2, 2: 4}
    assert member.keyspace.revision == 4


def test_the_new_epoch_can_be_a_forgotten_one_too():
    member = started()
    write(member)
    for forgotten in (batch(OWN, EPOCH + 1, 1), batch(OWN, EPOCH + 2, 2), batch(OWN, EPOCH + 2, 2 * NONCE)):
        member.commit(forgotten)
    member.commit_all()
    assert revisions(member) == {1: 5}
    assert member.keyspace.revision == 5


def test_a_batch_that_is_proposed_once_stays_in_its_epoch():
    member = started()
    member.apply.raft.propose(Method.HASH_CHECK, pb.HashCheck(), once=True)
    assert len(proposals(member)) == 1
    member.commit(batch(OWN, EPOCH + 1, 1))
    assert proposals(member) == []
    assert len(member.apply.raft.proposals) == 0


def test_an_epoch_is_used_only_when_it_is_durable_and_the_next_process_checks_again():
    def full_disk(above):
        raise OSError(errno.ENOSPC, "full")

    engine = MemoryEngine()
    member = started(engine=engine, next_epoch=full_disk)
    write(member)
    with pytest.raises(OSError, match="full"):
        member.commit(batch(OWN, EPOCH + 5, 1))
    assert proposals(member) == []
    assert origin_of(write(started(engine=engine, epoch=EPOCH + 1)).data)[1] == EPOCH + 6


def test_a_leader_becomes_the_lessor_in_its_new_epoch():
    member = started()
    member.apply.raft.propose(Method.LEASE_LEAD, pb.LeaseLead(term=1))
    member.commit(batch(OWN, EPOCH + 1, 1))
    member.commit_all()
    assert member.apply._lessor._timer.leading


def test_the_renewal_of_a_forgotten_process_does_not_confirm_a_keep_alive():
    def renewal(member):
        member.turn(Status(member.session, 1, OTHER, 0))
        request = pb.LeaseKeepAliveRequest(ID=7).SerializeToString()
        member.turn(ClientFrame(b"c", wire.encode(Method.LEASE_KEEP_ALIVE, Kind.CALL, 0, 1, request)))
        (forwarded,) = member.sent_to_raft(ForwardRequest)
        return ForwardedResponse(member.session, forwarded.number, struct.pack("<Qqq", 0, 10, 10))

    member = started()
    own = renewal(member)
    member.turn(renewal(started(nonce=2 * NONCE)))
    assert member.answers() == {}
    member.turn(own)
    assert member.answers()[1][0] == 0


@pytest.mark.parametrize("earlier", [batch(OWN, EPOCH - 1, 2 * NONCE), batch(OTHER, EPOCH + 1, NONCE + 1)])
def test_batches_of_predecessors_and_of_other_members_do_not_matter(earlier):
    member = started()
    member.commit(earlier, write(member))
    assert revisions(member) == {1: 3}
    assert member.apply.raft.proposals.epoch == EPOCH
