"""Reads the metadata of an encoded KeyValue or of its brief, without parsing it.

    KeyValue   key | create_revision | mod_revision | version | value | lease
    brief      key | create_revision | mod_revision | version | place | lease       place: `r` key, size u32

A *brief* stands for a large KeyValue in requests that do not return its value. It is a valid KeyValue with one unknown
field, so all code that reads only metadata accepts both. The field `place` has the key of the history row (`r` in
storage.row_keys) that holds the whole KeyValue, and that KeyValue's size. A brief must never reach a client. The fields
are in this order, and only the value and the lease can be missing. Pure.
"""

from __future__ import annotations

from typing import Final

from storage import protobuf, tags

_VALUE: Final = tags.KEY_VALUE_VALUE[0]
_PLACE: Final = 7 << 3 | 2
_ROW_BYTES: Final = 13
_PLACE_BYTES: Final = 2 + _ROW_BYTES + 4
"""The size of a brief's `place` field, including its tag and length."""


def _number(kv: bytes, at: int) -> tuple[int, int]:
    """The varint after the tag at `at`, and the offset after it."""
    at += 1
    byte = kv[at]
    number = byte & 127
    shift = 7
    while byte > 127:
        at += 1
        byte = kv[at]
        number |= (byte & 127) << shift
        shift += 7
    return number, at + 1


def _key_end(kv: bytes) -> int:
    size, at = _number(kv, 0)
    return at + size


def _value_start(kv: bytes) -> int:
    """The offset of the value field (in a brief, the place field), or of where it would be."""
    at = _key_end(kv)
    left = 6  # three tags and three numbers: each ends with a byte below 128
    while left:
        if kv[at] < 128:
            left -= 1
        at += 1
    return at


def key_of(kv: bytes) -> bytes:
    size, at = _number(kv, 0)
    return kv[at : at + size]


def numbers_of(kv: bytes) -> tuple[int, int, int]:
    """The create_revision, mod_revision and version of a KeyValue or brief."""
    create, at = _number(kv, _key_end(kv))
    mod, at = _number(kv, at)
    return create, mod, _number(kv, at)[0]


def size_of(kv: bytes) -> int:
    """The size of the whole KeyValue, even if `kv` is only its brief."""
    at = _value_start(kv)
    if at == len(kv) or kv[at] != _PLACE:
        return len(kv)
    at += 2 + _ROW_BYTES
    return kv[at] | kv[at + 1] << 8 | kv[at + 2] << 16 | kv[at + 3] << 24


def place_of(kv: bytes) -> bytes:
    """The key of the `r` row that holds the whole KeyValue, if `kv` is a brief. Otherwise b""."""
    at = _value_start(kv)
    return kv[at + 2 : at + 2 + _ROW_BYTES] if at < len(kv) and kv[at] == _PLACE else b""


def _value_end(kv: bytes, start: int) -> int:
    if start == len(kv) or (kv[start] != _VALUE and kv[start] != _PLACE):
        return start
    size, at = _number(kv, start)
    return at + size


def without_value(kv: bytes) -> bytes:
    start = _value_start(kv)
    end = _value_end(kv, start)
    return kv[:start] if end == len(kv) else kv[:start] + kv[end:]


def description(kv: bytes, row: bytes) -> bytes:
    """The brief of `kv` without its key field. The engine stores it in the key's row, after the reference to a large
    KeyValue (storage.engine.references). `kv` is a whole KeyValue, and `row` is the key of its `r` row."""
    start = _value_start(kv)
    place = bytes([_PLACE, _PLACE_BYTES - 2]) + row + len(kv).to_bytes(4, "little")
    return b"".join([kv[_key_end(kv) : start], place, kv[_value_end(kv, start) :]])


def brief(key: bytes, described: bytes) -> bytes:
    """Build a brief from a key and the result of `description`."""
    return protobuf.field(tags.KEY_VALUE_KEY, key) + described
