"""Formats strings, durations, sizes, JSON and tables as Go does, because scripts parse etcdctl's output.
Strings and numbers are also parsed as Go parses them.

Pure: text in, text out.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum._shared import go_syntax
from kvorum._shared.printable import Spelling

SPACE = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
"""White space as Go defines it. Python's also includes the separators \\x1c to \\x1f."""

_ESCAPES = {7: "\\a", 8: "\\b", 12: "\\f", 10: "\\n", 13: "\\r", 9: "\\t", 11: "\\v", 34: '\\"', 92: "\\\\"}
_UNESCAPES = {"a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 92, '"': 34}
_ESCAPE = re.compile(r"\\(?:x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-7]{3}|.)", re.DOTALL)


def quote(raw: bytes) -> str:
    """Quote bytes as Go's %q does: in double quotes, with escapes for non-printable characters and invalid UTF-8."""
    return '"' + raw.decode("utf-8", "surrogateescape").translate(_QUOTED) + '"'


def _quoted(char: str) -> str:
    code = ord(char)
    if code in _ESCAPES:
        return _ESCAPES[code]
    if 0xDC80 <= code <= 0xDCFF:  # a byte that is not UTF-8, as "surrogateescape" has decoded it
        return f"\\x{code - 0xDC00:02x}"
    if char.isprintable():
        return char
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


_QUOTED = Spelling(_quoted)


def unquote(text: str) -> bytes:
    """Decode the text between the double quotes of a Go string.

    Raises:
      ValueError: an escape is unknown or names no character, or the text is not UTF-8. Go would replace such bytes.
    """
    require_utf8(text)

    def escape(match: re.Match[str]) -> str:
        what = match[0][1:]
        # \xNN and \NNN are single bytes. One above 127 becomes the surrogate that the final encode() turns into it.
        if what[0] == "x" and len(what) == 3:
            return chr(0xDC00 + int(what[1:], 16)) if int(what[1:], 16) > 127 else chr(int(what[1:], 16))
        if what[0] in "uU" and len(what) > 1:
            code = int(what[1:], 16)
            if code > 0x10FFFF or 0xD800 <= code <= 0xDFFF:
                raise ValueError(f"escape {match[0]} is not a character")
            return chr(code)
        if len(what) == 3 and int(what, 8) < 256:
            return chr(0xDC00 + int(what, 8)) if int(what, 8) > 127 else chr(int(what, 8))
        if what in _UNESCAPES:
            return chr(_UNESCAPES[what])
        raise ValueError(f"unknown escape {match[0]}")

    return _ESCAPE.sub(escape, text).encode("utf-8", "surrogateescape")


def require_utf8(text: str) -> None:
    """Raise ValueError if `text` was decoded from bytes that are not UTF-8."""
    if re.search("[\ud800-\udfff]", text):
        raise ValueError('it is not UTF-8; write such bytes as "\\xff"')


def integer(word: str, base: int) -> int:
    """Parse a signed 64-bit number as strconv.ParseInt does. With `base` 0, the prefix decides: 0x10 is 16, 010 is 8.

    Raises:
      ValueError: with Go's error text, which etcdctl prints.
    """
    try:
        number = go_syntax.integer(word, base)
    except ValueError:
        raise ValueError(f'strconv.ParseInt: parsing "{word}": invalid syntax') from None
    if not -(1 << 63) <= number < 1 << 63:
        raise ValueError(f'strconv.ParseInt: parsing "{word}": value out of range')
    return number


def hexed(raw: bytes) -> str:
    """Format bytes for --hex, each as \\xNN."""
    return "\\x" + raw.hex(" ").replace(" ", "\\x") if raw else ""


def duration(nanoseconds: int) -> str:
    """Format like Go's time.Duration: 1.677376ms, 5.00094939s, 1m2s."""
    if nanoseconds == 0:
        return "0s"
    for unit, size in (("ns", 1), ("µs", 1000), ("ms", 1000_000)):
        if nanoseconds < 1000 * size:
            return _decimal(nanoseconds, size) + unit
    minutes, rest = divmod(nanoseconds, 60 * 10**9)
    hours, minutes = divmod(minutes, 60)
    text = _decimal(rest, 10**9) + "s"
    if hours or minutes:
        text = f"{minutes}m" + text
    return f"{hours}h" + text if hours else text


def _decimal(number: int, size: int) -> str:
    whole, part = divmod(number, size)
    digits = f"{part:0{len(str(size)) - 1}d}".rstrip("0") if size > 1 else ""
    return f"{whole}.{digits}" if digits else str(whole)


def size(count: int) -> str:
    """Format a byte count in powers of 1000, with one decimal for values below 10: 20 kB, 2.1 GB."""
    if count < 10:
        return f"{count} B"
    value = float(count)
    unit = 0
    while value >= 1000 and unit < 6:
        value /= 1000
        unit += 1
    value = int(value * 10 + 0.5) / 10
    return f"{value:.{1 if value < 10 else 0}f} {('B', 'kB', 'MB', 'GB', 'TB', 'PB', 'EB')[unit]}"


def as_json(message: Message) -> dict[str, object]:
    """The message as Go's encoding/json writes it: fields by their proto names, without zero values; all integers as
    numbers; bytes in base64; a oneof under the name of its Go field."""
    found: dict[str, object] = {}
    for field, content in message.ListFields():
        name, convert = _json_field(field)
        found[name] = content if convert is None else convert(content)
    return found


@cache
def _json_field(field: FieldDescriptor) -> tuple[str, Callable[[Any], object] | None]:
    """The name of a field in JSON, and the function that converts its content, if that needs one."""
    convert = _JSON_CONVERSIONS.get(field.type)
    if isinstance(field.default_value, list):  # it is repeated; only newer releases of protobuf have `is_repeated`
        return field.name, list if convert is None else lambda items: list(map(convert, items))
    if (oneof := field.containing_oneof) is not None:
        name = oneof.name.title().replace("_", "")
        return name, lambda content: {field.name: content if convert is None else convert(content)}
    return field.name, convert


_JSON_CONVERSIONS: dict[int, Callable[[Any], object]] = {
    FieldDescriptor.TYPE_MESSAGE: as_json,
    FieldDescriptor.TYPE_BYTES: lambda raw: binascii.b2a_base64(raw, newline=False).decode(),
}


def dumps(value: object) -> str:
    """Compact JSON on one line, like Go's json.Marshal."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """A table with borders. The header is centred and in capitals, the cells are aligned to the right."""
    widths = [max(len(cell) for cell in column) for column in zip(header, *rows, strict=True)]
    line = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    titles = []
    for title, width in zip(header, widths, strict=True):
        left = (width - len(title)) // 2
        titles.append(" " * left + title.upper() + " " * (width - len(title) - left))
    lines = [line, "| " + " | ".join(titles) + " |", line]
    lines += [
        "| " + " | ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True)) + " |" for row in rows
    ]
    return "\n".join([*lines, line])


def alarm_name(alarm: pb.AlarmMember) -> str:
    return pb.AlarmType.Name(alarm.alarm) if alarm.alarm in pb.AlarmType.values() else str(alarm.alarm)


def alarm(alarm: pb.AlarmMember) -> str:
    """An alarm as etcdctl prints it: protobuf's text format, with its trailing space."""
    member = f"memberID:{alarm.memberID} " if alarm.memberID else ""
    return f"{member}alarm:{alarm_name(alarm)} "
