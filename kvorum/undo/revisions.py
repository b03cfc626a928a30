"""A set of revisions, and its text: 812,815-820."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass

_SPAN = re.compile(r"([1-9][0-9]{0,18})(?:-([1-9][0-9]{0,18}))?")


@dataclass(frozen=True)
class Revisions:
    """A non-empty set of revisions. `spans` has the first and the last revision of each consecutive run, in order."""

    spans: tuple[tuple[int, int], ...]

    @classmethod
    def of(cls, given: int | str | Iterable[int]) -> Revisions:
        """Make the set from a number, several numbers, or a text such as "812,815-820". Raises ValueError."""
        if isinstance(given, bytes):
            raise TypeError(f"revisions are numbers or a str, not {given!r}")
        words = str(given).replace(",", " ").split() if isinstance(given, int | str) else map(str, given)
        spans: list[tuple[int, int]] = []
        for first, last in sorted(map(_span, words)):
            if spans and first <= spans[-1][1] + 1:
                spans[-1] = (spans[-1][0], max(last, spans[-1][1]))
            else:
                spans.append((first, last))
        if not spans:
            raise ValueError("no revision is given")
        return cls(tuple(spans))

    @property
    def first(self) -> int:
        return self.spans[0][0]

    @property
    def last(self) -> int:
        return self.spans[-1][1]

    def next_from(self, revision: int) -> int | None:
        """The lowest revision in the set that is at least `revision`, or None."""
        index = bisect_left(self.spans, revision, key=lambda span: span[1])
        return max(revision, self.spans[index][0]) if index < len(self.spans) else None

    def __contains__(self, revision: int) -> bool:
        return self.next_from(revision) == revision

    def __str__(self) -> str:
        return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in self.spans)


def _span(word: str) -> tuple[int, int]:
    match = _SPAN.fullmatch(word)
    if match is None:
        raise ValueError(f"{word[:40]!r} is neither a revision, such as 812, nor a range, such as 815-820")
    first = int(match[1])
    last = int(match[2] or first)
    if last < first:
        raise ValueError(f"the range {word} is backwards: give {last}-{first}")
    if first == 1:
        raise ValueError("revision 1 is the empty store: the first change has revision 2")
    return first, last
