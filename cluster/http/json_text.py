"""Converts an encoded protobuf message to JSON in steps of bounded cost. The text is that of kvorum/json_codec.py.

    a large message ──▶ runs of at most SLICE_BYTES, by field ──▶ the text of each run, in the order of the fields
                            └─ a single larger message: the same again

A single large value is one step, because base64 takes a millisecond for a megabyte. Pure.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvorum.json_codec import Field, is_repeated, text_of

SLICE_BYTES = 8 << 10
"""At most about 500 keys, which take a millisecond."""
_VARINT, _FIXED64, _DELIMITED = 0, 1, 2

Run = tuple[int, int, int]
"""Where adjacent records of one field begin, where the payload of the first begins, and where they end."""


def slices(data: bytes, kind: type[Message], start: int, end: int) -> Iterator[bytes]:
    """Yield the text of the message data[start:end], after each step what that has added."""
    if end - start <= SLICE_BYTES:
        yield text_of(kind.FromString(data[start:end])).encode()
        return
    runs = yield from _runs(data, start, end)
    comma = b""
    yield b"{"
    for number in sorted(runs.keys() & kind.DESCRIPTOR.fields_by_number.keys()):
        field = kind.DESCRIPTOR.fields_by_number[number]
        head = comma + b'"%s":' % field.name.encode()
        if (yield from (_list if is_repeated(field) else _single)(data, kind, field, runs[number], head)):
            comma = b","
    yield b"}"


def _runs(data: bytes, at: int, end: int) -> Generator[bytes, None, dict[int, list[Run]]]:
    runs: dict[int, list[Run]] = {}
    while at < end:
        start, tag, payload = at, data[at], 0
        while at < end and data[at] == tag:
            full_tag, body = (tag, at + 1) if tag < 0x80 else _varint(data, at)
            if full_tag & 7 == _DELIMITED:
                length, body = _varint(data, body)
            elif full_tag & 7 == _VARINT:
                length = _varint(data, body)[1] - body
            else:
                length = 8 if full_tag & 7 == _FIXED64 else 4
            if payload and body + length - start > SLICE_BYTES:
                break
            payload, at = payload or body, body + length
            if tag >= 0x80:  # the first byte does not tell such fields apart
                break
        runs.setdefault(full_tag >> 3, []).append((start, payload, at))
        yield b""
    return runs


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Its value and its end."""
    value = shift = 0
    while data[at] >= 0x80:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def _is_large_message(field: Field, run: Run) -> bool:
    return field.message_type is not None and run[2] - run[0] > SLICE_BYTES


def _value(records: bytes, kind: type[Message]) -> bytes:
    """The text of the only field in these records, without its name. Empty if the field has its default value."""
    text = text_of(kind.FromString(records))
    return text[text.index(":") + 1 : -1].encode() if text != "{}" else b""


def _single(
    data: bytes, kind: type[Message], field: Field, runs: list[Run], head: bytes
) -> Generator[bytes, None, bool]:
    """Returns whether the field has a text."""
    if len(runs) == 1 and _is_large_message(field, runs[0]):
        yield head
        yield from slices(data, GetMessageClass(field.message_type), *runs[0][1:])
        return True
    value = _value(b"".join([data[start:end] for start, _, end in runs]), kind)
    yield value and head + value
    return bool(value)


def _list(data: bytes, kind: type[Message], field: Field, runs: list[Run], head: bytes) -> Generator[bytes, None, bool]:
    before = head + b"["
    for run in runs:
        if _is_large_message(field, run):
            yield before
            yield from slices(data, GetMessageClass(field.message_type), *run[1:])
        elif value := _value(data[run[0] : run[2]], kind):
            yield before + value[1:-1]
        else:
            continue
        before = b","
    if before == b",":
        yield b"]"
    return before == b","
