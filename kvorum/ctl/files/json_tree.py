"""Parses JSON into a tree. Comments and trailing commas are accepted.

The standard library decodes each scalar. Its parser of whole documents would lose the lines, the spelling of numbers,
and duplicate keys. Pure.
"""

from __future__ import annotations

import json
import re

from kvorum.ctl.files.tree import EXCERPT, Document, FileError, Items, Limits, Map, Node, Scalar, check_choice

_SPACE = re.compile(r"(?:[ \t\n]+|//[^\n]*|/\*.*?\*/)*+", re.DOTALL)
_LITERAL = re.compile(r"true|false|null|[-+]?[0-9][-+.0-9eE]*")
_PLAIN_MEMBER = re.compile(r'"([^"\\\n]*)": "([^"\\\n]*)",\n *(?=")')
"""Matches a line of an export whose key and value have no escapes. Such a line is parsed in one step."""
_decode = json.JSONDecoder(strict=False).raw_decode


def begins_like_json(text: str) -> bool:
    return _Parser(text).peek() in ("{", "[")


def parse(text: str, number: int | None) -> Document:
    """Parse the text, and return its document `number`, or the only one. Raises FileError."""
    parser = _Parser(text)
    first_lines = []
    root: Node = Map(1, [])
    while parser.peek() in ("{", "["):
        first_lines.append(parser.line)
        node = parser.node(0)
        if len(first_lines) == (number or 1):
            root = node
    if parser.peek():
        raise FileError(parser.line, "more text follows the end of the JSON document")
    check_choice(first_lines, number, "JSON")
    return Document(root, [])


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._limits = Limits()
        self.line = 1

    def peek(self) -> str:
        """Skip white space and comments, and return the next character, or "" at the end."""
        space = _SPACE.match(self._text, self._at)
        assert space is not None
        self._move_to(space.end())
        return self._text[self._at : self._at + 1]

    def node(self, depth: int) -> Node:
        first = self.peek()
        self._limits.add_node(self.line, depth)
        if first == "{":
            return self._map(depth)
        if first == "[":
            return self._items(depth)
        if first == '"':
            return self._string()
        literal = _LITERAL.match(self._text, self._at)
        if literal is None:
            raise self._unexpected("a value")
        self._at = literal.end()
        return Scalar(self.line, literal[0], is_unquoted=True)

    def _map(self, depth: int) -> Map:
        node = Map(self.line, [])
        self._at += 1
        while (first := self.peek()) != "}":
            if first != '"':
                raise self._unexpected("a key in double quotes")
            # The fast path. It matches only if another key follows, so the general code below always has a member.
            while member := _PLAIN_MEMBER.match(self._text, self._at):
                self._limits.add_node(self.line, depth + 1, 2)
                node.pairs.append((Scalar(self.line, member[1]), Scalar(self.line, member[2])))
                self._at = member.end()
                self.line += 1
            self._limits.add_node(self.line, depth)
            key = self._string()
            if self.peek() != ":":
                raise self._unexpected("':'")
            self._at += 1
            node.pairs.append((key, self.node(depth + 1)))
            self._end_member("}")
        self._at += 1
        return node

    def _items(self, depth: int) -> Items:
        node = Items(self.line, [])
        self._at += 1
        while self.peek() != "]":
            node.items.append(self.node(depth + 1))
            self._end_member("]")
        self._at += 1
        return node

    def _end_member(self, closing: str) -> None:
        following = self.peek()
        if following == ",":
            self._at += 1
        elif following != closing:
            raise self._unexpected(f"',' or '{closing}'")

    def _string(self) -> Scalar:
        line = self.line
        try:
            text, end = _decode(self._text, self._at)
        except json.JSONDecodeError as error:
            if error.msg.startswith("Unterminated"):
                raise FileError(line, "the file ends within this string, so it is incomplete") from None
            raise FileError(error.lineno, "a backslash begins no valid escape; write \\\\ for a backslash") from None
        self._move_to(end)
        if self.line != line:
            raise FileError(line, "a string lacks its closing quote; write \\n for a line break")
        return Scalar(line, text)

    def _move_to(self, position: int) -> None:
        if position != self._at:
            self.line += self._text.count("\n", self._at, position)
            self._at = position

    def _unexpected(self, expected: str) -> FileError:
        if self._at == len(self._text):
            return FileError(self._text.rstrip().count("\n") + 1, "the file ends too early, so it is incomplete")
        rest_of_line = self._text[self._at : self._at + 20].partition("\n")[0]
        return FileError(self.line, f"expected {expected}, but found {EXCERPT}", repr(rest_of_line))
