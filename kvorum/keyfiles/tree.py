"""What the JSON and YAML parsers make of a file: a tree whose scalars are the text as it was typed. Pure."""

from __future__ import annotations

import base64
from typing import NamedTuple

DEPTH_MAX = 32
NODES_MAX = 20_000_000

BINARY_VALUE = "$base64"
"""`{"$base64": "/w=="}` is a value that is not UTF-8."""
BINARY_KEY = "$base64:"
"""`"$base64:/w=="` is such a key. YAML has the tag `!!binary` for both."""

YAML_HEAD = '# Written by kvorumctl export. Keep the line "# end", which shows that the file is complete.'
YAML_END = "# end"


class FileError(ValueError):
    """The file cannot be imported. A `line` of 0 means the file as a whole."""

    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}" if line else problem)


class Scalar(NamedTuple):
    line: int
    text: str | bytes
    """bytes if the file has marked it as binary."""


class Items(NamedTuple):
    line: int
    items: list[Node]


class Map(NamedTuple):
    """`pairs` are in the file's order, and can repeat a key."""

    line: int
    pairs: list[tuple[Scalar, Node]]


Node = Scalar | Items | Map


class Limits:
    """Counts the nodes that a parser creates."""

    def __init__(self) -> None:
        self._nodes = 0

    def add_node(self, line: int, depth: int, count: int = 1) -> None:
        self._nodes += count
        if depth > DEPTH_MAX:
            raise FileError(line, f"the file has more than {DEPTH_MAX} levels")
        if self._nodes > NODES_MAX:
            raise FileError(line, f"the file has more than {NODES_MAX:,} keys and values: split it")


def from_base64(line: int, text: str | bytes) -> bytes:
    """Line breaks and spaces are ignored."""
    if isinstance(text, bytes):
        return text
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise FileError(line, f"{text[:40]!r} is not base64") from None
