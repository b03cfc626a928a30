"""Validates a peer's message against this member's state before the core gets it.

    peer port ──well-formed, from a member (raft_link.py)──▶ validate_message ──consistent──▶ Raft.step
                                                                 └─ impossible ──▶ dropped, counted, logged

The core asserts its invariants, and a failed assertion ends the process. That is right for its own bugs, but not
for messages from the network: a faulty peer, or a program that pretends to be a peer, must not crash a healthy member.
So everything that the core would assert about a peer's numbers is checked here first. message.py has already checked
that the message has the fields of its type, and that each is in range.

The check uses only this member's state. It rejects what no correct peer could have sent, however its message was
delayed, duplicated or reordered. A forged but plausible message passes: only network security can keep out its sender.

Each election raises the term by one and takes two syncs and a failure or transfer, so no member is ever TERMS_MAX
terms ahead. If the core accepted such a term, a single message could use up the range of terms, and the cluster could
never elect a leader again. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from storage.proposal_format import origin_of

TERMS_MAX: Final = 1 << 32
"""How far a peer's term may be ahead of this member's. At one election per second, this many terms last 136 years."""


def validate_message(raft: Raft, m: Message) -> str:
    """The reason why no correct peer could have sent `m`, as text for the log; "" if `m` is plausible."""
    if m.term < raft.term:
        return ""  # the core only responds to it, or learns from it that an entry is committed
    if m.term - raft.term > TERMS_MAX:
        return f"term {m.term} is out of reach from term {raft.term}"
    type = m.type
    if type is MessageType.HEARTBEAT or type is MessageType.COMMIT:
        if m.commit > raft.log.last_index:
            return f"it assumes that this member has entry {m.commit}, but its log ends at {raft.log.last_index}"
    elif type not in (MessageType.APPEND, MessageType.OFFER, MessageType.TIMEOUT_NOW):
        return _validate_in_current_term(raft, m) if m.term == raft.term else ""
    # Only the types that a leader sends get here, and a term has one leader.
    if m.term == raft.term and raft.leader not in (0, m.sender):
        return f"it claims to lead term {m.term}, which {raft.leader:x} leads"
    return ""


def _validate_in_current_term(raft: Raft, m: Message) -> str:
    """The reason why a response or proposal of the current term is impossible, or "".

    A response cannot confirm an entry or a round of read confirmations that this leader has not begun, or a vote
    request that this member has not sent yet. A member proposes only for its own clients.
    """
    if m.type is MessageType.APPEND_REPLY:
        if raft.leader == raft.id and not m.reject and m.index > raft.log.last_index:
            return f"it acknowledges entry {m.index}, and the log ends at {raft.log.last_index}"
    elif m.type is MessageType.HEARTBEAT_REPLY or m.type is MessageType.REPORT:
        if raft.leader == raft.id and m.context > raft.read_round:
            return f"it confirms round {m.context} of reads, and the newest is {raft.read_round}"
    elif m.type is MessageType.VOTE_REPLY:
        if raft.own_vote_pending:
            return f"it responds to a vote request in term {m.term}, which this member has not sent"
    elif m.type is MessageType.PROPOSE:
        origin = origin_of(m.data)[0]
        if origin != m.sender:
            return f"it proposes for member {origin:x}"
    return ""
