"""What the JSON and YAML parsers make of a file: a tree whose scalars are the text as it was typed. Pure."""

from __future__ import annotations

import base64
import re
from typing import NamedTuple

DEPTH_MAX = 32
NODES_MAX = 20_000_000

BINARY_VALUE = "$base64"
"""The field name that marks a value that is not UTF-8, as in `{"$base64": "/w=="}`."""
BINARY_KEY = "$base64:"
"""The prefix that marks a key that is not UTF-8, as in `"$base64:/w=="`.

YAML has the tag `!!binary` for such keys and values.
"""

YAML_HEAD = '# Written by kvorumctl export. Keep the line "# end", which shows that the file is complete.'
YAML_END = "# end"

_NULL = ("null", "Null", "NULL", "~")
_BOOLEAN_OR_NUMBER = re.compile("true|True|TRUE|[0-9]+")
"""Matches the unquoted booleans and numbers that could be mistaken for base64."""


EXCERPT = "\0"
"""The placeholder for text from the file in a FileError's message. A caller can hide that text, as it may be secret."""


class FileError(ValueError):
    """The file cannot be imported. A `line` of 0 means the file as a whole.

    `excerpt` is text from the file, which replaces the placeholder EXCERPT in `problem`. It is kept apart because it
    may be part of a secret value: with_excerpt() gives the message without it.
    """

    def __init__(self, line: int, problem: str, excerpt: str = "") -> None:
        self._template = f"line {line}: {problem}" if line else problem
        self.excerpt = excerpt
        super().__init__(self.with_excerpt(excerpt))

    def with_excerpt(self, excerpt: str) -> str:
        """The message, with this text in place of the excerpt."""
        return self._template.replace(EXCERPT, excerpt)


class Scalar(NamedTuple):
    line: int
    text: str | bytes
    """The text of the scalar, or bytes if the file has marked it as binary."""
    is_unquoted: bool = False

    @property
    def is_null(self) -> bool:
        return self.is_unquoted and self.text in _NULL


class Items(NamedTuple):
    line: int
    items: list[Node]


class Map(NamedTuple):
    """A JSON object or a YAML mapping. `pairs` are in the file's order, and can repeat a key."""

    line: int
    pairs: list[tuple[Scalar, Node]]


Node = Scalar | Items | Map


class Document(NamedTuple):
    root: Node
    warnings: list[str]


def check_choice(first_lines: list[int], number: int | None, format: str) -> None:
    """Raise FileError unless `number` selects one of the documents that begin at `first_lines`.

    `number` counts from 1. None selects the only document.
    """
    count = len(first_lines)
    if not count:
        raise FileError(0, "the file is empty")
    if number is None and count > 1:
        choice = f"choose one with --document N, from 1 to {count}"
        raise FileError(first_lines[1], f"a second {format} document begins: {choice}")
    if number is not None and not 1 <= number <= count:
        raise FileError(0, f"there is no document {number}: the file has {count}")


class Limits:
    """Counts the nodes that a parser creates, and refuses a file that has too many or is nested too deeply."""

    def __init__(self) -> None:
        self._nodes = 0

    def add_node(self, line: int, depth: int, count: int = 1) -> None:
        self._nodes += count
        if depth > DEPTH_MAX:
            raise FileError(line, f"the file has more than {DEPTH_MAX} levels")
        if self._nodes > NODES_MAX:
            raise FileError(line, f"the file has more than {NODES_MAX:,} keys and values: split it")


def base64_field(scalar: Scalar) -> bytes:
    """Decode a field in base64.

    An unquoted null means b"", because Go writes a nil slice that way. Its four letters are also valid base64.
    """
    if scalar.is_null:
        return b""
    if scalar.is_unquoted and isinstance(scalar.text, str) and _BOOLEAN_OR_NUMBER.fullmatch(scalar.text):
        raise FileError(scalar.line, f"expected base64 in quotes, but found {EXCERPT}", scalar.text[:40])
    return from_base64(scalar.line, scalar.text)


def from_base64(line: int, text: str | bytes) -> bytes:
    """Decode base64, ignoring line breaks and spaces. Bytes are already decoded. Raises FileError for `line`."""
    if isinstance(text, bytes):
        return text
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise FileError(line, f"{EXCERPT} is not base64", repr(text[:40])) from None
