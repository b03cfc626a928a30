"""The messages between the processes of one node: encoding and decoding."""

from __future__ import annotations

import typing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.ipc import message_types, messages
from cluster.ipc.message_types import (
    Applied,
    Attach,
    Attached,
    AuditLines,
    ChangeMembership,
    ChangeRefused,
    Changes,
    Committed,
    Fenced,
    ForwardedRequest,
    ForwardedResponse,
    ForwardRequest,
    ForwardResponse,
    History,
    HistoryRequest,
    Identified,
    Identify,
    MembershipApplied,
    MoveLeader,
    Priorities,
    Progress,
    Propose,
    ReadDelayed,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
    RelayRequest,
    Replay,
    Resend,
    RevisionPart,
    RevisionRequest,
    Rules,
    Status,
    Stopping,
    Upcoming,
    WatchAck,
    WatchAttach,
    WatchAttached,
    WatchDetach,
    WatchLost,
)
from cluster.ipc.messages import MalformedFrame
from storage.keyspace import Change
from storage.log.entry import Entry

u64 = st.integers(0, 2**64 - 1)
i64 = st.integers(-(2**63), 2**63 - 1)
bit = st.integers(0, 1)
blob = st.binary(max_size=40)
entries = st.lists(st.builds(Entry, u64, u64, st.integers(0, 2**32 - 1), blob), max_size=4)
changes = st.lists(st.builds(Change, i64, blob, blob), max_size=4)
any_message = st.one_of(
    st.builds(AuditLines, u64, blob),
    st.builds(Attach, u64, u64, u64, u64, blob),
    st.builds(MembershipApplied, u64, u64, blob),
    st.builds(ChangeMembership, u64, u64, blob),
    st.builds(ChangeRefused, u64, u64, u64),
    st.builds(Propose, u64, u64, blob),
    st.builds(ReadIndex, u64, u64),
    st.builds(Applied, u64, u64, u64, bit),
    st.builds(MoveLeader, u64, u64),
    st.builds(Priorities, u64, st.binary()),
    st.builds(Stopping, u64),
    st.builds(RelayRequest, u64, u64, blob),
    st.builds(ForwardRequest, u64, u64, blob),
    st.builds(ForwardResponse, u64, u64, u64, blob),
    st.builds(ForwardedRequest, u64, u64, u64, blob),
    st.builds(ForwardedResponse, u64, u64, blob),
    st.builds(Replay, u64, u64, u64),
    st.builds(Attached, u64),
    st.builds(Fenced, u64),
    st.builds(Committed, u64, entries),
    st.builds(Resend, u64),
    st.builds(Upcoming, u64, entries),
    st.builds(Status, u64, u64, u64, u64, bit, bit, u64, bit, bit, u64, bit, bit, bit, bit, u64, bit),
    st.builds(ReadDelayed, u64, u64, u64),
    st.builds(ReadReady, u64, u64, u64),
    st.builds(ReadFailed, u64, u64),
    st.builds(Rejected, u64, u64, st.text(max_size=20)),
    st.builds(WatchAttach, u64, bit),
    st.builds(WatchAck, u64, u64, i64),
    st.builds(WatchDetach, u64),
    st.builds(HistoryRequest, u64, u64, i64, u64, st.binary()),
    st.builds(WatchAttached, u64, i64, i64, u64, bit, bit),
    st.builds(Identify, u64, u64, blob),
    st.builds(Identified, u64, u64, blob),
    st.builds(Rules, u64, u64, blob),
    st.builds(WatchLost, u64),
    st.builds(Changes, u64, u64, i64, changes),
    st.builds(Progress, u64, u64, i64, i64, u64, i64),
    st.builds(History, u64, u64, i64, i64, i64, changes),
    st.builds(RevisionRequest, u64, u64, i64),
    st.builds(RevisionPart, u64, u64, i64, i64, i64, changes),
)


@given(any_message)
def test_decoding_gives_the_encoded_message(message: message_types.Message) -> None:
    assert messages.decode(*messages.encode(message)) == message


@pytest.mark.parametrize("kind", typing.get_args(message_types.Message), ids=lambda kind: kind.__name__)
def test_every_field_of_every_message_is_encoded(kind) -> None:
    examples = {int: 1, bytes: b"x", str: "x"}
    message = kind(*(examples.get(field, []) for field in typing.get_type_hints(kind).values()))
    assert messages.decode(*messages.encode(message)) == message


@given(any_message, st.data())
def test_a_truncated_message_is_refused_or_decodes_to_another_message(
    message: message_types.Message, data: st.DataObject
) -> None:
    """Messages that end with bytes or a list are valid if they are cut between elements. All other cuts must be
    refused."""
    head, body = messages.encode(message)
    end = data.draw(st.integers(0, len(head + body) - 1))
    cut = head[:end], body[: max(0, end - len(head))]
    try:
        again = messages.decode(*cut)
    except MalformedFrame:
        return
    assert messages.encode(again) == cut


@given(st.binary(max_size=200), st.binary(max_size=50))
def test_garbage_is_refused_with_malformed_frame(head: bytes, body: bytes) -> None:
    try:
        message = messages.decode(head, body)
    except MalformedFrame:
        return
    assert messages.encode(message) == (head, body)


def test_the_error_names_an_unknown_message_type() -> None:
    with pytest.raises(MalformedFrame, match="unknown message 99"):
        messages.decode(b"\x63")
