"""Encodes the messages between the processes of a node (cluster/ipc/message_types.py).

    head | u8 type | fields, little-endian ...      body | long data: the data of entries, changes, texts

Head and body are separate parts of a ZeroMQ message, so long data is not copied to prepend a head. Entries are encoded
as in storage/log/entry.py. Pure.
"""

from __future__ import annotations

import struct
from typing import Final

from cluster.ipc import message_types as types
from cluster.ipc.message_types import Changes, Committed, History, Message, Propose, Rejected, RevisionPart, Upcoming
from storage.keyspace import Change
from storage.log import entry
from storage.log.entry import MalformedEntries


class MalformedFrame(ValueError):
    """The error for frames that are not a valid message.
    Between processes of one node this means a bug or a mix of versions."""


_PLAIN: Final[dict[int, tuple[type, struct.Struct]]] = {
    3: (types.ReadIndex, struct.Struct("<QQ")),
    4: (types.Applied, struct.Struct("<QQQB")),
    5: (types.MoveLeader, struct.Struct("<QQ")),
    50: (types.Stopping, struct.Struct("<Q")),
    27: (types.Replay, struct.Struct("<QQQ")),
    10: (types.Attached, struct.Struct("<Q")),
    11: (types.Fenced, struct.Struct("<Q")),
    13: (types.Status, struct.Struct("<QQQQBBQBBQBBBBQB")),
    14: (types.ReadReady, struct.Struct("<QQQ")),
    15: (types.ReadFailed, struct.Struct("<QQ")),
    19: (types.ChangeRefused, struct.Struct("<QQQ")),
    40: (types.SnapshotWanted, struct.Struct("<QQQQ")),
    42: (types.Install, struct.Struct("<QQ")),
    43: (types.Discard, struct.Struct("<QQ")),
    46: (types.Damaged, struct.Struct("<QB")),
    48: (types.Resend, struct.Struct("<Q")),
    49: (types.ReadDelayed, struct.Struct("<QQQ")),
    52: (types.Withheld, struct.Struct("<Q")),
    20: (types.WatchAttach, struct.Struct("<QB")),
    21: (types.WatchAck, struct.Struct("<QQq")),
    23: (types.WatchDetach, struct.Struct("<Q")),
    24: (types.RevisionRequest, struct.Struct("<QQq")),
    30: (types.WatchAttached, struct.Struct("<QqqQBB")),
    31: (types.WatchLost, struct.Struct("<Q")),
    33: (types.Progress, struct.Struct("<QQqqQq")),
}
_PLAIN_BY_TYPE: Final = {cls: (bytes([tag]), layout) for tag, (cls, layout) in _PLAIN.items()}
_PROPOSE: Final = 2
_COMMITTED: Final = 12
_CHANGES: Final = 32
_REJECTED = 16
_HISTORY = 34
_REVISION = 35
_UPCOMING = 47
_TWO = struct.Struct("<QQ")
_WITH_BODY: dict[int, tuple[type, struct.Struct]] = {
    1: (types.Attach, struct.Struct("<QQQQ")),
    6: (types.ForwardRequest, _TWO),
    60: (types.RelayRequest, _TWO),
    7: (types.ForwardResponse, struct.Struct("<QQQ")),
    8: (types.MembershipApplied, _TWO),
    9: (types.ChangeMembership, _TWO),
    51: (types.Priorities, struct.Struct("<Q")),
    41: (types.Fetch, _TWO),
    44: (types.SnapshotOffer, struct.Struct("<QQQ")),
    45: (types.SnapshotReady, struct.Struct("<QQQ")),
    17: (types.ForwardedRequest, struct.Struct("<QQQ")),
    18: (types.ForwardedResponse, _TWO),
    22: (types.HistoryRequest, struct.Struct("<QQqQ")),
    25: (types.Identify, _TWO),
    26: (types.AuditLines, struct.Struct("<Q")),
    36: (types.Rules, _TWO),
    37: (types.Identified, _TWO),
}
"""Messages whose last field is sent as the body."""
_WITH_BODY_BY_TYPE = {cls: (bytes([tag]), layout) for tag, (cls, layout) in _WITH_BODY.items()}
_PROPOSE_HEAD: Final = struct.Struct("<BQQ")
_COMMITTED_HEAD: Final = struct.Struct("<BQ")
_CHANGES_HEAD: Final = struct.Struct("<BQQq")
_HISTORY_HEAD = struct.Struct("<QQqqq")
_CHANGE: Final = struct.Struct("<qII")
_CHANGE_BYTES: Final = _CHANGE.size


