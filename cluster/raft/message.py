"""The messages between the cores of two members, and their encoding.

    head | u8 version | u8 type | u8 flags | u8 reason | u64 to | u64 sender | u64 term | u64 field ... | more ... |

    little-endian; the fields of each type are listed, in this order, in _LAYOUTS
    APPEND    more: the heads of its entries, and their data as a body (storage/log/entry.py)
    PROPOSE   the proposal's data as a body
    the other types have neither
    HEARTBEAT and its reply have `force` in the top bit of `context`, which releases before 0.7.0 return unread

The body is a separate part of the ZeroMQ message, so long data is not copied to put a head before it. Each message has
exactly one encoding: `encode` returns the same bytes that `decode` accepted. A decoded message may be stale or meant
for another member, but it has the shape that the core expects. For anything else `decode` raises `MalformedMessage`.
Pure.

Below, `index`@`log_term` stands for the log entry with that index and term.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Final

from storage.log import configuration, entry
from storage.log.entry import Entry, EntryKind, MalformedEntries

VERSION: Final = 2
NUMBER_MAX: Final = 1 << 62
"""The exclusive limit for terms and indexes, so that sums fit into 64 bits.
Member ids and contexts may use all 64 bits."""


class MessageType(IntEnum):
    """The type of a Raft message.

    The numbers never change, because members of two versions talk to each other during an upgrade.
    """

    PRE_VOTE = 1
    """Asks whether the receiver would vote for the sender in `term`, which has not begun yet.
    The sender's log ends at `index`@`log_term`."""
    PRE_VOTE_REPLY = 2
    """The response to PRE_VOTE. If it is granted, `term` is the requested term. If it is rejected, `term` is the
    voter's own."""
    VOTE = 3
    """Requests a vote in `term`. With `force`, the leader asked for this election, so voters consider the request even
    if they have recently heard from that leader."""
    VOTE_REPLY = 4
    APPEND = 5
    """Replicates `entries`, which follow `index`@`log_term`. The leader has committed up to `commit`."""
    APPEND_REPLY = 6
    """Acknowledges that the sender has everything up to `index` on disk. With `reject`, its log doesn't match at
    `index`; it may match at or before `hint`, where it has `log_term`."""
    HEARTBEAT = 7
    """Asserts the sender's leadership, and commits entry `commit`, which the receiver has. The response returns
    `context`, the number of the newest round of linearizable reads (reads.py), 0 for none. `force` asks for a REPORT as
    the response."""
    HEARTBEAT_REPLY = 8
    """The response to HEARTBEAT. `force` shows that the sender runs a release before 0.7.0: it was asked for a REPORT,
    which it does not know, and has returned the flag unread."""
    COMMIT = 9
    """Tells a follower that entry `commit`, which it has acknowledged, is committed. There is no response."""
    TIMEOUT_NOW = 10
    """Tells the receiver to campaign at once, to take over the leadership."""
    PROPOSE = 11
    """Asks the leader to append `data` to the log. `context` is the proposer's id for the proposal (request_ids.py)."""
    PROPOSE_REPLY = 12
    """Reports that proposal `context` was refused for `reason`. An accepted proposal gets no response."""
    READ_INDEX = 13
    """Asks the leader which index the sender must have applied to serve the reads that arrived before this request."""
    READ_INDEX_REPLY = 14
    """The response to READ_INDEX, with the read index in `index`. `reject` means that the sender is not the leader, or
    has too many pending reads."""
    COMMITTED = 15
    """Announces that `index`@`log_term` is committed. Any member that knows this may send it, in any term, because it
    stays true."""
    OFFER = 16
    """Lets a follower commit the entries up to `index` once they are on its disk. The leader has them on its own disk,
    and the two are a majority (offers.py)."""
    REPORT = 17
    """A HEARTBEAT_REPLY that also has `index`: the last entry on the sender's disk if it is of this term, or else 0."""
    READ_BOUND = 18
    """An early response to the READ_INDEX request `context`: the follower may use `index` as the read index as soon as
    it has committed that entry itself (offers.py). The regular READ_INDEX_REPLY follows."""
    UNCONFIRMED_BOUND = 19
    """A READ_BOUND that the follower may use only once enough voters have confirmed the term (read_indexes.py).
    `hint` is the fingerprint of the leader's voters."""
    CONFIRM_TERM = 20
    """Asks a voter whether it is still in `term`. `context` is the number of the sender's READ_INDEX request."""
    CONFIRM_TERM_REPLY = 21
    """Confirms the term for the request `context`. A voter that cannot do so does not respond."""


class DropReason(StrEnum):
    """Why a proposal was refused. It is certainly not in the log."""

    NO_LEADER = "no leader"
    TOO_MANY_REQUESTS = "too many requests"
    TRANSFERRING = "transferring"
    NO_SPACE = "no space"


class ProposalDropped(Exception):
    """The error for a proposal that was refused for `reason`. It is certainly not in the log."""

    def __init__(self, reason: DropReason) -> None:
        super().__init__(reason.value)
        self.reason = reason


