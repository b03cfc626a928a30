"""A member whose data directory is older than its history stops, because the store would skip its writes."""

import pytest

from cluster.apply.proposer.raft_client import OutdatedEpoch
from cluster.ipc.message_types import Propose
from cluster.ipc.transport import ClientFrame
from storage.proposal_format import pack_proposal
from tests.apply.harness import ApplydHarness, attached, proposals, put
from tests.support.memory_engine import MemoryEngine

OWN, OTHER, EPOCH = 1, 2, 7


def batch(member, epoch, number):
    return Propose(1, number, pack_proposal(member, epoch, number, put(1, b"k")))


@pytest.mark.parametrize(("epoch", "number"), [(EPOCH + 1, 1), (EPOCH, 1)])
def test_a_later_batch_stops_the_process_before_it_is_ready_and_after_a_restart(epoch, number):
    engine = MemoryEngine()
    member = ApplydHarness(engine=engine)
    member.attach()
    with pytest.raises(OutdatedEpoch, match=f"batch {number} of this member's epoch {epoch}"):
        member.commit(batch(OWN, epoch, number))
    assert not member.apply.metrics.ready.value
    with pytest.raises(OutdatedEpoch):
        ApplydHarness(engine=engine)  # as with a store that a snapshot has brought


@pytest.mark.parametrize("earlier", [batch(OWN, EPOCH - 1, 1000), batch(OTHER, EPOCH + 1, 1000)])
def test_batches_of_predecessors_and_of_other_members_do_not_matter(earlier):
    member = attached()
    member.commit(earlier)
    member.turn(ClientFrame(b"c", put(1, b"k")))
    member.commit(*proposals(member))
    assert member.answers()[1][0] == 0
