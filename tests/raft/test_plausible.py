"""No message from the network may end a raft process, whether from a faulty member or from another program."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from cluster.ipc.message_types import Applied, Propose, ReadIndex, Tick
from cluster.ipc.peer_messages import DurableIndex, PeerRequest, PeerResponse
from cluster.raft.core import Role
from cluster.raft.message import NUMBER_MAX, DropReason, MalformedMessage, Message, MessageType, decode, encode
from cluster.raft.validation import TERMS_MAX, validate_message
from storage.log.entry import Entry, HardState
from storage.proposal_format import pack_proposal
from tests.replica.raftd_harness import ELECTION, RaftdHarness

LOG = (1, 1, 2)


def follower() -> RaftdHarness:
    """Of member 2 in term 3."""
    harness = RaftdHarness(terms=LOG, hard_state=HardState(3, 0, 1))
    harness.attach(1)
    harness.turn(Message(MessageType.HEARTBEAT, 1, 2, 3, commit=3))
    assert harness.core.leader == 2
    return harness


def leader() -> RaftdHarness:
    harness = RaftdHarness(terms=LOG, hard_state=HardState(2, 0, 1))
    harness.make_leader()
    assert (harness.core.role, harness.core.term) == (Role.LEADER, 3)
    return harness


def candidate() -> RaftdHarness:
    """Its vote for itself is on its way to the disk."""
    harness = RaftdHarness(terms=LOG, hard_state=HardState(2, 0, 1))
    harness.attach(1)
    harness.core.campaign()
    harness.turn(Message(MessageType.PRE_VOTE_REPLY, 1, 2, 3))
    assert harness.core.own_vote_pending
    return harness


def state(harness: RaftdHarness) -> tuple[object, ...]:
    core = harness.core
    return core.role, core.term, core.vote, core.leader, core.commit, core.log.last_index


@pytest.mark.parametrize(
    ("begin", "lie", "why"),
    [
        (
            follower,
            Message(MessageType.HEARTBEAT, 1, 2, 3, commit=4),
            "assumes that this member has entry 4, but its log ends at 3",
        ),
        (follower, Message(MessageType.COMMIT, 1, 2, 3, commit=NUMBER_MAX - 1), "its log ends at 3"),
        (follower, Message(MessageType.HEARTBEAT, 1, 3, 3), "claims to lead term 3, which 2 leads"),
        (follower, Message(MessageType.APPEND, 1, 3, 3), "claims to lead term 3"),
        (follower, Message(MessageType.HEARTBEAT, 1, 2, 4 + TERMS_MAX), "out of reach"),
        (follower, Message(MessageType.VOTE, 1, 2, NUMBER_MAX - 1, force=True), "out of reach"),
        (leader, Message(MessageType.APPEND, 1, 3, 3), "claims to lead term 3, which 1 leads"),
        (leader, Message(MessageType.APPEND_REPLY, 1, 3, 3, index=5), "acknowledges entry 5, and the log ends at 4"),
        (leader, Message(MessageType.HEARTBEAT_REPLY, 1, 3, 3, context=9), "confirms round 9 of reads"),
        (leader, Message(MessageType.PROPOSE, 1, 3, 3, data=b"?"), "proposes for member 0"),
        (leader, Message(MessageType.PROPOSE, 1, 3, 3, data=pack_proposal(1, 1, 1, b"")), "for member 1"),
        (candidate, Message(MessageType.VOTE_REPLY, 1, 3, 3), "which this member has not sent"),
    ],
    ids=lambda value: value.type.name if isinstance(value, Message) else "",
)
def test_implausible_messages_are_dropped_and_counted(
    begin: object, lie: Message, why: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """Each of these once ended the process with an assertion, or stopped the cluster: after the last term there is no
    next one."""
    harness = begin()  # type: ignore[operator]
    before = state(harness)
    for _ in range(100):
        harness.turn(decode(*encode(lie)))
    assert state(harness) == before
    assert harness.metrics.implausible_messages._cells[harness.metrics.implausible_messages._at] == 100
    (line,) = [line for line in capfd.readouterr().err.splitlines() if "dropped" in line]
    assert f"dropped a {lie.type.name} message of peer {lie.sender}: " in line
    assert why in line


def test_a_member_that_has_lost_its_log_does_not_vote_against_the_leader_who_knows_it() -> None:
    """With empty disks it looks like a new member, and its vote could elect a member without committed entries."""
    harness = RaftdHarness()
    harness.attach()
    harness.turn(Message(MessageType.HEARTBEAT, 1, 2, 3, commit=7))
    assert (harness.core.leader, harness.core.commit) == (2, 0)
    assert harness.peer_messages == [], "it confirms nothing"
    harness.turn(Message(MessageType.VOTE, 1, 3, 4, index=1, log_term=1))
    assert (harness.core.term, harness.core.vote) == (3, 0)
    harness.tick(ELECTION)
    harness.turn(Message(MessageType.VOTE, 1, 3, 4, index=1, log_term=1))
    assert (harness.core.term, harness.core.vote) == (4, 3), "not for ever: the message may have been a lie"


class Liar:
    """Well-formed messages of every type, with numbers that are near what matters, or far from everything."""

    def __init__(self, harness: RaftdHarness, seed: int) -> None:
        self.harness, self.dice = harness, random.Random(seed)

    def number(self) -> int:
        core, dice = self.harness.core, self.dice
        near = (0, 1, core.term, core.log.last_index, core.commit, core.log.first_index, core.read_round)
        far = (TERMS_MAX, NUMBER_MAX >> 1, NUMBER_MAX - 2)
        return max(0, dice.choice(near if dice.random() < 0.9 else far) + dice.choice((-1, 0, 0, 0, 1, 2)))

    def message(self) -> Message:
        """May be malformed: `decode` says so."""
        dice, type = self.dice, self.dice.choice(list(MessageType))
        index, term = self.number(), max(1, self.harness.core.term + dice.choice((-1, 0, 0, 0, 0, 0, 1)))
        known = index <= self.harness.core.log.last_index and index >= self.harness.core.log.first_index - 1
        log_term = self.harness.core.log.term(index) if known and dice.random() < 0.8 else self.number()
        entries: Sequence[Entry] = ()
        if type is MessageType.APPEND:
            terms = sorted(dice.choice((log_term, term, self.number())) for _ in range(dice.randrange(4)))
            entries = [Entry(one, index + at, 0, dice.randbytes(at)) for at, one in enumerate(terms, 1)]
        origin = dice.choice((1, 2, 3, 3, NUMBER_MAX))
        proposal = pack_proposal(origin, self.number(), self.number(), dice.randbytes(9))
        return Message(
            type,
            1,
            dice.choice((2, 3)),
            term if dice.random() < 0.98 else max(1, self.number()),
            index=index,
            log_term=log_term,
            commit=self.number(),
            hint=self.number(),
            context=dice.choice((self.number(), (1 << 64) - 1)),
            reject=type in (2, 4, 6, 14) and dice.random() < 0.5,
            force=type is MessageType.VOTE and dice.random() < 0.5,
            reason=dice.choice(list(DropReason)) if type is MessageType.PROPOSE_REPLY else None,
            entries=tuple(entries),
            data=dice.choice((b"?", proposal)) if type is MessageType.PROPOSE else b"",
        )

    def aside(self) -> object:
        dice, number = self.dice, self.dice.choice((0, 1, self.number(), (1 << 64) - 1))
        kind = dice.choice((PeerRequest, PeerResponse, DurableIndex))
        return DurableIndex(3, number) if kind is DurableIndex else kind(3, number, dice.randbytes(dice.randrange(20)))


@pytest.mark.soak(except_every=7)
@pytest.mark.parametrize("seed", range(60))
def test_no_message_from_a_peer_ends_the_process(seed: int) -> None:
    """Random false messages between the normal events of the node. The core's assertions are always on."""
    harness = RaftdHarness(terms=LOG, hard_state=HardState(2, 0, 1))
    liar = Liar(harness, seed)
    dice, session = liar.dice, harness.make_leader() if seed % 2 else harness.attach(1)
    taken = refused = 0
    for step in range(1500):
        match dice.randrange(12):
            case 0:
                harness.turn(
                    Tick(), Applied(session, harness.core.applicable, dice.randrange(harness.core.applicable + 1))
                )
            case 1:
                harness.sync()
            case 2:
                harness.turn(Propose(session, step, pack_proposal(1, 1, step, b"")), ReadIndex(session, step))
            case 3:
                harness.turn(liar.aside())
            case _:
                try:
                    message = decode(*encode(liar.message()))
                except MalformedMessage, AssertionError:
                    continue
                taken += not validate_message(harness.core, message)
                refused += bool(validate_message(harness.core, message))
                harness.turn(message)
    assert taken > 100
    assert refused > 10