@dataclass(init=False, slots=True, unsafe_hash=True)
class Message:
    """One message. `MessageType` describes the fields. Fields that a type doesn't use have their defaults."""

    type: MessageType
    to: int
    sender: int
    term: int
    index: int
    log_term: int
    commit: int
    hint: int
    context: int
    reject: bool
    force: bool
    reason: DropReason | None
    entries: tuple[Entry, ...]
    data: bytes

    def __init__(
        self,
        type: MessageType,
        to: int,
        sender: int,
        term: int,
        index: int = 0,
        log_term: int = 0,
        commit: int = 0,
        hint: int = 0,
        context: int = 0,
        reject: bool = False,
        force: bool = False,
        reason: DropReason | None = None,
        entries: tuple[Entry, ...] = (),
        data: bytes = b"",
    ) -> None:
        self.type = type
        self.to = to
        self.sender = sender
        self.term = term
        self.index = index
        self.log_term = log_term
        self.commit = commit
        self.hint = hint
        self.context = context
        self.reject = reject
        self.force = force
        self.reason = reason
        self.entries = entries
        self.data = data


class MalformedMessage(ValueError):
    """The error for a head and body that are not exactly one valid message."""


_INDEX: Final = 1
_LOG_TERM: Final = 2
_COMMIT: Final = 4
_HINT: Final = 8
_CONTEXT: Final = 16
_REJECT: Final = 1
_FORCE: Final = 2
_FORCE_IN_CONTEXT: Final = 1 << 63


class _Layout:
    """The binary layout of the head of one message type. `fields` is a bit mask of the type's optional numbers (_INDEX
    to _CONTEXT), and `flags` a mask of the flags that it may set (_REJECT, _FORCE)."""

    def __init__(self, type: MessageType, fields: int, flags: int = 0) -> None:
        self.type = type
        self.fields = fields
        self.flags = flags
        self.is_heartbeat = type in (MessageType.HEARTBEAT, MessageType.HEARTBEAT_REPLY)
        head = struct.Struct("<BBBBQQQ" + "Q" * fields.bit_count())
        self.size = head.size
        self.pack = head.pack
        self.unpack = head.unpack_from


_LAYOUTS: Final[dict[int, _Layout]] = {
    layout.type: layout
    for layout in [
        _Layout(MessageType.PRE_VOTE, _INDEX | _LOG_TERM),
        _Layout(MessageType.PRE_VOTE_REPLY, 0, _REJECT),
        _Layout(MessageType.VOTE, _INDEX | _LOG_TERM, _FORCE),
        _Layout(MessageType.VOTE_REPLY, 0, _REJECT),
        _Layout(MessageType.APPEND, _INDEX | _LOG_TERM | _COMMIT),
        _Layout(MessageType.APPEND_REPLY, _INDEX | _LOG_TERM | _HINT, _REJECT),
        _Layout(MessageType.HEARTBEAT, _COMMIT | _CONTEXT),
        _Layout(MessageType.HEARTBEAT_REPLY, _CONTEXT),
        _Layout(MessageType.COMMIT, _COMMIT),
        _Layout(MessageType.TIMEOUT_NOW, 0),
        _Layout(MessageType.PROPOSE, _CONTEXT),
        _Layout(MessageType.PROPOSE_REPLY, _CONTEXT),
        _Layout(MessageType.READ_INDEX, _CONTEXT),
        _Layout(MessageType.READ_INDEX_REPLY, _INDEX | _CONTEXT, _REJECT),
        _Layout(MessageType.COMMITTED, _INDEX | _LOG_TERM),
        _Layout(MessageType.OFFER, _INDEX),
        _Layout(MessageType.REPORT, _INDEX | _CONTEXT),
        _Layout(MessageType.READ_BOUND, _INDEX | _CONTEXT),
        _Layout(MessageType.UNCONFIRMED_BOUND, _INDEX | _HINT | _CONTEXT),
        _Layout(MessageType.CONFIRM_TERM, _CONTEXT),
        _Layout(MessageType.CONFIRM_TERM_REPLY, _CONTEXT),
    ]
}
_REASONS: Final[list[DropReason | None]] = [None, *DropReason]
_KINDS: Final = frozenset(map(int, EntryKind))
_CONFIG: Final = int(EntryKind.CONFIG)


def encode(m: Message) -> tuple[bytes, bytes]:
    """The head and the body of a message, which must be one that `decode` accepts."""
    layout = _LAYOUTS[m.type]
    flags = _REJECT * m.reject | _FORCE * m.force
    reason = 0 if m.reason is None else _REASONS.index(m.reason)
    context = m.context
    if m.force and layout.is_heartbeat:
        flags ^= _FORCE
        context |= _FORCE_IN_CONTEXT
    numbers = [VERSION, m.type, flags, reason, m.to, m.sender, m.term]
    for bit, number in enumerate([m.index, m.log_term, m.commit, m.hint, context]):
        if layout.fields >> bit & 1:
            numbers.append(number)
    head = layout.pack(*numbers)
    if m.type is MessageType.APPEND:
        heads, data = entry.pack(m.entries)
        return head + heads, data
    return head, m.data


