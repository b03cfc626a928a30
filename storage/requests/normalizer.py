"""Defines what the bytes of a request mean, by rewriting them in protobuf's canonical form.

    any encoding ──normalize──▶ fields in order and once each, shortest varints, no defaults, no unknown fields

Protobuf parsers agree on the canonical form, and on little else: they limit the padding of tags and lengths
differently, and so do the versions and backends of Python's library. So the library sees only this module's output
(storage.state.methods). The rules are those of Go's library, which etcd uses, and they are part of the log format:

  - Every varint can have up to 10 bytes. An enum or a uint32 keeps the low 32 bits, and any bool but 0 is true.
  - The last of a repeated scalar wins, and repeated messages are merged. A field of a oneof clears the others.
  - A field with an unknown number or the wrong wire type is skipped, and so is a group.
  - A string must be valid UTF-8.

Two rules differ from Go's, because earlier releases apply them and may have acknowledged such writes, or may still be
members: the excess bits of a varint's tenth byte are ignored, and messages nest at most DEPTH_MAX deep. Pure.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from kvorum import errors
from storage.protobuf import varint

DEPTH_MAX: Final = 100
"""How deep messages can nest. A nested transaction takes two levels."""
_FIELD_NUMBER_MAX: Final = (1 << 29) - 1
_UINT32: Final = 0xFFFFFFFF

_VARINT: Final = 0
_FIXED64: Final = 1
_DELIMITED: Final = 2
_GROUP: Final = 3
_GROUP_END: Final = 4
_FIXED32: Final = 5

_BOOL: Final[int] = FieldDescriptor.TYPE_BOOL
_ENUM: Final[int] = FieldDescriptor.TYPE_ENUM
_UNSIGNED32: Final[int] = FieldDescriptor.TYPE_UINT32
_STRING: Final[int] = FieldDescriptor.TYPE_STRING
_WIRE_TYPES: Final[dict[int, int]] = {
    _BOOL: _VARINT,
    _ENUM: _VARINT,
    _UNSIGNED32: _VARINT,
    FieldDescriptor.TYPE_INT64: _VARINT,
    FieldDescriptor.TYPE_UINT64: _VARINT,
    _STRING: _DELIMITED,
    FieldDescriptor.TYPE_BYTES: _DELIMITED,
    FieldDescriptor.TYPE_MESSAGE: _DELIMITED,
}
"""The wire type of each field type that requests use."""
_UNKNOWN: Final = _FIELD_NUMBER_MAX + 1
"""The key under which a message's unknown fields are collected. It sorts last, where the library writes them."""


class _Field:
    """The schema of one protobuf field. `oneof` has the numbers of all fields in its oneof. `fields` are those of its
    type, if that is a message."""

    def __init__(self, field: Any) -> None:
        self.type: int = field.type
        self.wire_type = _WIRE_TYPES[self.type]
        self.repeated: bool = field.is_repeated if hasattr(field, "is_repeated") else field.label == 3  # protobuf 5
        self.tag = varint(field.number << 3 | (_DELIMITED if self.repeated else self.wire_type))
        self.oneof: list[int] = (
            [each.number for each in field.containing_oneof.fields] if field.containing_oneof else []
        )
        self.fields = None if field.message_type is None else _fields_of(field.message_type)


_SCHEMAS: Final[dict[Any, dict[int, _Field]]] = {}


def _fields_of(descriptor: Any) -> dict[int, _Field]:
    fields = _SCHEMAS.get(descriptor)
    if fields is None:
        fields = _SCHEMAS[descriptor] = {}  # before it is filled, because a message can contain itself
        for field in descriptor.fields:
            fields[field.number] = _Field(field)
    return fields


def normalize(kind: Any, payload: bytes, keep_unknown: bool = False) -> bytes:
    """Return the canonical form of a message of the protobuf class `kind`:
    `payload` itself if it has that form. Raises Malformed.

    `keep_unknown` retains fields with unknown numbers, also in their shortest form. Applying an entry needs that,
    because members store some messages whole, such as a member's published attributes with fields of a later release.
    """
    fields = _fields_of(kind.DESCRIPTOR)
    values: dict[int, Any] = {}
    _Reader(payload, keep_unknown).message(fields, values, len(payload), 0)
    canonical = _encoded(fields, values)
    return payload if canonical == payload else canonical


