"""Converts between a value and the text of the editor. Pure."""

from __future__ import annotations

from kvorum._shared.values.view import as_text

FORMS = ("text", "crlf", "hex")
"""How the text of an editor stands for a value. A browser turns every line break into CRLF."""


def editable(value: bytes) -> tuple[str, str]:
    """The text for an editor, and its form."""
    text = as_text(value)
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
