"""The difference of two values, as plans, `diff` and the console show it."""

import json
import random
import re

import pytest

from kvorum.ctl.values import matching
from kvorum.ctl.values.difference import difference

PIECES = [b"a", b"b", b" ", b"\n", b"\n", b"\r\n", b"\t", b"\\", b"\\n", b"\x1b", *map(str.encode, "é\u202e\ufe0f\x9b")]


def shown(old, new, **options):
    return [str(row) for row in difference(old, new, **options)]


@pytest.mark.parametrize(
    ("old", "new", "rows"),
    [
        (b"a\nb\n", b"a\nc\n", ["  a", "- b", "+ c"]),
        (b"a", b"a\n", ["- a", r"+ a\n"]),
        (b"a", b"a ", ["- a", r"+ a\x20"]),
        (b"a\n", b"a\r\n", ["- a", r"+ a\r"]),
        (b"\\x1b", b"\x1b", [r"- \\x1b", r"+ \x1b"]),
        (b"a", "a\u200b\u3164".encode(), ["- a", r"+ a\u200b\u3164"]),
        (b"a", "\u0430".encode(), ["- a", "+ \u0430", "@ first difference: U+0061 becomes U+0430"]),
        (b"\0\n\xff", b"\0\n\xfe", [r"- \x00\n\xff", r"+ \x00\n\xfe"]),
        (None, b"", ["+ "]),
        (b"\0", None, [r"- \x00"]),
        (b"a", b"a", ["@ The value is the same."]),
    ],
)
def test_a_small_difference_is_visible(old, new, rows):
    assert shown(old, new) == rows


def test_hex_shows_every_byte():
    assert shown(b"a\n", b"b\n", hex=True) == [r"- \x61\x0a", r"+ \x62\x0a"]


@pytest.mark.parametrize("filler", [b"a", b"\0"])
def test_changes_far_apart_in_one_line_are_all_shown(filler):
    old = filler * 1_200_000
    rows = shown(old, old[:99] + b"X" + old[100:999_999] + b"Y" + old[1_000_000:])
    assert rows[::3] == ["@ byte 100", "@ byte 1,000,000"]
    assert "X" in rows[2]
    assert "Y" in rows[5]
    assert len("".join(rows)) < 1000


def test_a_line_that_moves_far_is_two_small_changes():
    old = b"".join(b"%d\n" % number for number in range(1, 9001))
    rows = shown(old, old.replace(b"\n6000\n", b"\n") + b"6000\n")
    assert rows[:6] == ["@ line 5,998", "  5998", "  5999", "- 6000", "  6001", "  6002"]
    assert rows[6:] == ["@ line 8,999", "  8999", "  9000", "+ 6000"]


def test_minified_json_is_compared_by_fields_unless_only_its_layout_differs():
    old = json.dumps({f"k{number}": number for number in range(99)}, separators=(",", ":")).encode()
    rows = shown(old, old.replace(b":50,", b":5e1,"))
    assert rows[0] == "@ as formatted JSON, without differences in layout"
    assert rows[4:6] == ['-   "k50": 50,', '+   "k50": 5e1,']
    assert '"k50": 50,"k51"' in shown(old, old.replace(b":50,", b": 50,"))[-1]
    assert shown(old, old + b"\n")[-1].endswith(r"}\n")


def test_what_is_left_out_is_said():
    rows = shown(b"a\n" * 5000, b"b\n" * 3, limit=1)
    assert rows == ["- a", "@ removed lines left out: 4,999", "+ b", "@ added lines left out: 2"]
    assert shown(b"a\n=\na", b"b\n=\nb", limit=1) == ["- a", "+ b", "  =", "@ Further differences are left out."]
    assert shown(b"a", b"b" * 5000)[-1] == "@ added bytes left out: 3,000"


def test_the_search_is_linear_even_with_the_worst_anchors(monkeypatch):
    read = []

    def second_line(old, new):
        read.append(len(old))
        return (1, 1) if len(old) > 1 else None

    monkeypatch.setattr(matching, "_line_anchor", second_line)
    list(matching.changed_lines([b"a", b"="] * 1000, [b"b", b"="] * 1000))
    assert 0 < sum(read) <= matching.PASSES * 2000


def random_pairs(pieces):
    for seed in range(300):
        rng = random.Random(seed)
        old = rng.choices(pieces, k=rng.choice([0, 2, 30, 900]))
        new = old.copy()
        for _ in range(rng.randint(1, 6)):
            start = rng.randint(0, len(new))
            new[start : start + rng.randrange(4)] = rng.choices(pieces, k=rng.randrange(4))
        if b"".join(old) != b"".join(new):
            yield b"".join(old), b"".join(new)


def unescaped(text):
    def meaning(found):
        return found[0].decode("unicode_escape").encode("utf-8" if found[0][1] in b"uU" else "latin-1")

    return re.sub(rb"\\(x..|u.{4}|U.{8}|.)", meaning, text.encode())


def test_the_rows_are_a_patch_that_turns_the_old_text_into_the_new():
    for old, new in random_pairs(PIECES):
        lines = old.split(b"\n")
        patched = []
        position = 0
        for kind, text in difference(old + b"\n", new + b"\n"):
            if kind == "note" and text.startswith("line "):
                start = int(text.split()[1]) - 1
                patched += lines[position:start]
                position = start
            if kind in ("same", "removed"):
                assert lines[position] == unescaped(text)
                position += 1
            if kind in ("same", "added"):
                patched.append(unescaped(text))
        assert b"\n".join(patched + lines[position:]) == new


@pytest.mark.parametrize("pieces", [PIECES, [*PIECES, b"\0", b"\x80"], [b"a"] * 300 + [b" ", b"\n"]])
def test_different_values_never_look_the_same(pieces):
    for old, new in random_pairs(pieces):
        patched = bytearray(old)
        for change in reversed(list(matching.changed_bytes(old, new))):
            patched[change.old] = new[change.new]
        assert patched == new
        for hex in (False, True):
            rows = difference(old, new, limit=1, hex=hex)
            removed, added = ([row.text.rstrip() for row in rows if row.kind == kind] for kind in ("removed", "added"))
            assert removed != added
            assert all(row.text.isprintable() for row in rows)