class _Reader:
    """Parses a payload in any valid encoding. A method that takes `end` does not read beyond that offset.

    A message is read into a dictionary by field number. A value is an unsigned int, bytes, the dictionary of a message,
    or for a repeated field the list of its encoded elements.
    """

    def __init__(self, data: bytes, keep_unknown: bool) -> None:
        self._data = data
        self._at = 0
        self._keep_unknown = keep_unknown

    def message(self, fields: dict[int, _Field], values: dict[int, Any], end: int, depth: int) -> None:
        """Read one message with the schema `fields`, and merge it into `values`. A field with the wrong wire type is
        skipped. `depth` is the number of enclosing messages."""
        if depth > DEPTH_MAX:
            raise errors.Malformed
        while self._at < end:
            tag = self._varint(end)
            number = tag >> 3
            wire_type = tag & 7
            if not 0 < number <= _FIELD_NUMBER_MAX:
                raise errors.Malformed
            field = fields.get(number)
            if field is None:
                unknown = self._skip(tag, end)
                if unknown and self._keep_unknown:
                    values.setdefault(_UNKNOWN, []).append(varint(tag) + unknown)
            elif field.repeated and wire_type in (field.wire_type, _DELIMITED):
                self._elements(field, wire_type, values.setdefault(number, []), end, depth)
            elif wire_type == field.wire_type:
                # Setting a field of a oneof clears the others.
                for other in field.oneof:
                    if other != number and other in values:
                        del values[other]
                if field.fields is not None:
                    self.message(field.fields, values.setdefault(number, {}), self._field_end(end), depth + 1)
                elif wire_type == _VARINT:
                    values[number] = self._number(field, end)
                else:
                    values[number] = self._text(field, end)
            else:
                self._skip(tag, end)

    def _elements(self, field: _Field, wire_type: int, elements: list[bytes], end: int, depth: int) -> None:
        """Append one element of a repeated field, or all of a packed run."""
        if wire_type == _VARINT:
            elements.append(varint(self._number(field, end)))
        elif field.wire_type == _VARINT:
            stop = self._field_end(end)
            while self._at < stop:
                elements.append(varint(self._number(field, stop)))
        elif field.fields is None:
            elements.append(self._text(field, end))
        else:
            values: dict[int, Any] = {}
            self.message(field.fields, values, self._field_end(end), depth + 1)
            elements.append(_encoded(field.fields, values))

    def _number(self, field: _Field, end: int) -> int:
        number = self._varint(end)
        if field.type == _BOOL:
            return min(number, 1)
        if field.type in (_ENUM, _UNSIGNED32):
            number &= _UINT32
            if field.type == _ENUM and number >> 31:
                number |= _UINT32 << 32  # a negative enum is encoded like an int64
        return number

    def _text(self, field: _Field, end: int) -> bytes:
        text = self._until(self._field_end(end), end)
        if field.type == _STRING:
            try:
                text.decode()
            except UnicodeDecodeError:
                raise errors.Malformed from None
        return text

    def _skip(self, tag: int, end: int) -> bytes:
        """Read the value that follows `tag`. Returns its shortest encoding, or b"" for a group."""
        if tag & 7 != _GROUP:
            return self._value(tag & 7, end)
        # The field numbers of the open groups. Each must be closed by an end tag with the same number.
        groups = [tag >> 3]
        while groups:
            tag = self._varint(end)
            if tag & 7 == _GROUP:
                groups.append(tag >> 3)
            elif tag & 7 != _GROUP_END:
                self._value(tag & 7, end)
            elif groups.pop() != tag >> 3:
                raise errors.Malformed
        return b""

    def _value(self, wire_type: int, end: int) -> bytes:
        if wire_type == _VARINT:
            return varint(self._varint(end))
        if wire_type == _DELIMITED:
            body = self._until(self._field_end(end), end)
            return varint(len(body)) + body
        if wire_type in (_FIXED64, _FIXED32):
            return self._until(self._at + (8 if wire_type == _FIXED64 else 4), end)
        raise errors.Malformed

    def _varint(self, end: int) -> int:
        data = self._data
        at = self._at
        number = 0
        shift = 0
        while at < end and shift < 64:
            byte = data[at]
            number |= (byte & (127 if shift < 63 else 1)) << shift
            at = at + 1
            shift = shift + 7
            if byte < 128:
                self._at = at
                return number
        raise errors.Malformed

    def _field_end(self, end: int) -> int:
        """Read the length of a length-delimited field, and return where the field ends."""
        length = self._varint(end)
        if length > end - self._at:
            raise errors.Malformed
        return self._at + length

    def _until(self, stop: int, end: int) -> bytes:
        if stop > end:
            raise errors.Malformed
        start = self._at
        self._at = stop
        return self._data[start:stop]


def _encoded(fields: dict[int, _Field], values: dict[int, Any]) -> bytes:
    """The canonical encoding of a message that _Reader has read into `values`."""
    parts: list[bytes] = []
    for number in sorted(values):
        value = values[number]
        if number == _UNKNOWN:
            parts += value
            continue
        field = fields[number]
        if field.repeated and field.wire_type == _DELIMITED:
            for element in value:
                _append(parts, field.tag, element)
        elif field.fields is not None:
            _append(parts, field.tag, _encoded(field.fields, value))
        # A default value is omitted, except in a oneof, where it says which field is set.
        elif not value and not field.oneof:
            continue
        elif field.repeated:
            _append(parts, field.tag, b"".join(value))
        elif field.wire_type == _DELIMITED:
            _append(parts, field.tag, value)
        else:
            parts.append(field.tag + varint(value))
    return b"".join(parts)


def _append(parts: list[bytes], tag: bytes, body: bytes) -> None:
    parts.append(tag + varint(len(body)))
    parts.append(body)
