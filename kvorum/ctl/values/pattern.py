"""Finds text in the lines of a name or a value, as grep does. Pure."""

from __future__ import annotations

import re
import string
from typing import NamedTuple

from kvorum._shared.printable import printable
from kvorum.ctl.values.view import character_start

LINE_BYTES = 200
"""The longest line that is shown whole. A longer one is shown only around its first match."""
CONTEXT_BYTES = 60

_CUT = "\\..."
_CONTROL = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f]")
_POSIX = {
    "[:alnum:]": "a-zA-Z0-9",
    "[:alpha:]": "a-zA-Z",
    "[:blank:]": r" \t",
    "[:cntrl:]": r"\x00-\x1f\x7f",
    "[:digit:]": "0-9",
    "[:graph:]": "!-~",
    "[:lower:]": "a-z",
    "[:print:]": " -~",
    "[:punct:]": re.escape(string.punctuation),
    "[:space:]": r"\s",
    "[:upper:]": "A-Z",
    "[:xdigit:]": "0-9a-fA-F",
}
_WORD_EDGES = {r"\<": r"\b(?=\w)", r"\>": r"\b(?<=\w)"}
_CLASS = re.compile(r"\[:\w+:\]|\[=[^\]]=\]|\[\.[^\]]\.\]")
_MEMBER = re.compile(rf"{_CLASS.pattern}|\\.|[^\]]")
_ESCAPE_OR_SET = re.compile(rf"\\.|\[\^?\]?(?:{_MEMBER.pattern})*+\]")
_RESERVED = {char: re.escape(char) for char in "[&|~"}
"""The escaped form of each character that can cause a FutureWarning inside a regular expression's `[...]`."""


class Excerpt(NamedTuple):
    """A match and the text on both sides of it, all made printable."""

    before: str
    match: str
    after: str


class Pattern:
    """A text or regular expression to search for in lines.

    The constructor raises ValueError if `text` has a line break, or is an invalid regular expression.
    """

    def __init__(self, text: bytes, *, ignore_case: bool = False, is_regex: bool = False) -> None:
        if b"\n" in text:
            raise ValueError("the text cannot have a line break, because each line is searched separately")
        source = _decode(text)
        # Two shortcuts for plain text: `_exact` is searched as bytes, and `_folded` rules out values without a match.
        self._exact = None if ignore_case or is_regex else text
        self._folded = None if is_regex else source.casefold()
        try:
            source = _ESCAPE_OR_SET.sub(_from_posix, source) if is_regex else re.escape(source)
            self._search = re.compile(source, re.IGNORECASE if ignore_case else 0).search
        except (re.error, OverflowError, RecursionError) as error:
            raise ValueError(f"invalid regular expression: {error}") from None

    def lines(self, raw: bytes) -> list[bytes]:
        """The lines of `raw` that match. An empty value is one empty line."""
        if (exact := self._exact) is not None:
            if raw.find(exact) < 0:
                return []
            if raw.find(b"\n") < 0:
                return [raw]
            return [line for line in raw.removesuffix(b"\n").split(b"\n") if exact in line]
        text = raw.decode("utf-8", "surrogateescape")
        if self._folded is not None and self._folded not in text.casefold():  # much faster than re.IGNORECASE
            return []
        if "\n" not in text:
            return [raw] if self._search(text) else []
        return list(map(_encode, filter(self._search, text.removesuffix("\n").split("\n"))))

    def shown(self, line: bytes) -> str:
        """A matching line as printable text, or its excerpt() if the line is long or has binary data."""
        if len(line) <= LINE_BYTES and not _CONTROL.search(line):
            return printable(line)
        return "".join(self.excerpt(line))

    def excerpt(self, line: bytes) -> Excerpt:
        """The first match in a line from lines(), with the text around it. That text ends at binary data."""
        start, end = self._span(line)
        end = character_start(line, start + LINE_BYTES) if end - start > LINE_BYTES else end
        context = CONTEXT_BYTES if len(line) > LINE_BYTES else LINE_BYTES
        before = _CONTROL.split(line[character_start(line, max(start - context, 0)) : start])[-1]
        after = _CONTROL.split(line[end : character_start(line, end + context)], 1)[0]
        return Excerpt(
            (_CUT if len(before) < start else "") + printable(before),
            printable(line[start:end]),
            printable(after) + (_CUT if end + len(after) < len(line) else ""),
        )

    def _span(self, line: bytes) -> tuple[int, int]:
        if self._exact is not None:
            start = line.index(self._exact)
            return start, start + len(self._exact)
        found = self._search(_decode(line))
        assert found is not None
        start = len(_encode(found.string[: found.start()]))
        return start, start + len(_encode(found[0]))


def _from_posix(found: re.Match[str]) -> str:
    """Translate an escape or a set that `grep -E` knows, and that Python would silently read as something else."""
    text = found[0]
    if not text.startswith("["):
        return _WORD_EDGES.get(text, text)
    if re.fullmatch(r"\[:\w+:\]", text) or any(name not in _POSIX for name in _CLASS.findall(text, 1)):
        raise re.error(f"{text} is not a character class such as [[:digit:]]")
    translations = _POSIX | _RESERVED
    return "[" + _MEMBER.sub(lambda member: translations.get(member[0], member[0]), text[1:])


def _decode(raw: bytes) -> str:
    return raw.decode("utf-8", "surrogateescape")


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
