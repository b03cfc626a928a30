r"""Shows a value of Kubernetes' API server as a tree of numbered protobuf fields, without its schema.

    "k8s\0"   1 { 1: apiVersion  2: kind }   2 { 1 { 1: name  3: namespace ... } ... }   3: encoding   4: media type

Protobuf does not say whether a field is a string, a message or bytes, so the tree guesses. A wrong guess hides no
content. Pure.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from kvorum._shared import varint

MAGIC = b"k8s\0"
BYTES_MAX = 256 << 10
LINES_MAX = 10_000
DEPTH_MAX = 20
HEX_BYTES_PER_LINE = 32

_VARINT = 0
_DELIMITED = 2
_FIXED_BYTES = {1: 8, 5: 4}
_LAYOUT = str.maketrans("", "", "\n\r\t")


class _Field(NamedTuple):
    number: int
    content: int | bytes
    is_cut: bool = False


def title(value: bytes) -> str | None:
    """The title of a Kubernetes object, such as "Pod shop/web-0 (v1)", or None for any other value.

    The beginning of the value is enough.
    """
    if not value.startswith(MAGIC):
        return None
    envelope = value[len(MAGIC) : 1024]
    version = _text_at(envelope, 1, 1)
    kind = _text_at(envelope, 1, 2)
    if not version or not kind:
        return None
    name = _text_at(envelope, 2, 1, 1)
    if namespace := _text_at(envelope, 2, 1, 3):
        name = f"{namespace}/{name}"
    return f"{kind} {name} ({version})" if name else f"{kind} ({version})"


def tree(value: bytes) -> str | None:
    """The title and all fields. None if the value is not Kubernetes', does not parse, or exceeds a limit."""
    heading = title(value)
    if heading is None or len(value) > BYTES_MAX:
        return None
    fields = _message(value[len(MAGIC) :])
    lines = list(islice(_lines(fields, 0), LINES_MAX + 1))
    return "\n".join([heading, *lines]) if 0 < len(lines) <= LINES_MAX else None


def _text_at(raw: bytes, *path: int) -> str:
    """The string in the protobuf message `raw` at `path`, which has a field number for each level. "" if there is none.

    Kubernetes writes fields in the order of their numbers, so field N is looked for only among the first N.
    """
    try:
        for number in path:
            field = next((one for one in islice(_fields(raw), number) if one.number == number), None)
            if field is None or isinstance(field.content, int):
                return ""
            raw = field.content
            ending = "…" if field.is_cut else ""
        text = raw.decode()
    except ValueError:
        return ""
    return text + ending if text.isprintable() else ""


def _lines(fields: list[_Field], depth: int) -> Iterator[str]:
    """Yield the indented lines for `fields`. Bytes are shown as a nested message, as quoted text or in hexadecimal."""
    indent = "  " * depth
    for number, content, _ in fields:
        if isinstance(content, int):
            yield f"{indent}{number}: {content}"
            continue
        text = _text(content)
        may_be_message = text is None or text.startswith("\n")  # a line feed is also the tag of field 1
        if may_be_message and depth < DEPTH_MAX and (inner := _message(content)):
            yield f"{indent}{number} {{"
            yield from _lines(inner, depth + 1)
            yield f"{indent}}}"
            continue
        label = f"{indent}{number}: "
        pieces = _hex_lines(content) if text is None else _quoted_lines(text)
        for piece in pieces:
            yield label + piece
            label = " " * len(label)


def _text(raw: bytes) -> str | None:
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        return None
    return text if min(text.translate(_LAYOUT), default=" ") >= " " else None


def _quoted_lines(text: str) -> Iterator[str]:
    return (json.dumps(line, ensure_ascii=False) for line in text.splitlines(keepends=True) or [""])


def _hex_lines(raw: bytes) -> Iterator[str]:
    for start in range(0, len(raw), HEX_BYTES_PER_LINE):
        yield f"<{raw[start : start + HEX_BYTES_PER_LINE].hex(' ')}>"


def _message(raw: bytes) -> list[_Field]:
    """The fields of a protobuf message, or an empty list if `raw` is not a whole message.

    Stops after LINES_MAX + 1 fields.
    """
    try:
        fields = list(islice(_fields(raw), LINES_MAX + 1))
    except ValueError:
        return []
    return [] if fields and fields[-1].is_cut else fields


def _fields(raw: bytes) -> Iterator[_Field]:
    """Yield the fields of a protobuf message. Raises ValueError where `raw` is not protobuf."""
    offset = 0
    while offset < len(raw):
        tag, offset = varint.read(raw, offset)
        number, wire_type = divmod(tag, 8)
        if not 0 < number < 1 << 29:
            raise ValueError("invalid field number")
        if wire_type == _VARINT:
            integer, offset = varint.read(raw, offset)
            yield _Field(number, integer - (1 << 64) if integer >> 63 else integer)
            continue
        if wire_type == _DELIMITED:
            length, offset = varint.read(raw, offset)
        elif wire_type in _FIXED_BYTES:
            length = _FIXED_BYTES[wire_type]
        else:
            raise ValueError("invalid wire type")
        yield _Field(number, raw[offset : offset + length], offset + length > len(raw))
        offset += length
