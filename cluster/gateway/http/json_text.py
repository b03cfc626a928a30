"""Converts an encoded protobuf message to JSON in steps of bounded cost. The text is that of
cluster/gateway/http/json_codec.py.

    a large message ──▶ runs of at most SLICE_BYTES, by field ──▶ the text of each run, in the order of the fields
                            └─ a single larger message: the same again

Lists of KeyValues are converted in C. A single large value is one step, because base64 takes a millisecond for a
megabyte. Pure.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import NamedTuple

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from cluster.gateway.http.json_codec import Field, is_repeated, text_of
from kvorum._shared import varint
from kvorum.etcd_pb2 import KeyValue
from native import edge

SLICE_BYTES = 8 << 10
"""The encoded bytes that one step converts. That is a few hundred small messages, or a millisecond or two."""
KEY_VALUES_BYTES = 64 << 10
"""How much JSON text the C converter of KeyValues writes in one step."""
_VARINT = 0
_FIXED64 = 1
_DELIMITED = 2


class Run(NamedTuple):
    """Adjacent records of one protobuf field, as offsets in the data. The first record's value begins at `payload`."""

    start: int
    payload: int
    end: int
    text: bytes = b""
    """The JSON text of the records if C has converted them; otherwise empty."""


def slices(data: bytes, kind: type[Message], start: int, end: int) -> Iterator[bytes]:
    """Convert the message data[start:end] to JSON in steps, and yield the text that each step adds, if any."""
    if end - start <= SLICE_BYTES:
        yield text_of(kind.FromString(data[start:end])).encode()
        return
    runs = yield from _runs(data, kind, start, end)
    comma = b""
    yield b"{"
    for number in sorted(runs.keys() & kind.DESCRIPTOR.fields_by_number.keys()):
        field = kind.DESCRIPTOR.fields_by_number[number]
        head = comma + b'"%s":' % field.name.encode()
        if (yield from (_list if is_repeated(field) else _single)(data, kind, field, runs[number], head)):
            comma = b","
    yield b"}"


def _runs(data: bytes, kind: type[Message], at: int, end: int) -> Generator[bytes, None, dict[int, list[Run]]]:
    """Split the message data[at:end] into runs, and return those of each field, by field number.

    It yields b"" after each run, so that the caller can end its step there.
    """
    runs: dict[int, list[Run]] = {}
    fields = kind.DESCRIPTOR.fields
    # The fields that are lists of KeyValues. C converts their records at once; other runs are only delimited here.
    kv_lists = [one.number for one in fields if one.message_type is KeyValue.DESCRIPTOR and is_repeated(one)]
    while at < end:
        number = varint.read(data, at)[0] >> 3
        text, after = edge.json_key_values(data, at, end, KEY_VALUES_BYTES) if number in kv_lists else (b"", at)
        run = Run(at, at, after, text) if text else _run(data, at, end)
        runs.setdefault(number, []).append(run)
        at = run.end
        yield b""
    return runs


def _run(data: bytes, start: int, end: int) -> Run:
    """The run that begins at `start`: one record, and the following ones of the same field up to SLICE_BYTES."""
    at = start
    payload = 0
    first_tag = varint.read(data, start)[0]
    while at < end:
        tag, body = varint.read(data, at)
        if tag & 7 == _DELIMITED:
            length, body = varint.read(data, body)
        elif tag & 7 == _VARINT:
            length = varint.read(data, body)[1] - body
        else:
            length = 8 if tag & 7 == _FIXED64 else 4
        # `payload` is 0 at the first record, which belongs to the run whatever its size.
        if payload and (tag != first_tag or body + length - start > SLICE_BYTES):
            break
        payload = payload or body
        at = body + length
    return Run(start, payload, at)


def _is_large_message(field: Field, run: Run) -> bool:
    return field.message_type is not None and run.end - run.start > SLICE_BYTES


def _value(records: bytes, kind: type[Message]) -> bytes:
    """The text of the only field in these records, without its name. Empty if the field has its default value."""
    text = text_of(kind.FromString(records))
    return text[text.index(":") + 1 : -1].encode() if text != "{}" else b""


def _single(
    data: bytes, kind: type[Message], field: Field, runs: list[Run], head: bytes
) -> Generator[bytes, None, bool]:
    """Yield `head` and the JSON text of a non-repeated field. Returns False, without any text, for a default value."""
    if len(runs) == 1 and _is_large_message(field, runs[0]):
        yield head
        yield from slices(data, GetMessageClass(field.message_type), runs[0].payload, runs[0].end)
        return True
    value = _value(b"".join([data[run.start : run.end] for run in runs]), kind)
    yield value and head + value
    return bool(value)


def _list(data: bytes, kind: type[Message], field: Field, runs: list[Run], head: bytes) -> Generator[bytes, None, bool]:
    """Yield `head` and the JSON array of a repeated field. Returns False, without any text, if it has no items."""
    before = head + b"["  # the text before the next item; a comma once an item was written
    runs.reverse()
    while runs:
        run = runs.pop()  # its text is needed only once
        if run.text:
            yield before + run.text
        elif _is_large_message(field, run):
            yield before
            yield from slices(data, GetMessageClass(field.message_type), run.payload, run.end)
        elif value := _value(data[run.start : run.end], kind):
            yield before + value[1:-1]
        else:
            continue
        before = b","
    if before == b",":
        yield b"]"
    return before == b","
