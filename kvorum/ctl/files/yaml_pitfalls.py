"""Finds valid YAML that does not mean what it appears to, such as `password: &Xy7z`, whose value is empty.

Text that would be lost or misread is refused. Four things are common in sound files, so they keep YAML's meaning and
get a warning: a block without lines, an unused anchor before a value, a character like a space in a text, and a comment
in an East Asian script in place of a value. Pure.
"""

from __future__ import annotations

import re
import unicodedata
from functools import cached_property
from typing import Any

import yaml

from kvorum.ctl.files.tree import EXCERPT, FileError, Map, Node, Scalar

_SPACE = "[\xa0\xad\u1680\u2000-\u200b\u200e\u200f\u202a-\u202f\u205f\u2060\u3000\ufeff]"
FALSE_SPACE = re.compile(_SPACE)
"""Matches the characters that look like a space or like nothing, but that YAML treats as letters."""
_AT_EDGE = re.compile(f"^{_SPACE}|{_SPACE}$")
_AS_SEPARATOR = re.compile(rf"^(?:-|\S+:){_SPACE}")
_BEFORE_COMMENT = re.compile(f"{_SPACE}#+ ")
_BESIDE_SYNTAX = re.compile(f"{_AT_EDGE.pattern}|:{_SPACE}| -{_SPACE}|{_SPACE}#")
_ATTACHED_COMMENT = re.compile(r"[ \t]*#++([^\s#]+)")
_QUOTE = "If it is part of the text, quote that"
_COMMENT_AS_VALUE = f'# begins a comment, so the value is empty. {_QUOTE}. For an empty value, write ""'


def false_space_advice(character: str) -> str:
    name = unicodedata.name(character).lower()
    return f"U+{ord(character):04X} ({name}) is not a space in YAML: replace or delete it. {_QUOTE}"


def _mistake(event: Any, problem: str) -> FileError:
    return FileError(event.start_mark.line + 1, problem)


def _same(one: Node, other: Node) -> bool:
    """Whether two nodes come from the same anchor, or are scalars with the same text."""
    return one is other or (isinstance(one, Scalar) and isinstance(other, Scalar) and one.text == other.text)


