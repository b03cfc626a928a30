"""Encodes and inspects protobuf messages by hand, where the protobuf library would be too slow.

The output is byte for byte what the library would produce: fields in order, and integers in their shortest form. The
functions that inspect a KeyValue or an Event without parsing it rely on that. Tags are in storage.tags. Pure.
"""

from __future__ import annotations

from typing import Final

from kvorum import etcd_pb2 as pb
from storage import tags

_UINT64_MASK: Final = 0xFFFFFFFFFFFFFFFF
_FIRST_FIELD_TAG: Final = 1 << 3
"""The tag of field 1 with the varint wire type."""
_EVENT_TYPE_TAG: Final = tags.EVENT_TYPE[0]
_RANGE_TOMBSTONE: Final = 2
"""The event type of a range tombstone, which deletes many keys as one change (storage.mvcc.range_tombstones). Clients
never see this type."""
DELETE_TYPE: Final = tags.EVENT_TYPE + bytes([pb.Event.DELETE])
RANGE_TOMBSTONE_TYPE: Final = tags.EVENT_TYPE + bytes([_RANGE_TOMBSTONE])
"""The encoded type field that begins a range tombstone's event, as DELETE_TYPE begins a deletion's. A put's event has
no type field."""
_COUNT_ONE: Final = tags.RANGE_RESPONSE_COUNT + bytes([1])


def _varint(n: int) -> bytes:
    out = bytearray()
    while n > 0x7F:
        out.append(n & 0x7F | 0x80)
        n >>= 7
    out.append(n)
    return bytes(out)


_SHORT: Final = tuple(_varint(n) for n in range(2048))
_CONTINUED: Final = tuple(bytes([n | 0x80]) for n in range(128))


def varint(n: int) -> bytes:
    """Encode `n` >= 0 as a protobuf varint."""
    return _SHORT[n] if n < 2048 else _CONTINUED[n & 0x7F] + varint(n >> 7)


def field(tag: bytes, body: bytes) -> bytes:
    """One length-delimited field; `tag` is the encoded field number and wire type."""
    n = len(body)
    return tag + (_SHORT[n] if n < 2048 else varint(n)) + body


def single_kv_response(kv: bytes) -> bytes:
    """A RangeResponse that holds only this KeyValue, without the response header."""
    return b"".join([tags.RANGE_RESPONSE_KVS, varint(len(kv)), kv, _COUNT_ONE])


def int_field(tag: bytes, n: int) -> bytes:
    """Encode an int64 field, which can be negative. A value of 0 is omitted."""
    if 0 < n < 2048:
        return tag + _SHORT[n]
    return tag + varint(n & _UINT64_MASK) if n else b""


def single_int_field(message: bytes) -> int:
    """The positive int64 in field 1, if the message has only that field, in the shortest form. Otherwise 0."""
    size = len(message)
    if not 1 < size < 11 or message[0] != _FIRST_FIELD_TAG or message[size - 1] == 0:
        return 0
    n = 0
    # Decode from the last byte backwards. Every byte but the last must have the continuation bit.
    for at in range(size - 1, 0, -1):
        byte = message[at]
        if (byte > 127) == (at == size - 1):
            return 0
        n = n << 7 | byte & 127
    return n


def put_event(kv: bytes) -> bytes:
    return field(tags.EVENT_KV, kv)


def delete_event(key: bytes, main: int) -> bytes:
    """The event of a deletion. As in etcd, it has only the key and the revision."""
    kv = field(tags.KEY_VALUE_KEY, key) + tags.KEY_VALUE_MOD_REVISION + varint(main)
    return DELETE_TYPE + field(tags.EVENT_KV, kv)


def event_kv(event: bytes) -> bytes:
    """The KeyValue inside a put's event: everything after the tag and the length."""
    at = 1
    while event[at] & 0x80:
        at += 1
    return event[at + 1 :]


def event_key(event: bytes) -> bytes:
    """The key inside an event that this module or the row encoder produced."""
    start, end = _key_bounds(event)
    return event[start:end]


def _key_bounds(event: bytes) -> tuple[int, int]:
    """The offsets at which an event's key begins and ends."""
    at = 3 if event[0] == _EVENT_TYPE_TAG else 1  # after the tag of the KeyValue
    while event[at] & 0x80:
        at += 1
    at += 2  # after the tag of the key
    # The key's length is a varint, usually of one byte.
    size = event[at]
    shift = 7
    if size > 127:
        size &= 127
        while True:
            at += 1
            size |= (event[at] & 127) << shift
            if event[at] < 128:
                break
            shift += 7
    return at + 1, at + 1 + size


def creates_key(event: bytes) -> bool:
    """Whether a put's event created its key: create_revision and mod_revision, the two fields after the key, are
    equal."""
    create = _key_bounds(event)[1]
    mod = _skip_varint_field(event, create)
    # A varint's bytes say where it ends, so a difference in length shows as a different byte.
    for at in range(1, mod - create):  # noqa: SIM110 - compiled, this allocates nothing
        if event[create + at] != event[mod + at]:
            return False
    return True


def _skip_varint_field(message: bytes, at: int) -> int:
    """The offset after the tag at `at` and the varint (a number or a length) that follows it."""
    at += 1
    while message[at] > 127:
        at += 1
    return at + 1


def is_deletion(event: bytes) -> bool:
    """Whether the event is the deletion of one key or a range tombstone."""
    return event[0] == _EVENT_TYPE_TAG


def is_range_tombstone(event: bytes) -> bool:
    return event[0] == _EVENT_TYPE_TAG and event[1] == _RANGE_TOMBSTONE


PUT = pb.Event.PUT
DELETE = pb.Event.DELETE


def parse_event(event: bytes) -> pb.Event:
    return pb.Event.FromString(event)


def value_of(kv: bytes) -> bytes:
    """The value of an encoded KeyValue."""
    value: bytes = pb.KeyValue.FromString(kv).value
    return value


def lease_of(kv: bytes) -> int:
    """The lease of an encoded KeyValue, 0 for none. It is the last field, so most KeyValues need no parsing."""
    # The field takes at most 11 bytes: its tag and a varint.
    if tags.KEY_VALUE_LEASE not in kv[-11:]:
        return 0
    lease: int = pb.KeyValue.FromString(kv).lease
    return lease
