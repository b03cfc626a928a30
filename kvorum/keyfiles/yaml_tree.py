"""Parses YAML into a tree. It uses only PyYAML's events, so no scalar becomes a number, a boolean or a date. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Any, NamedTuple

import yaml

from kvorum.keyfiles import tree
from kvorum.keyfiles.tree import FileError, Items, Limits, Map, Node, Scalar

ALIASED_NODES_MAX = 1_000_000
"""The keys and values that all aliases together may repeat."""

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_STANDARD = "tag:yaml.org,2002:"
_TYPES = ("str", "int", "float", "bool", "null", "timestamp", "map", "seq")
_AS_TYPED = {None, "!", *(_STANDARD + name for name in _TYPES)}
_FORBIDDEN = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ufffe\uffff]")
"""YAML refuses these characters, or turns them into line breaks."""


class _Anchored(NamedTuple):
    node: Node
    size: int
    """Its number of nodes, with all aliases expanded."""


def parse(text: str) -> Node | None:
    """None if the file has no content. Raises FileError."""
    if forbidden := _FORBIDDEN.search(text):
        line = text.count("\n", 0, forbidden.start()) + 1
        escape = f"\\u{ord(forbidden[0]):04x}"
        raise FileError(line, f"YAML cannot have the character {escape}; write that escape within double quotes")
    is_export = re.search(f"^{re.escape(tree.YAML_HEAD[:30])}", text[:1000], re.MULTILINE) is not None
    last_export = text.rpartition(f"\n{tree.YAML_HEAD[:30]}")[2]
    if is_export and not re.search(rf"^{tree.YAML_END}[ \t]*$", last_export, re.MULTILINE):
        problem = f'the export lacks its line "{tree.YAML_END}", so it is incomplete. If it is complete, add that line'
        raise FileError(text.rstrip().count("\n") + 1, problem)
    try:
        root = _Parser(text).only_document()
    except yaml.MarkedYAMLError as error:
        raise _file_error(error, text) from None
    return Map(1, []) if root is None and is_export else root


def _file_error(error: yaml.MarkedYAMLError, text: str) -> FileError:
    line = error.problem_mark.line + 1 if error.problem_mark else 0
    context = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
    lines = text.split("\n")
    line = min(line, len(lines) - 1)
    hint = ". Indent with spaces, not tabs" if line and re.match(r" *\t", lines[line - 1]) else ""
    return FileError(line, f"not valid YAML: {error.problem}{context}{hint}")


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._events: Iterator[Any] = yaml.parse(text, _LOADER)
        self._limits = Limits()
        self._anchors: dict[str, _Anchored] = {}
        self._nodes = 0
        self._aliased_nodes = 0

    def only_document(self) -> Node | None:
        root = None
        for event in self._events:
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            node = self._node(next(self._events), 0)
            if isinstance(node, Scalar) and not node.text:  # as after a final ---
                continue
            if root is not None:
                raise FileError(node.line, "a second YAML document begins: import one at a time")
            root = node
        return root

    def _node(self, event: Any, depth: int) -> Node:
        line = event.start_mark.line + 1
        self._limits.add_node(line, depth)
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event.anchor, line)
        nodes_before = self._nodes
        self._nodes += 1
        node: Node
        if event.tag == f"{_STANDARD}binary" and isinstance(event, yaml.ScalarEvent):
            node = Scalar(line, tree.from_base64(line, event.value))
        elif event.tag not in _AS_TYPED:
            raise FileError(line, f"the tag {event.tag!r} is not supported. If it is part of the value, quote that")
        elif isinstance(event, yaml.ScalarEvent):
            node = Scalar(line, event.value)
        elif isinstance(event, yaml.MappingStartEvent):
            node = self._map(line, depth, in_braces=bool(event.flow_style))
        else:
            node = Items(line, [self._node(item, depth + 1) for item in self._until(yaml.SequenceEndEvent)])
        if event.anchor is not None:
            self._anchors[event.anchor] = _Anchored(node, self._nodes - nodes_before)
        return node

    def _until(self, end: type) -> Iterator[Any]:
        while not isinstance(event := next(self._events), end):
            yield event

    def _alias(self, anchor: str | None, line: int) -> Node:
        if anchor not in self._anchors:
            raise FileError(line, f"*{anchor} refers to no finished anchor. If it is text, quote it")
        node, size = self._anchors[anchor]
        self._nodes += size
        self._aliased_nodes += size
        if self._aliased_nodes > ALIASED_NODES_MAX:
            raise FileError(line, f"the aliases repeat more than {ALIASED_NODES_MAX:,} keys and values")
        return node

    def _map(self, line: int, depth: int, *, in_braces: bool) -> Map:
        node = Map(line, [])
        merged: list[Node] = []
        for event in self._until(yaml.MappingEndEvent):
            key = self._node(event, depth + 1)
            if not isinstance(key, Scalar):
                raise FileError(key.line, "a key must be text. If this is a value that begins with { or [, quote it")
            value_event = next(self._events)
            if in_braces and self._lacks_colon(event, value_event):
                problem = f"{key.text[:100]!r} within braces has no value: write `key: value`, with the space"
                raise FileError(key.line, f"{problem}. If the braces are part of a value, quote that")
            value = self._node(value_event, depth + 1)
            if key.text == "<<" and not getattr(event, "style", None):
                merged += value.items if isinstance(value, Items) else [value]
            else:
                node.pairs.append((key, value))
        for other in merged:
            _merge(node, other)
        return node

    def _lacks_colon(self, key: Any, value: Any) -> bool:
        """YAML reads `{host}` and `{a:1}` as a key with an empty value."""
        if not isinstance(value, yaml.ScalarEvent) or value.value or value.style or value.tag or value.anchor:
            return False
        after_key = self._lines[key.end_mark.line][key.end_mark.column :]
        return not after_key.lstrip().startswith(":")

    @cached_property
    def _lines(self) -> list[str]:
        return self._text.split("\n")


def _merge(node: Map, other: Node) -> None:
    """YAML's `<<`: add the keys that `node` lacks."""
    if not isinstance(other, Map):
        raise FileError(other.line, "<< needs a map or a list of maps")
    present = {key.text for key, _ in node.pairs}
    node.pairs.extend(pair for pair in other.pairs if pair[0].text not in present)