def encode(message: Message) -> tuple[bytes, bytes]:
    """The head and the body of a message."""
    if isinstance(message, Propose):
        return _PROPOSE_HEAD.pack(_PROPOSE, message.session, message.number), message.data
    if isinstance(message, Committed):
        heads, data = entry.pack(message.entries)
        return _COMMITTED_HEAD.pack(_COMMITTED, message.session) + heads, data
    if isinstance(message, Changes):
        head = _CHANGES_HEAD.pack(_CHANGES, message.session, message.sequence, message.revision)
        return head, _pack_changes(message.changes)
    plain = _PLAIN_BY_TYPE.get(type(message))
    if plain is not None:
        return plain[0] + plain[1].pack(*message), b""
    with_body = _WITH_BODY_BY_TYPE.get(type(message))
    if with_body is not None:
        body = message[-1]
        assert isinstance(body, bytes), message
        return with_body[0] + with_body[1].pack(*message[:-1]), body
    if isinstance(message, History):
        return bytes([_HISTORY]) + _HISTORY_HEAD.pack(*message[:5]), _pack_changes(message.changes)
    if isinstance(message, RevisionPart):
        return bytes([_REVISION]) + _HISTORY_HEAD.pack(*message[:5]), _pack_changes(message.changes)
    if isinstance(message, Upcoming):
        heads, data = entry.pack(message.entries)
        return _COMMITTED_HEAD.pack(_UPCOMING, message.session) + heads, data
    assert isinstance(message, Rejected), message
    return bytes([_REJECTED]) + _TWO.pack(message.session, message.number), message.reason.encode()


def decode(head: bytes, body: bytes = b"") -> Message:
    """The message with this head and body. Raises MalformedFrame."""
    try:
        return _decode(head, body)
    except (struct.error, IndexError, UnicodeDecodeError, MalformedEntries) as error:
        raise MalformedFrame(f"head of {len(head)} bytes, body of {len(body)}: {error}") from error


def _decode(head: bytes, body: bytes) -> Message:
    tag = head[0]
    if tag == _PROPOSE:
        _, session, number = _PROPOSE_HEAD.unpack(head)
        return Propose(session, number, body)
    if tag == _COMMITTED:
        _, session = _COMMITTED_HEAD.unpack_from(head)
        return Committed(session, entry.unpack(head, _COMMITTED_HEAD.size, body))
    if tag == _CHANGES:
        _, session, sequence, revision = _CHANGES_HEAD.unpack(head)
        return Changes(session, sequence, revision, _unpack_changes(body))
    plain = _PLAIN.get(tag)
    if plain is not None:
        cls, layout = plain
        if body:
            raise MalformedFrame(f"{cls.__name__} with a body of {len(body)} bytes")
        message: Message = cls(*_fields(head, layout))
        return message
    with_body = _WITH_BODY.get(tag)
    if with_body is not None:
        cls, layout = with_body
        found: Message = cls(*_fields(head, layout), body)
        return found
    if tag == _HISTORY:
        session, id, first, covered, compacted = _fields(head, _HISTORY_HEAD)
        return History(session, id, first, covered, compacted, _unpack_changes(body))
    if tag == _REVISION:
        session, id, revision, more, compacted = _fields(head, _HISTORY_HEAD)
        return RevisionPart(session, id, revision, more, compacted, _unpack_changes(body))
    if tag == _UPCOMING:
        return Upcoming(_COMMITTED_HEAD.unpack_from(head)[1], entry.unpack(head, _COMMITTED_HEAD.size, body))
    if tag == _REJECTED:
        session, number = _fields(head, _TWO)
        return Rejected(session, number, body.decode())
    raise MalformedFrame(f"unknown message {tag}")


def _fields(head: bytes, layout: struct.Struct) -> tuple[int, ...]:
    if len(head) != 1 + layout.size:
        raise MalformedFrame(f"message {head[0]} with a head of {len(head)} bytes")
    return layout.unpack_from(head, 1)


def _pack_changes(changes: list[Change]) -> bytes:
    parts: list[bytes] = []
    for change in changes:
        parts += (_CHANGE.pack(change.revision, len(change.event), len(change.prev)), change.event, change.prev)
    return b"".join(parts)


def _unpack_changes(body: bytes) -> list[Change]:
    changes = []
    at = 0
    size = len(body)
    while at < size:
        revision, event, prev = _CHANGE.unpack_from(body, at)
        middle = at + _CHANGE_BYTES + event
        changes.append(Change(revision, body[at + _CHANGE_BYTES : middle], body[middle : middle + prev]))
        at = middle + prev
    if at != size:
        raise MalformedFrame(f"{at - size} bytes are missing at the end")
    return changes
