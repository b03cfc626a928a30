"""A reply to a request of an earlier apply process must not reach its successor, which uses the same numbers."""

from __future__ import annotations

import pytest

from cluster.ipc.change_request import ChangeRequest, Refusal
from cluster.ipc.message_types import (
    ChangeMembership,
    ChangeRefused,
    Propose,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
)
from cluster.ipc.peer_messages import PeerRefusal
from cluster.raft.message import DropReason, Message, MessageType
from cluster.replica.loop.request_ids import RequestIds
from tests.replica.raftd_harness import RaftdHarness, acknowledged, append

NONCE = (1 << 61) - 12345


def follower(epoch: int, nonce: int = 0) -> tuple[RaftdHarness, int]:
    """Member 1, which follows member 2, and the session of its apply process."""
    harness = RaftdHarness(nonce=nonce)
    session = harness.attach(epoch=epoch)
    harness.turn(append(1))
    return harness, session


def restart(harness: RaftdHarness, processes: str) -> tuple[RaftdHarness, int]:
    if processes == "all, on an old copy":
        return follower(epoch=2, nonce=NONCE)
    return (harness, harness.attach(epoch=9)) if processes == "apply" else follower(epoch=9)


@pytest.mark.parametrize("processes", ["apply", "apply and raft", "all, on an old copy"])
@pytest.mark.parametrize("reason", list(DropReason))
def test_late_refusal_does_not_reject_the_batch_of_a_restarted_process(processes: str, reason: DropReason) -> None:
    """The leader may have accepted the second batch, so a definite error for it would break K10."""

    def refusal() -> Message:
        (forwarded,) = harness.sent_to_peers(MessageType.PROPOSE)
        return Message(MessageType.PROPOSE_REPLY, 1, 2, 1, context=forwarded.context, reason=reason)

    harness, session = follower(epoch=2)
    harness.turn(Propose(session, 1, b"first"))
    late = refusal()
    harness, session = restart(harness, processes)
    harness.turn(Propose(session, 1, b"second"), late)
    assert harness.sent_to_apply(Rejected) == []
    harness.turn(refusal())
    assert harness.sent_to_apply(Rejected) == [Rejected(session, 1, reason.value)]


def test_late_refusal_from_before_an_upgrade_is_dropped() -> None:
    """Release 89e0005 sends the bare number of the batch as the context."""
    harness, session = follower(epoch=2)
    late = Message(MessageType.PROPOSE_REPLY, 1, 2, 1, context=1, reason=DropReason.NO_SPACE)
    harness.turn(Propose(session, 1, b"batch"), late)
    assert harness.sent_to_apply(Rejected) == []


@pytest.mark.parametrize("processes", ["apply", "apply and raft", "all, on an old copy"])
def test_late_refusal_does_not_reject_the_membership_change_of_a_restarted_process(processes: str) -> None:
    request = ChangeRequest(0, None, 2, b"x").pack()
    harness, session = follower(epoch=2)
    harness.turn(ChangeMembership(session, 1, request))
    late = PeerRefusal(2, harness.aside.pop()[2], Refusal.LEARNER_NOT_READY)
    harness, session = restart(harness, processes)
    harness.turn(ChangeMembership(session, 1, request), late)
    assert harness.sent_to_apply(ChangeRefused) == []
    harness.turn(PeerRefusal(2, harness.aside.pop()[2], Refusal.NO_SPACE))
    assert harness.sent_to_apply(ChangeRefused) == [ChangeRefused(session, 1, Refusal.NO_SPACE)]


@pytest.mark.parametrize("reject", [False, True])
def test_late_read_index_does_not_confirm_the_reads_of_a_restarted_process(reject: bool) -> None:
    """The index is from before those reads arrived, so they could miss an acknowledged write."""
    harness, session = follower(epoch=2)
    harness.turn(ReadIndex(session, 1))
    harness, session = restart(harness, "apply")
    harness.turn(ReadIndex(session, 1))
    first, second = harness.sent_to_peers(MessageType.READ_INDEX)
    harness.turn(Message(MessageType.READ_INDEX_REPLY, 1, 2, 1, index=5, context=first.context, reject=reject))
    assert harness.sent_to_apply(ReadReady) + harness.sent_to_apply(ReadFailed) == []
    harness.turn(Message(MessageType.READ_INDEX_REPLY, 1, 2, 1, index=8, context=second.context))
    assert harness.sent_to_apply(ReadReady) == [ReadReady(session, 1, 8)]


def test_round_of_a_leader_does_not_confirm_the_reads_of_a_restarted_process() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.turn(acknowledged(harness.core.term, 1))
    harness.turn(ReadIndex(session, 1))
    early_round = harness.core.read_round
    session = harness.attach(epoch=9)
    harness.turn(ReadIndex(session, 1))
    harness.turn(Message(MessageType.HEARTBEAT_REPLY, 1, 2, harness.core.term, context=early_round))
    assert harness.sent_to_apply(ReadReady) == []
    harness.turn(Message(MessageType.HEARTBEAT_REPLY, 1, 2, harness.core.term, context=harness.core.read_round))
    assert harness.sent_to_apply(ReadReady) == [ReadReady(session, 1, 1)]


@pytest.mark.parametrize("epoch", [1, (1 << 24) - 1, 1 << 24, 1 << 50])
@pytest.mark.parametrize("number", [1, 1 << 32, (1 << 40) + 5])
def test_request_id_fits_into_64_bits_and_belongs_to_one_epoch(epoch: int, number: int) -> None:
    ids, successor = RequestIds(epoch, NONCE), RequestIds(epoch + 1, NONCE)
    request_id = ids.id_of(number)
    successor.id_of(1)
    assert 0 <= request_id < 1 << 64
    assert (ids.number_of(request_id), successor.number_of(request_id)) == (number, 0)
