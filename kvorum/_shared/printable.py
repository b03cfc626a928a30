"""Converts keys and values to text that is safe to write to a terminal or a log. Pure."""

from __future__ import annotations

from collections.abc import Callable

_SHORT = {"\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_REMEMBERED_MAX = 8192


class Spelling(dict[int, str]):
    """A table for str.translate, which asks `spell` for a character and remembers the first _REMEMBERED_MAX results."""

    def __init__(self, spell: Callable[[str], str]) -> None:
        self._spell = spell

    def __missing__(self, code: int) -> str:
        spelled = self._spell(chr(code))
        if len(self) < _REMEMBERED_MAX:
            self[code] = spelled
        return spelled


def printable(raw: bytes, limit: int | None = None) -> str:
    r"""Return `raw` as one line of text without control characters. Different inputs give different results.

    Printable UTF-8 is unchanged, except that a backslash is doubled. Control characters, invisible characters such as
    bidirectional overrides, and invalid UTF-8 become `\n`, `\r`, `\t`, `\xNN` (a byte), `\uNNNN` or `\UNNNNNNNN`, which
    bash's `$'...'` understands. With `limit`, only that many bytes are shown, followed by `\...` if there are more.
    """
    if limit is not None and len(raw) > limit:
        end = limit
        while end > max(limit - 3, 0) and raw[end] & 0xC0 == 0x80:  # do not split a character
            end -= 1
        return printable(raw[:end]) + "\\..."
    text = raw.decode("utf-8", "surrogateescape")
    if text.isprintable() and "\\" not in text:
        return text
    return text.translate(_ESCAPED)


def _escaped(char: str) -> str:
    if char in _SHORT:
        return _SHORT[char]
    if char.isprintable():
        return char
    code = ord(char)
    if code < 0x80 or 0xDC80 <= code <= 0xDCFF:  # the second range holds the bytes that are not UTF-8
        return f"\\x{code & 0xFF:02x}"
    return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"


_ESCAPED = Spelling(_escaped)
