"""Parses YAML into a tree. It uses only PyYAML's events, so no scalar becomes a number, a boolean or a date. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import yaml

from kvorum.ctl.files import tree
from kvorum.ctl.files.tree import EXCERPT, Document, FileError, Items, Limits, Map, Node, Scalar
from kvorum.ctl.files.yaml_pitfalls import FALSE_SPACE, Pitfalls, false_space_advice

ALIASED_NODES_MAX = 1_000_000
"""How many keys and values all aliases together may repeat."""

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_STANDARD = "tag:yaml.org,2002:"
_TYPES = ("str", "int", "float", "bool", "null", "timestamp", "map", "seq", "merge")
_AS_TYPED = {None, "!", *(_STANDARD + name for name in _TYPES)}
_FORBIDDEN = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\ufffe\uffff]")
"""Matches the characters that YAML refuses, or turns into line breaks."""
_QUOTED_TEXT = re.compile(r"""(?:(?<=found )|(?<=character )|(?<=handle ))['"].*['"]""")
"""Matches the text from the file that an error of PyYAML quotes. Only its pure Python parser quotes any."""
_BLANK_WITH_TAB = re.compile(r"^ *+\t[ \t]*+$", re.MULTILINE)
_INDENTATION = re.compile(r"^ *+(?=.)", re.MULTILINE)


class _Anchored(NamedTuple):
    node: Node
    size: int
    """The number of nodes in `node`, with all aliases expanded."""


def parse(text: str, number: int | None) -> Document:
    """Parse the text, and return its document `number`, or the only one. Raises FileError."""
    if forbidden := _FORBIDDEN.search(text):
        line = text.count("\n", 0, forbidden.start()) + 1
        escape = f"\\u{ord(forbidden[0]):04x}"
        raise FileError(line, f"YAML cannot have the character {escape}; write that escape within double quotes")
    # An export begins with YAML_HEAD, and is truncated if it lacks YAML_END. Of several concatenated exports, the last
    # is checked.
    is_export = re.search(f"^{re.escape(tree.YAML_HEAD[:30])}", text[:1000], re.MULTILINE) is not None
    last_export = text.rpartition(f"\n{tree.YAML_HEAD[:30]}")[2]
    if is_export and not re.search(rf"^{tree.YAML_END}[ \t]*$", last_export, re.MULTILINE):
        problem = f'the export lacks its line "{tree.YAML_END}", so it is incomplete. If it is complete, add that line'
        raise FileError(text.rstrip().count("\n") + 1, problem)
    try:
        document, first_lines = _Parser(_without_stray_tabs(text)).document(number or 1)
    except yaml.MarkedYAMLError as error:
        raise _file_error(error, text) from None
    if is_export and not first_lines:  # an export of no keys
        first_lines = [1]
    tree.check_choice(first_lines, number, "YAML")
    return document


def _without_stray_tabs(text: str) -> str:
    """The text with each line emptied that has only spaces and tabs, including a tab. PyYAML refuses such lines.

    A line stays as it is if its tab is part of the content of a block scalar (`|` or `>`).
    """
    if "\t" not in text or not _BLANK_WITH_TAB.search(text):
        return text
    emptied = _BLANK_WITH_TAB.sub("", text)
    original_lines = text.split("\n")
    lines = emptied.split("\n")
    for token in yaml.scan(emptied, _LOADER):
        if isinstance(token, yaml.ScalarToken) and token.style in ("|", ">"):
            assert token.start_mark is not None
            assert token.end_mark is not None
            block = range(token.start_mark.line + 1, token.end_mark.line)
            # The block's own indentation, which YAML strips. A tab after that many spaces is content.
            width = _indentation("\n".join(lines[index] for index in block)) - _indentation(token.value)
            for index in block:
                if original_lines[index].startswith(" " * max(width, 1)):
                    lines[index] = original_lines[index]
    return "\n".join(lines)


def _indentation(text: str) -> int:
    """The number of leading spaces in the first line that has more than spaces."""
    spaces = _INDENTATION.search(text)
    return len(spaces[0]) if spaces else 0


