"""Finds the places where two lists of lines, or two byte strings, differ.

The search drops what both sides begin and end with, splits the rest at an anchor, which is a piece that both sides
have, and repeats that for each half. Its work is limited to a multiple of the input's length, whereas difflib's is
quadratic or worse. A change may therefore be larger than necessary, but everything outside the changes is equal. Pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from difflib import SequenceMatcher
from typing import NamedTuple

PASSES = 16
"""The work limit of the search for anchors, as a multiple of the input's length."""
ANCHOR_BYTES = 48
DIFFLIB_LINES_MAX = 100


class Change(NamedTuple):
    """One difference: the slice `old` of one side is replaced by `new` of the other. Their first items differ."""

    old: slice
    new: slice


def changed_lines(old: list[bytes], new: list[bytes]) -> Iterator[Change]:
    return _changes(old, new, _line_anchor)


def changed_bytes(old: bytes, new: bytes) -> Iterator[Change]:
    return _changes(old, new, _byte_anchor)


def common_length(old: Sequence[object], new: Sequence[object]) -> int:
    """The length of the common beginning. Comparing slices is much faster than a loop over the items."""
    if old[:1] != new[:1]:
        return 0
    low = 0
    high = min(len(old), len(new))
    while low < high:
        middle = (low + high + 1) // 2
        if old[low:middle] == new[low:middle]:
            low = middle
        else:
            high = middle - 1
    return low


def _changes[Side: (bytes, list[bytes])](
    old: Side, new: Side, find_anchor: Callable[[Side, Side], tuple[int, int] | None]
) -> Iterator[Change]:
    """Yield the differences in order, by the search that the module's docstring describes.

    `find_anchor` returns the position of an anchor in each side, or None.
    """
    budget = PASSES * (len(old) + len(new))
    # A stack of the parts that are still to be compared, each with its offset in the original side.
    pending = [(0, old, 0, new)]
    while pending:
        old_start, old, new_start, new = pending.pop()
        head = common_length(old, new)
        tail = common_length(old[head:][::-1], new[head:][::-1])
        old = old[head : len(old) - tail]
        new = new[head : len(new) - tail]
        old_start += head
        new_start += head
        budget -= len(old) + len(new)
        if old and new and budget > 0 and (anchor := find_anchor(old, new)):
            in_old, in_new = anchor
            pending.append((old_start + in_old, old[in_old:], new_start + in_new, new[in_new:]))
            pending.append((old_start, old[:in_old], new_start, new[:in_new]))
        elif old or new:
            yield Change(slice(old_start, old_start + len(old)), slice(new_start, new_start + len(new)))


def _line_anchor(old: list[bytes], new: list[bytes]) -> tuple[int, int] | None:
    """The indexes in `old` and `new` of a line that both have, at which to split them. None if none is found."""
    if set(old).isdisjoint(new):
        return None
    if max(len(old), len(new)) <= DIFFLIB_LINES_MAX:
        match = SequenceMatcher(None, old, new).find_longest_match()
        return (match.a, match.b) if match.size else None
    # Among the lines that occur once on each side, choose by how far each has shifted.
    in_new = _unique_lines(new)
    shifts = sorted((in_new[line] - index, index) for line, index in _unique_lines(old).items() if line in in_new)
    if shifts:
        shift, index = shifts[len(shifts) // 2]  # the median, because a line that was moved is a bad anchor
        return index, index + shift
    # Without such a line, try a few indexes at which both sides may still be equal.
    return next(((index, index) for index in _samples(min(len(old), len(new))) if old[index] == new[index]), None)


def _unique_lines(lines: list[bytes]) -> dict[bytes, int]:
    counts = Counter(lines)
    return {line: index for index, line in enumerate(lines) if counts[line] == 1}


def _byte_anchor(old: bytes, new: bytes) -> tuple[int, int] | None:
    """The offsets in `old` and `new` of a piece that both have, preferably only once. None if none is found."""
    repeated = None
    for index in _samples(len(old) - ANCHOR_BYTES + 1):
        piece = old[index : index + ANCHOR_BYTES]
        if new.count(piece) == 1 and old.count(piece) == 1:
            return index, new.index(piece)
        # As a fallback, remember the first piece that repeats, with its occurrence in `new` that is nearest to `index`.
        places = [place for place in (new.find(piece, index), new.rfind(piece, 0, index + ANCHOR_BYTES)) if place >= 0]
        if places and not repeated:
            _, nearest = min((abs(place - index), place) for place in places)
            repeated = index, nearest
    return repeated


def _samples(length: int) -> list[int]:
    """A few indexes below `length`, from the middle outwards."""
    return [length * eighths // 8 for eighths in (4, 3, 5, 2, 6, 1, 7)] if length > 0 else []