class Pitfalls:
    """Checks the parser events of one document. Its methods raise FileError for a mistake, and collect warnings."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._warnings: list[tuple[int, str]] = []
        self._unused_anchors: dict[str, list[Any]] = {}

    def check_scalar(self, event: Any, *, is_key: bool) -> None:
        """Check a scalar for text that YAML drops or misreads: a leading |, >, !, # or &, or a character like a space.

        With `is_key`, the scalar is a map's key, where such characters are treated more strictly. An anchor (&) is only
        noted here. finish() reports it if no alias has used it.
        """
        if event.style:  # a quoted string or a block
            if event.style in "|>" and not event.value:
                problem = f"{event.style} begins a block without lines, so the value is empty"
                self._report(event, f"{problem}. {_QUOTE}", is_mistake=False)
            return
        if event.anchor:
            self._unused_anchors.setdefault(event.anchor, []).append(event)
        if event.tag == "!":
            raise _mistake(event, f"YAML reads ! as a tag, and drops it. {_QUOTE}")
        if not event.value:
            self._check_comment(event, self._after(event.end_mark))
        if not event.value.isascii():
            self._check_spaces(event, is_key)

    def check_pair_in_braces(self, key: Any, name: str | bytes, value: Any) -> None:
        """Refuse a key without a colon inside braces. YAML reads `{host}` and `{a:1}` as keys with empty values.

        Also refuse a value that is only a comment, as check_scalar() does outside braces.
        """
        # Only a value that is missing altogether is suspect. A colon after the key shows that this is intended.
        if not isinstance(value, yaml.ScalarEvent) or value.value or value.style or value.tag or value.anchor:
            return
        rest = self._after(key.end_mark).lstrip()
        if rest.startswith(":"):
            self._check_comment(key, rest[1:])  # libyaml puts this value on a later line
        else:
            problem = f"{EXCERPT} within braces has no value: write `key: value`, with the space"
            advice = "If the braces are part of a value, quote that"
            raise FileError(key.start_mark.line + 1, f"{problem}. {advice}", repr(name[:100]))

    def check_merges(self, node: Map, merges: list[Map]) -> None:
        """Refuse several merge keys (`<<`) of a map that give a key different values: parsers disagree on which wins.

        `node` has the map's own pairs, and `merges` has one map for each `<<`.
        """
        own = {key.text for key, _ in node.pairs}
        inherited: dict[str | bytes, Node] = {}
        for merge in merges:
            supplied = {key.text: value for key, value in merge.pairs if key.text not in own}
            if any(not _same(inherited[name], supplied[name]) for name in inherited.keys() & supplied.keys()):
                advice = "Write `<<: [*first, *second]`, where the first takes precedence"
                raise FileError(merge.line, f"an earlier << has other values for the same keys. {advice}")
            inherited |= supplied

    def note_alias(self, anchor: str) -> None:
        self._unused_anchors.pop(anchor, None)

    def finish(self) -> list[str]:
        """Check the anchors that no alias has used, and return all warnings in the order of their lines.

        An unused anchor raises FileError if it has swallowed a whole value or part of a word, and otherwise gets a
        warning. No warning quotes a value, because it may be a password.
        """
        problem = f"YAML reads the word after & as an anchor, and drops it, but no alias uses it. {_QUOTE}"
        for events in self._unused_anchors.values():
            for event in events:
                splits_word = re.match(r"&[\w-]++\S", self._after(event.start_mark)) is not None
                self._report(event, problem, is_mistake=splits_word or not event.value)
        return [f"line {line}: {problem}" for line, problem in sorted(set(self._warnings))]

    def _check_comment(self, event: Any, rest: str) -> None:
        """Report an empty value if the `rest` of its line is a comment without a space after the #.

        It gets only a warning if the comment's first word has Chinese, Japanese or Korean letters. Such comments are
        usually written without the space, and passwords are not typed in those scripts.
        """
        if comment := _ATTACHED_COMMENT.match(rest):
            is_prose = any(one.isalpha() and unicodedata.east_asian_width(one) == "W" for one in comment[1])
            self._report(event, _COMMENT_AS_VALUE, is_mistake=not is_prose)

    def _check_spaces(self, event: Any, is_key: bool) -> None:
        """Report a character in an unquoted scalar that looks like a space, such as U+00A0, but is text in YAML.

        It is an error at the edge of a key, before a comment, or after the "-" or "key:" that begins a line. It gets a
        warning elsewhere in a key, at the edge of a value, or beside YAML's other punctuation.
        """
        space = FALSE_SPACE.search(event.value)
        if space is None:
            return
        mark = event.start_mark
        begins_line = not self._lines[mark.line][: mark.column].strip(" -")
        # With a real space, "- x" or "key: x" would be a list element or a pair. With this character it is plain text.
        hides_level = begins_line and _AS_SEPARATOR.match(event.value)
        changes_key = is_key and _AT_EDGE.search(event.value)
        is_mistake = bool(hides_level or changes_key or _BEFORE_COMMENT.search(event.value))
        if is_mistake or is_key or _BESIDE_SYNTAX.search(event.value):
            self._report(event, false_space_advice(space[0]), is_mistake=is_mistake)

    def _report(self, event: Any, problem: str, *, is_mistake: bool) -> None:
        if is_mistake:
            raise _mistake(event, problem)
        self._warnings.append((event.start_mark.line + 1, problem))

    def _after(self, mark: Any) -> str:
        line: str = self._lines[mark.line]
        return line[mark.column :]

    @cached_property
    def _lines(self) -> list[str]:
        return self._text.split("\n")