def _file_error(error: yaml.MarkedYAMLError, text: str) -> FileError:
    """Convert an error of PyYAML to a FileError, with a hint if a tab or a space-like character may be the cause."""
    line = error.problem_mark.line + 1 if error.problem_mark else 0
    context = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
    lines = text.split("\n")
    # An error at the end of the text is reported in the last line, not after its line break.
    line = min(line, len(lines) - 1)
    hint = ". Indent with spaces, not tabs" if line and re.match(r" *\t", lines[line - 1]) else ""
    for mark in error.context_mark, error.problem_mark:
        if mark and (space := FALSE_SPACE.search(lines[mark.line])):
            hint += f". In line {mark.line + 1}, {false_space_advice(space[0])}"
            break
    problem = error.problem or ""
    quote = _QUOTED_TEXT.search(problem)
    if quote:
        problem = problem.replace(quote[0], EXCERPT)
    return FileError(line, f"not valid YAML: {problem}{context}{hint}", quote[0] if quote else "")


class _Parser:
    def __init__(self, text: str) -> None:
        self._pitfalls = Pitfalls(text)
        self._events: Iterator[Any] = yaml.parse(text, _LOADER)
        self._limits = Limits()
        self._anchors: dict[str, _Anchored] = {}
        self._nodes = 0
        self._aliased_nodes = 0

    def document(self, number: int) -> tuple[Document, list[int]]:
        """Parse the document `number`. Returns it, and the first line number of every document.

        The other documents need only be valid YAML.
        """
        root: Node = Map(1, [])
        first_lines = []
        for event in self._events:
            if not isinstance(event, yaml.DocumentStartEvent):
                continue
            first = next(self._events)
            line = first.start_mark.line + 1
            if isinstance(first, yaml.ScalarEvent) and not first.value:  # as after a final ---
                continue
            first_lines.append(line)
            if len(first_lines) == number:
                root = self._node(first, 0)
        return Document(root, self._pitfalls.finish()), first_lines

    def _node(self, event: Any, depth: int, *, is_key: bool = False) -> Node:
        """Build the node that begins with `event`, and consume its other events.

        If the node has an anchor, it is remembered with its size, which each alias counts towards ALIASED_NODES_MAX.
        """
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
            problem = f"the tag {EXCERPT} is not supported. If it is part of the value, quote that"
            raise FileError(line, problem, repr(event.tag))
        elif isinstance(event, yaml.ScalarEvent):
            self._pitfalls.check_scalar(event, is_key=is_key)
            # The tag !!str has the same effect as quotes.
            node = Scalar(line, event.value, not event.style and event.tag != f"{_STANDARD}str")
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
            raise FileError(line, f"*{EXCERPT} refers to no finished anchor. If it is text, quote it", anchor or "")
        self._pitfalls.note_alias(anchor)
        node, size = self._anchors[anchor]
        self._nodes += size
        self._aliased_nodes += size
        if self._aliased_nodes > ALIASED_NODES_MAX:
            raise FileError(line, f"the aliases repeat more than {ALIASED_NODES_MAX:,} keys and values")
        return node

    def _map(self, line: int, depth: int, *, in_braces: bool) -> Map:
        """Build a map from the events up to its end, and merge in the maps that its `<<` keys name."""
        node = Map(line, [])
        merges: list[Map] = []
        for event in self._until(yaml.MappingEndEvent):
            key = self._node(event, depth + 1, is_key=True)
            if not isinstance(key, Scalar):
                raise FileError(key.line, "a key must be text. If this is a value that begins with { or [, quote it")
            value_event = next(self._events)
            if in_braces:
                self._pitfalls.check_pair_in_braces(event, key.text, value_event)
            value = self._node(value_event, depth + 1)
            if key.text == "<<" and key.is_unquoted:
                merges.append(_merged(key.line, value.items if isinstance(value, Items) else [value]))
            else:
                node.pairs.append((key, value))
        if not merges:
            return node
        self._pitfalls.check_merges(node, merges)
        return _merged(line, [node, *merges])


def _merged(line: int, maps: list[Node]) -> Map:
    """Merge maps as YAML's `<<` does: each key comes from the first map that has it."""
    merged = Map(line, [])
    present: set[str | bytes] = set()
    for other in maps:
        if not isinstance(other, Map):
            raise FileError(other.line, "<< needs a map or a list of maps")
        merged.pairs.extend(pair for pair in other.pairs if pair[0].text not in present)
        present.update(key.text for key, _ in other.pairs)
    return merged
