"""Converts between a value and the text of the editor. Pure."""

from __future__ import annotations

import json
from typing import NoReturn

from kvorum.ctl.values.view import as_text

FORMS = ("text", "crlf", "hex")
"""The ways in which the editor's text can stand for a value: with LF, with CRLF, or as hexadecimal digits. The form
must be tracked, because a browser turns every line break into CRLF."""


def editable(value: bytes) -> tuple[str, str]:
    """The text with which the editor shows `value`, and the one of FORMS that the text is in."""
    text = as_text(value)
    if text is not None and "\r" not in text:
        return text, "text"
    if text is not None and text.count("\r") == text.count("\n") == text.count("\r\n"):
        return text, "crlf"
    return _hexadecimal(value), "hex"


def _hexadecimal(value: bytes) -> str:
    return "\n".join(value[offset : offset + 32].hex(" ", -2) for offset in range(0, len(value), 32))


def converted(text: str, form: str, wanted: str) -> tuple[str, str]:
    """Convert the editor's text from `form` to `wanted`, and return the new text and its form.

    Hexadecimal digits are converted to whichever form preserves their bytes, which can be "hex" again. Only a change
    between "text" and "crlf" changes the value. Raises ValueError for invalid hexadecimal digits.
    """
    if wanted == "hex":
        return _hexadecimal(edited(text, form)), wanted
    return editable(edited(text, form)) if form == "hex" else (text, wanted)


def broken_json(old: bytes, new: bytes) -> str:
    """Why `new` is not JSON, if `old` is a JSON object or array. Otherwise empty."""
    return _json_error(new) if old.lstrip().startswith((b"{", b"[")) and not _json_error(old) else ""


def _json_error(value: bytes) -> str:
    def refuse(word: str) -> NoReturn:
        raise ValueError(f"JSON has no {word}")

    try:
        json.loads(value.decode(), parse_int=str, parse_constant=refuse)
    except (ValueError, RecursionError) as error:
        return str(error)
    return ""


def edited(text: str, form: str) -> bytes:
    """The value that the editor's text stands for. Raises ValueError for invalid hexadecimal digits."""
    if form == "hex":
        return bytes.fromhex("".join(text.split()))
    text = text.replace("\r\n", "\n")
    return (text.replace("\n", "\r\n") if form == "crlf" else text).encode()
