"""Turns a value into text without control characters. Pure."""

from __future__ import annotations

import json
import re
from typing import NamedTuple

from kvorum._shared.printable import Spelling, printable
from kvorum.ctl.values import kubernetes

SHOWN_BYTES = 64 << 10
SHOWN_BINARY_BYTES = 8 << 10
JSON_DEPTH_MAX = 40

_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:"]+')
_CONTROL = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
_VISIBLE = Spelling(lambda char: char if char.isprintable() or char == "\t" else printable(char.encode()))


class Shown(NamedTuple):
    kind: str
    """How the value is shown: "text", "binary", or the kind of a Structure."""
    lines: list[str]
    is_cut: bool


class Structure(NamedTuple):
    """A value in a known format, such as JSON, formatted with one field per line. `kind` names the format.

    Values that differ only in layout have the same `text`.
    """

    kind: str
    text: str


def as_text(value: bytes) -> str | None:
    """The value decoded as UTF-8, or None if it is binary."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text


def structure(value: bytes) -> Structure | None:
    """The value formatted as Kubernetes protobuf or JSON. None if it is large, or in neither format."""
    if tree := kubernetes.tree(value):
        return Structure("Kubernetes protobuf", tree)
    text = as_text(value) if value.lstrip().startswith((b"{", b"[")) else None
    formatted = _formatted_json(text) if text and len(text) <= SHOWN_BYTES else None
    return Structure("JSON", formatted) if formatted else None


def shown(value: bytes) -> Shown:
    if found := structure(value):
        return Shown(found.kind, [_visible(line) for line in found.text.split("\n")], False)
    text = as_text(value)
    if text is None:
        return Shown("binary", _hex_dump(value[:SHOWN_BINARY_BYTES]), len(value) > SHOWN_BINARY_BYTES)
    return Shown("text", [_visible(line) for line in text[:SHOWN_BYTES].split("\n")], len(text) > SHOWN_BYTES)


def preview(value: bytes, limit: int = 120) -> str:
    """A summary of the value in one line. The caller may pass only its first `limit` + 4 bytes."""
    if title := kubernetes.title(value):
        return f"{title[:limit]}…" if len(title) > limit else title
    text = value[: limit + 4].decode(errors="replace")
    # Show binary data in hexadecimal. In a long value, an invalid last character may only have been cut by the slice.
    if _CONTROL.search(text) or "\ufffd" in text[:-1] or (len(value) <= limit and "\ufffd" in text):
        return value[:16].hex(" ") + (" …" if len(value) > 16 else "")
    line = _visible(re.sub(r"\s*\n\s*", " ↵ ", value[:limit].decode(errors="ignore")))
    return f"{line}…" if len(value) > limit else line


def character_start(value: bytes, index: int) -> int:
    """The start of the UTF-8 character that contains the byte at `index`."""
    lowest = max(index - 3, 0)
    while lowest < index < len(value) and value[index] & 0xC0 == 0x80:
        index -= 1
    return index


def _visible(line: str) -> str:
    """The line with escapes in place of invisible characters, such as those that reverse the text."""
    return line.translate(_VISIBLE)


def _hex_dump(value: bytes) -> list[str]:
    lines = []
    for offset in range(0, len(value), 16):
        row = value[offset : offset + 16]
        letters = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in row)
        lines.append(f"{offset:06x}  {row.hex(' '):47}  {letters}")
    return lines


def _formatted_json(text: str) -> str | None:
    """A JSON object or array with indentation, or None if `text` is neither or is nested too deeply.

    Only the spaces change. json.dumps() would respell numbers and drop duplicate keys.
    """
    try:
        if not isinstance(json.loads(text), dict | list):
            return None
    except ValueError, RecursionError:
        return None
    parts = []
    depth = 0
    for token in _JSON_TOKEN.findall(text):
        if token in ("{", "["):
            depth += 1
        elif token in ("}", "]"):
            depth -= 1
            parts.append("\n" + "  " * depth)
        if depth > JSON_DEPTH_MAX:
            return None
        parts.append(": " if token == ":" else token)
        if token in ("{", "[", ","):
            parts.append("\n" + "  " * depth)
    return "".join(parts)
