"""How a value is shown, compared and edited. Pure."""

from __future__ import annotations

import difflib
import json
import re
from typing import Literal, NamedTuple

from kvorum._shared.printable import printable

SHOWN_BYTES = 64 << 10
SHOWN_BINARY_BYTES = 8 << 10
COMPARED_LINES_MAX = 1000
JSON_DEPTH_MAX = 40
FORMS = ("text", "crlf", "hex")
"""How the text of an editor stands for a value. A browser turns every line break into CRLF."""

_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:"]+')
_CONTROL = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")


class Shown(NamedTuple):
    kind: Literal["JSON", "text", "binary"]
    lines: list[str]
    is_cut: bool


def _text(value: bytes) -> str | None:
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text


def shown(value: bytes) -> Shown:
    text = _text(value)
    if text is None:
        return Shown("binary", _hex_dump(value[:SHOWN_BINARY_BYTES]), len(value) > SHOWN_BINARY_BYTES)
    formatted = _formatted_json(text) if len(text) <= SHOWN_BYTES else None
    lines = [_visible(line) for line in (formatted or text[:SHOWN_BYTES]).split("\n")]
    return Shown("JSON" if formatted else "text", lines, len(text) > SHOWN_BYTES)


def preview(value: bytes, limit: int = 120) -> str:
    """One line. `value` may be cut after `limit` + 4 bytes."""
    text = value[: limit + 4].decode(errors="replace")
    if _CONTROL.search(text) or "\ufffd" in text[:-1] or (len(value) <= limit and "\ufffd" in text):
        return value[:16].hex(" ") + (" …" if len(value) > 16 else "")
    line = _visible(re.sub(r"\s*\n\s*", " ↵ ", value[:limit].decode(errors="ignore")))
    return f"{line}…" if len(value) > limit else line


def _visible(line: str) -> str:
    """Invisible characters, such as those that reverse the text, become escapes."""
    return "".join(char if char.isprintable() or char == "\t" else printable(char.encode()) for char in line)


def _hex_dump(value: bytes) -> list[str]:
    lines = []
    for offset in range(0, len(value), 16):
        row = value[offset : offset + 16]
        letters = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in row)
        lines.append(f"{offset:06x}  {row.hex(' '):47}  {letters}")
    return lines


def _formatted_json(text: str) -> str | None:
    """Only the spaces change. json.dumps() would respell numbers and drop duplicate keys."""
    try:
        if not isinstance(json.loads(text), dict | list):
            return None
    except (ValueError, RecursionError):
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


def difference(old: bytes | None, new: bytes | None) -> list[tuple[str, str]]:
    """The lines that differ, and some around them. Each has the kind "removed", "added", "same" or "note"."""
    before, after = (Shown("text", [], False) if value is None else shown(value) for value in (old, new))
    if old == new:
        return [("note", "The value is the same.")]
    lines = difflib.unified_diff(before.lines[:COMPARED_LINES_MAX], after.lines[:COMPARED_LINES_MAX], n=2, lineterm="")
    kinds = {"-": "removed", "+": "added", " ": "same"}
    rows = [(kinds[line[0]], line[1:]) if line[0] in kinds else ("note", "…") for line in list(lines)[3:]]
    if any(side.is_cut or len(side.lines) > COMPARED_LINES_MAX for side in (before, after)):
        return [*rows, ("note", "The value is large, so only its beginning is compared.")]
    return rows or [("note", "Only the spaces in the JSON differ.")]


def editable(value: bytes) -> tuple[str, str]:
    """The text for an editor, and its form."""
    text = _text(value)
    if text is not None and "\r" not in text:
        return text, "text"
    if text is not None and text.count("\r") == text.count("\n") == text.count("\r\n"):
        return text, "crlf"
    return "\n".join(value[offset : offset + 32].hex(" ", -2) for offset in range(0, len(value), 32)), "hex"


def edited(text: str, form: str) -> bytes:
    """Raises ValueError."""
    if form == "hex":
        return bytes.fromhex("".join(text.split()))
    text = text.replace("\r\n", "\n")
    return (text.replace("\n", "\r\n") if form == "crlf" else text).encode()
