"""Encoding and decoding of messages. Invalid bytes raise MalformedMessage and no other exception."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.raft.message import NUMBER_MAX, DropReason, MalformedMessage, Message, MessageType, decode, encode
from storage.log.configuration import Configuration
from storage.log.configuration import encode as encode_configuration
from storage.log.entry import Entry
from tests.raft.harness import PROPERTY

M = MessageType

ids = st.integers(1, (1 << 64) - 1)
numbers = st.integers(0, NUMBER_MAX - 100)
words = st.integers(0, (1 << 64) - 1)
contents = st.one_of(
    st.tuples(st.just(0), st.binary(max_size=20)),
    st.just((1, encode_configuration(Configuration((1, 2), (2, 3), (4,), (3,), auto_leave=True), b"context"))),
)


@st.composite
def messages(draw: st.DrawFn) -> Message:
    type = draw(st.sampled_from(M))
    to, sender = draw(st.tuples(ids, ids).filter(lambda pair: pair[0] != pair[1]))
    term = draw(st.integers(1, NUMBER_MAX - 1))
    head = (type, to, sender, term)
    place = draw(st.one_of(st.just((0, 0)), st.tuples(st.integers(1, NUMBER_MAX - 100), st.integers(1, term))))
    if type in (M.PRE_VOTE, M.VOTE):
        return Message(*head, *place, force=type is M.VOTE and draw(st.booleans()))
    if type in (M.PRE_VOTE_REPLY, M.VOTE_REPLY):
        return Message(*head, reject=draw(st.booleans()))
    if type is M.APPEND:
        terms = sorted(draw(st.lists(st.integers(max(place[1], 1), term), max_size=5)))
        entries = tuple(Entry(t, place[0] + 1 + at, *draw(contents)) for at, t in enumerate(terms))
        return Message(*head, *place, commit=draw(numbers), entries=entries)
    if type is M.APPEND_REPLY:
        if not draw(st.booleans()):
            return Message(*head, index=draw(numbers))
        index = draw(st.integers(place[0], NUMBER_MAX - 100))
        return Message(*head, index=index, hint=place[0], log_term=place[1], reject=True)
    if type is M.HEARTBEAT:
        return Message(*head, commit=draw(numbers), context=draw(numbers), force=draw(st.booleans()))
    if type is M.HEARTBEAT_REPLY:
        return Message(*head, context=draw(numbers), force=draw(st.booleans()))
    if type is M.OFFER:
        return Message(*head, index=draw(numbers))
    if type is M.UNCONFIRMED_BOUND:
        return Message(*head, index=draw(numbers), hint=draw(numbers), context=draw(words))
    if type in (M.REPORT, M.READ_BOUND):
        return Message(*head, index=draw(numbers), context=draw(words))
    if type is M.COMMITTED:
        return Message(*head, *place)
    if type is M.COMMIT:
        return Message(*head, commit=draw(numbers))
    if type is M.PROPOSE:
        return Message(*head, context=draw(words), data=draw(st.binary(min_size=1, max_size=50)))
    if type is M.PROPOSE_REPLY:
        return Message(*head, context=draw(words), reason=draw(st.sampled_from(DropReason)))
    if type is M.READ_INDEX_REPLY:
        return Message(*head, context=draw(words), index=draw(numbers), reject=draw(st.booleans()))
    if type in (M.READ_INDEX, M.CONFIRM_TERM, M.CONFIRM_TERM_REPLY):
        return Message(*head, context=draw(words))
    assert type is M.TIMEOUT_NOW
    return Message(*head)


def accept_or_refuse(head: bytes, body: bytes) -> None:
    """Whatever decodes, encodes to the same bytes; else it is MalformedMessage and nothing else."""
    try:
        m = decode(head, body)
    except MalformedMessage:
        return
    assert encode(m) == (head, body)


@PROPERTY
@given(messages())
def test_decoding_gives_the_encoded_message(m: Message) -> None:
    """Field for field; entries come back as a tuple of entries with their indices."""
    assert decode(*encode(m)) == m


@PROPERTY
@given(st.binary(max_size=200), st.binary(max_size=50))
def test_random_bytes_are_refused_or_are_a_message(head: bytes, body: bytes) -> None:
    """There is no other exception than MalformedMessage."""
    accept_or_refuse(head, body)


@pytest.mark.integration
@PROPERTY
@given(messages(), st.data())
def test_mutated_messages_are_refused_or_are_a_message(m: Message, data: st.DataObject) -> None:
    """Flipped bytes, truncated and longer heads and bodies, at random places."""
    parts = [bytearray(part) for part in encode(m)]
    for _ in range(data.draw(st.integers(1, 3))):
        frame = parts[data.draw(st.integers(0, 1))] or parts[0]
        at = data.draw(st.integers(0, len(frame) - 1))
        match data.draw(st.sampled_from(["set", "cut", "insert", "delete"])):
            case "set":
                frame[at] = data.draw(st.integers(0, 255))
            case "cut":
                del frame[at + 1 :]
            case "insert":
                frame[at:at] = data.draw(st.binary(min_size=1, max_size=9))
            case "delete" if len(frame) > 1:
                del frame[at]
    accept_or_refuse(bytes(parts[0]), bytes(parts[1]))


@PROPERTY
@given(messages())
def test_truncated_and_longer_messages_are_refused(m: Message) -> None:
    """The lengths follow from the contents. The exceptions are a proposal, which is as long as its body, and entries
    without data at the end of an append; ZeroMQ never truncates a part."""
    if m.type is M.APPEND:
        m = replace(m, entries=tuple(replace(entry, data=entry.data + b"x") for entry in m.entries))
    head, body = encode(m)
    wrong = [(head[:end], body) for end in range(len(head))] + [(head + b"\0", body)]
    if m.type is not M.PROPOSE:
        wrong += [(head, body[:end]) for end in range(len(body))] + [(head, body + b"\0")]
    for parts in wrong:
        with pytest.raises(MalformedMessage):
            decode(*parts)


@pytest.mark.integration
@PROPERTY
@given(messages())
def test_every_flipped_byte_is_refused_or_gives_another_message(m: Message) -> None:
    """Different bytes never decode to the same message."""
    head, body = encode(m)
    for at in range(len(head + body)):
        other = bytearray(head + body)
        other[at] ^= 0x41
        try:
            found = decode(bytes(other[: len(head)]), bytes(other[len(head) :]))
        except MalformedMessage:
            continue
        assert found != m


def head(type: int, *, version: int = 2, flags: int = 0, reason: int = 0, to: int = 1, sender: int = 2, term: int = 5):
    return struct.pack("<BBBBQQQ", version, type, flags, reason, to, sender, term)


def append(index: int, log_term: int, *entries: tuple[int, int, int, int]) -> bytes:
    """Of entries with this term, index, length and kind."""
    heads = b"".join(struct.pack("<QQII", *entry) for entry in entries)
    return head(M.APPEND) + struct.pack("<QQQ", index, log_term, 0) + heads


@pytest.mark.parametrize(
    ("head", "body", "complaint"),
    [
        (b"", b"", "is incomplete"),
        (head(M.COMMIT), b"", "is incomplete"),
        (head(M.TIMEOUT_NOW, version=1), b"", "version 1"),
        (head(0), b"", "unknown type 0"),
        (head(99), b"", "unknown type 99"),
        (head(M.TIMEOUT_NOW, flags=1), b"", "flags"),
        (head(M.VOTE_REPLY, flags=4), b"", "flags"),
        (head(M.TIMEOUT_NOW, reason=1), b"", "reason"),
        (head(M.PROPOSE_REPLY) + bytes(8), b"", "reason 0"),
        (head(M.PROPOSE_REPLY, reason=5) + bytes(8), b"", "reason 5"),
        (head(M.TIMEOUT_NOW, to=0), b"", "to 0"),
        (head(M.TIMEOUT_NOW, sender=0), b"", "from 0"),
        (head(M.TIMEOUT_NOW, sender=1), b"", "from 1 to 1"),
        (head(M.TIMEOUT_NOW, term=0), b"", "term 0"),
        (head(M.TIMEOUT_NOW, term=NUMBER_MAX), b"", "of term"),
        (head(M.TIMEOUT_NOW) + b"x", b"", "takes 28 bytes and has 29"),
        (head(M.TIMEOUT_NOW), b"x", "with a body of 1 bytes"),
        (head(M.PROPOSE) + bytes(8), b"", "with a body of 0 bytes"),
        (head(M.PROPOSE) + bytes(9), b"x", "takes 36 bytes and has 37"),
        (head(M.COMMIT) + struct.pack("<Q", NUMBER_MAX), b"", "out of range"),
        (head(M.VOTE) + struct.pack("<QQ", 0, 1), b"", "about 0@1"),
        (head(M.VOTE) + struct.pack("<QQ", 1, 0), b"", "about 1@0"),
        (head(M.VOTE) + struct.pack("<QQ", 1, 6), b"", "about 1@6"),
        (head(M.APPEND_REPLY) + struct.pack("<QQQ", 3, 1, 1), b"", "is not a rejection"),
        (head(M.APPEND_REPLY, flags=1) + struct.pack("<QQQ", 3, 1, 4), b"", "hint 4@1 for 3"),
        (head(M.APPEND_REPLY, flags=1) + struct.pack("<QQQ", 3, 0, 1), b"", "hint 1@0"),
        (append(1, 0), b"", "about 1@0"),
        (append(1, 1, (1, 2, 0, 9)), b"", "unknown kind 9"),
        (append(1, 3, (2, 2, 0, 0)), b"", "of term 2 after 3"),
        (append(1, 1, (3, 2, 0, 0), (2, 3, 0, 0)), b"", "of term 2 after 3"),
        (append(0, 0, (0, 1, 0, 0)), b"", "of term 0"),
        (append(1, 1, (6, 2, 0, 0)), b"", "of term 6 after 1, sent in 5"),
        (append(1, 1, (1, 3, 0, 0)), b"", "entry 3 instead of 2"),
        (append(1, 1, (1, 2, 0, 0), (1, 4, 0, 0)), b"", "entry 4 instead of 3"),
        (append(1, 1, (1, 2, 5, 0)), b"four", "specify 5 bytes of data, but there are 4"),
        (append(1, 1, (1, 2, 0xFFFFFFFF, 0)), b"", "specify 4294967295 bytes of data, but there are 0"),
        (append(1, 1, (1, 2, 4, 0), (1, 3, 4, 0)), b"four", "specify 8 bytes of data, but there are 4"),
        (append(1, 1), b"x", "specify 0 bytes of data, but there are 1"),
        (append(1, 1) + b"x", b"", "1 bytes are not a whole number of entry headers"),
        (append(NUMBER_MAX - 1, 1, (1, NUMBER_MAX, 0, 0)), b"", "out of range"),
    ],
)
def test_the_error_names_what_is_wrong_with_a_message(head: bytes, body: bytes, complaint: str) -> None:
    """One case for each kind of error."""
    with pytest.raises(MalformedMessage, match=complaint):
        decode(head, body)


def test_an_earlier_release_takes_a_request_for_a_report_as_a_round_and_returns_it() -> None:
    round = struct.pack("<Q", 1 << 63 | 7)
    assert encode(Message(M.HEARTBEAT, 1, 2, 5, context=7, force=True)) == (head(M.HEARTBEAT) + bytes(8) + round, b"")
    assert decode(head(M.HEARTBEAT_REPLY) + round) == Message(M.HEARTBEAT_REPLY, 1, 2, 5, context=7, force=True)


def test_the_bytes_of_an_append_are_as_documented() -> None:
    """Members of different versions exchange these bytes, so the format must not change."""
    entries = Entry(5, 4, 0, b"ab"), Entry(5, 5, 0, b"c")
    found = encode(Message(M.APPEND, 1, 2, 5, index=3, log_term=4, commit=2, entries=entries))
    head = (
        "02050000",  # version, type, flags, reason
        "010000000000000002000000000000000500000000000000",  # to, sender, term
        "030000000000000004000000000000000200000000000000",  # index, log_term, commit
        "050000000000000004000000000000000200000000000000",  # term, index, length, kind
        "050000000000000005000000000000000100000000000000",
    )
    assert found == (bytes.fromhex("".join(head)), b"abc")