def decode(head: bytes, body: bytes = b"") -> Message:
    """Read one message.

    Raises MalformedMessage for anything but exactly one valid message: another version; an unknown type, flag, reason
    or kind of entry; a head or body that is too short or too long; numbers out of range; entries with a gap or
    decreasing terms; a message to its sender. Whether the message fits the state of its receiver is not checked here.
    """
    try:
        return _decode(head, body)
    except struct.error, IndexError:
        raise MalformedMessage(f"head of {len(head)} bytes is incomplete") from None
    except MalformedEntries as malformed:
        raise MalformedMessage(str(malformed)) from None


def _decode(head: bytes, data: bytes) -> Message:
    version = head[0]
    number = head[1]
    flags = head[2]
    reason = head[3]
    if version != VERSION:
        raise MalformedMessage(f"unknown version {version}")
    layout = _LAYOUTS.get(number)
    if layout is None:
        raise MalformedMessage(f"unknown type {number}")
    numbers: list[int] = list(layout.unpack(head))
    type = layout.type
    to = numbers[4]
    sender = numbers[5]
    term = numbers[6]
    if flags & ~layout.flags:
        raise MalformedMessage(f"{type.name} with flags {flags:#x}")
    if (reason != 0) != (type is MessageType.PROPOSE_REPLY) or reason >= len(_REASONS):
        raise MalformedMessage(f"{type.name} with reason {reason}")
    if not to or not sender or to == sender:
        raise MalformedMessage(f"{type.name} from {sender} to {to}")
    if not 0 < term < NUMBER_MAX:
        raise MalformedMessage(f"{type.name} of term {term}")
    # The optional numbers are taken from the end, in the reverse of their order in the head.
    context = numbers.pop() if layout.fields & _CONTEXT else 0
    if layout.is_heartbeat and context >= _FORCE_IN_CONTEXT:
        flags |= _FORCE
        context ^= _FORCE_IN_CONTEXT
    hint = numbers.pop() if layout.fields & _HINT else 0
    commit = numbers.pop() if layout.fields & _COMMIT else 0
    log_term = numbers.pop() if layout.fields & _LOG_TERM else 0
    index = numbers.pop() if layout.fields & _INDEX else 0
    at = layout.size
    entries: tuple[Entry, ...] = ()
    if type is MessageType.APPEND:
        entries = tuple(entry.unpack(head, at, data))
        data = b""
        _check_entries(entries, term, index, log_term)
    elif at != len(head):
        raise MalformedMessage(f"the head of {type.name} takes {at} bytes and has {len(head)}")
    elif (type is MessageType.PROPOSE) != bool(data):
        raise MalformedMessage(f"{type.name} with a body of {len(data)} bytes")
    m = Message(
        type,
        to,
        sender,
        term,
        index,
        log_term,
        commit,
        hint,
        context,
        bool(flags & _REJECT),
        bool(flags & _FORCE),
        _REASONS[reason],
        entries,
        data,
    )
    _check(m, layout)
    return m


def _check_entries(entries: tuple[Entry, ...], term: int, index: int, log_term: int) -> None:
    """Check that the entries follow `index`@`log_term`, and that a leader of `term` could send them.
    Raises MalformedMessage."""
    for received in entries:
        index += 1
        if received.index != index:
            raise MalformedMessage(f"entry {received.index} instead of {index}")
        if not 0 < received.term <= term or received.term < log_term:
            raise MalformedMessage(f"entry {index} of term {received.term} after {log_term}, sent in {term}")
        if received.kind not in _KINDS:
            raise MalformedMessage(f"entry {index} of unknown kind {received.kind}")
        log_term = received.term
        if received.kind == _CONFIG:
            _check_configuration(received.data)


def _check_configuration(data: bytes) -> None:
    try:
        configuration.decode(data)
    except configuration.MalformedConfiguration as malformed:
        raise MalformedMessage(str(malformed)) from None


def _check(m: Message, layout: _Layout) -> None:
    """Check that a message's indexes and terms are in range and consistent. An index and its term are either both 0 or
    both positive. Raises MalformedMessage."""
    if max(max(m.index, m.log_term), max(m.commit, m.hint)) + len(m.entries) >= NUMBER_MAX:
        raise MalformedMessage(f"{m.type.name} with a number out of range")
    if m.type is MessageType.APPEND_REPLY:
        if not m.reject and (m.hint or m.log_term):
            raise MalformedMessage("APPEND_REPLY has a hint but is not a rejection")
        if m.hint > m.index or (m.log_term == 0) != (m.hint == 0) or m.log_term > m.term:
            raise MalformedMessage(f"APPEND_REPLY with hint {m.hint}@{m.log_term} for {m.index}")
    elif layout.fields & _LOG_TERM and ((m.log_term == 0) != (m.index == 0) or m.log_term > m.term):
        raise MalformedMessage(f"{m.type.name} of term {m.term} about {m.index}@{m.log_term}")
