r"""Shows how two values differ, wherever in them that is.

Text is compared by lines. Long lines and binary values are compared by their structure if they have one and it
differs, and otherwise by bytes, with an excerpt for each change.

Two different values never look the same: the first change is always shown, what cannot be seen is escaped, and
characters that may look alike are named. A note or `\...` stands wherever a change is left out. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import chain, pairwise
from typing import Literal, NamedTuple

from kvorum._shared.printable import printable
from kvorum.ctl.values import view
from kvorum.ctl.values.matching import changed_bytes, changed_lines, common_length

ROWS = 1000
LINE_BYTES = 160
"""The length up to which a changed line is shown whole. Of a longer line, only excerpts are shown."""
CHANGE_BYTES = 2000
"""The most bytes of a value that one row shows."""
CONTEXT_LINES = 2
CONTEXT_BYTES = 24

_Kind = Literal["removed", "added", "same", "note"]
_SIGNS = {"removed": "-", "added": "+", "same": " ", "note": "@"}
_CUT = "\\..."
_BLANK = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u2800\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
"""Matches fillers and variation selectors, which Python calls printable although they have no glyph."""


class Row(NamedTuple):
    kind: _Kind
    text: str

    def __str__(self) -> str:
        return f"{_SIGNS[self.kind]} {self.text}"


def difference(old: bytes | None, new: bytes | None, *, limit: int = ROWS, hex: bool = False) -> list[Row]:
    """The rows that show how `old` and `new` differ. None stands for a key that does not exist.

    With `hex`, every byte is shown as a hexadecimal escape. Once there are `limit` rows, further changes are left out.
    One change shows at most `limit` removed and `limit` added lines.
    """
    if old == new:
        return [Row("note", "The value is the same.")]
    rows: list[Row] = []
    hunks = _excerpts(old, new, _hexed) if hex else _hunks(old, new, limit)
    for hunk in hunks:
        if len(rows) >= limit:
            return [*rows, Row("note", "Further differences are left out.")]
        rows += hunk
    return rows


def _hunks(old: bytes | None, new: bytes | None, limit: int) -> Iterator[list[Row]]:
    """The rows of each change, from a comparison by structure, by lines or by bytes, whichever suits the values."""
    is_binary = any(view.as_text(value) is None for value in (old, new) if value)
    before = _lines(old, new)
    after = _lines(new, old)
    if is_binary or _has_long_line(before + after):
        structures = [None if value is None else view.structure(value) for value in (old, new)]
        first, second = (found.text.encode().split(b"\n") if found else [] for found in structures)
        # Compare by structure only if each existing value has one, and the two differ in more than layout.
        if first != second and (first or old is None) and (second or new is None):
            kind = next(found.kind for found in structures if found)
            note = Row("note", f"as formatted {kind}, without differences in layout")
            hunks = _line_hunks(first, second, limit)
            # The note is part of the first change. A created or deleted key has nothing to compare, and gets no note.
            return chain([[note, *next(hunks)]], hunks) if first and second else hunks
    return _excerpts(old, new, _visible) if is_binary else _line_hunks(before, after, limit)


def _lines(value: bytes | None, other: bytes | None) -> list[bytes]:
    """Split `value` into lines. The last one keeps its line break, unless `other` also ends with one."""
    if value is None:
        return []
    lines = value.removesuffix(b"\n").split(b"\n")
    if value.endswith(b"\n") and not (other or b"").endswith(b"\n"):
        lines[-1] += b"\n"
    return lines


def _has_long_line(lines: list[bytes]) -> bool:
    return max(map(len, lines)) > LINE_BYTES


def _line_hunks(old: list[bytes], new: list[bytes], limit: int) -> Iterator[list[Row]]:
    """Compare by lines, and yield the rows of each change, with some unchanged lines around it.

    A change that replaces a long line is compared by bytes instead.
    """
    shown = 0  # the lines of `old` before this one are shown or skipped
    for change, following in pairwise(chain(changed_lines(old, new), [None])):
        assert change is not None
        removed = old[change.old]
        added = new[change.new]
        if removed and added and _has_long_line(removed + added):
            place = f" from line {change.old.start + 1:,}" if len(old) > 1 else ""
            yield from _excerpts(b"\n".join(removed), b"\n".join(added), _visible, place)
            shown = change.old.stop
            continue
        start = max(change.old.start - CONTEXT_LINES, shown)
        rows = [Row("note", f"line {start + 1:,}")] if start > shown else []
        rows += _context(old[start : change.old.start])
        rows += _replacement(removed, added, limit)
        shown = min(change.old.stop + CONTEXT_LINES, following.old.start if following else len(old))
        yield rows + _context(old[change.old.stop : shown])


def _context(lines: list[bytes]) -> list[Row]:
    return [Row("same", printable(line, LINE_BYTES)) for line in lines]


def _replacement(removed: list[bytes], added: list[bytes], limit: int) -> list[Row]:
    """The rows for the removed and then the added lines of one change, at most `limit` lines of each."""
    rows = []
    sides: dict[_Kind, list[bytes]] = {"removed": removed, "added": added}
    for kind, lines in sides.items():
        for line in lines[:limit]:
            rows += _excerpt(kind, line, slice(0, len(line)), _visible)
        if len(lines) > limit:
            rows.append(Row("note", f"{kind} lines left out: {len(lines) - limit:,}"))
    return rows + _code_points(rows)


def _excerpts(
    old: bytes | None, new: bytes | None, spell: Callable[[bytes], str], place: str = ""
) -> Iterator[list[Row]]:
    """Compare by bytes, and yield the rows of each change.

    `spell` turns bytes into text. `place`, such as " from line 7", is appended to the note that gives the byte offset.
    """
    # Short values, and the value of a created or deleted key, count as one change.
    if old is None or new is None or max(len(old), len(new)) <= LINE_BYTES:
        parts = iter([(slice(0, len(old or b"")), slice(0, len(new or b"")))])
    else:
        parts = changed_bytes(old, new)
    for in_old, in_new in parts:
        rows = [Row("note", f"byte {in_old.start + 1:,}{place}")] if in_old.start or place else []
        if old is not None:
            rows += _excerpt("removed", old, in_old, spell)
        if new is not None:
            rows += _excerpt("added", new, in_new, spell)
        yield rows + _code_points(rows)


def _excerpt(kind: _Kind, value: bytes, part: slice, spell: Callable[[bytes], str]) -> list[Row]:
    """The row that shows `part` of `value` with some bytes around it, and a note if `part` had to be cut."""
    start = view.character_start(value, max(part.start - CONTEXT_BYTES, 0))
    stop = view.character_start(value, min(part.stop + CONTEXT_BYTES, start + CHANGE_BYTES))
    text = spell(value[start:stop])
    if start:
        text = _CUT + text
    if stop < len(value):
        text += _CUT
    row = Row(kind, text)
    return [row, Row("note", f"{kind} bytes left out: {part.stop - stop:,}")] if stop < part.stop else [row]


def _code_points(rows: list[Row]) -> list[Row]:
    """A note row with the code points of the first characters in which the removed and the added row differ.

    It exposes characters that look alike, such as a Cyrillic and a Latin letter. The list is empty if both are ASCII.
    """
    old, new = (next((row.text for row in rows if row.kind == kind), "") for kind in ("removed", "added"))
    index = common_length(old, new)
    characters = [text[index : index + 1] for text in (old, new)]
    if not old or not new or "".join(characters).isascii():
        return []
    before, after = (f"U+{ord(character):04X}" if character else "nothing" for character in characters)
    return [Row("note", f"first difference: {before} becomes {after}")]


def _visible(raw: bytes) -> str:
    """The bytes as printable text, in which characters without a glyph and a trailing space are escaped too."""
    text = printable(raw)
    if not text.isascii():
        text = _BLANK.sub(lambda found: found[0].encode("unicode_escape").decode(), text)
    return text[:-1] + "\\x20" if text.endswith(" ") else text


def _hexed(raw: bytes) -> str:
    return "".join(f"\\x{byte:02x}" for byte in raw)
