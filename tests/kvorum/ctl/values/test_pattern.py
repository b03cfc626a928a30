"""What a search matches, and how it shows a line."""

import pytest

from kvorum.ctl.values.pattern import Pattern


@pytest.mark.parametrize(
    ("text", "flags", "value", "lines"),
    [
        (b"a.c", "", b"abc\na.c\nA.C", [b"a.c"]),
        (b"a.c", "i", b"abc\na.c\nA.C", [b"a.c", b"A.C"]),
        ("ü".encode(), "i", b"\xff\xc3\x9c", [b"\xff\xc3\x9c"]),
        (b"\xbc", "", b"\xc3\xbc", [b"\xc3\xbc"]),
        (b"^$", "E", b"a\n", []),
        (b"^$", "E", b"", [b""]),
        (rb"a\sb", "E", b"a\nb", []),
        (b"^[[:digit:]x]+$", "iE", b"a1\n1X\n", [b"1X"]),
        (rb"\<db\>", "E", b"mydb\na db\n", [b"a db"]),
        (rb"[\<]", "E", b"<\nw", [b"<"]),
        (b"[[][a&&]", "E", b"[&\na", [b"[&"]),
    ],
)
@pytest.mark.filterwarnings("error")
def test_matching_lines(text, flags, value, lines):
    assert Pattern(text, ignore_case="i" in flags, is_regex="E" in flags).lines(value) == lines


@pytest.mark.parametrize(
    "text", [b"(", b"[:digit:]", b"[:word:]", b"[[:number:]]", b"[[=a=]]", b"[[.-.]]", b"a{99999999999}", b"a\nb"]
)
def test_invalid_patterns(text):
    with pytest.raises(ValueError, match=r"invalid regular expression|line break"):
        Pattern(text, is_regex=True)


def test_an_excerpt_splits_no_character():
    line = ("é" * 500 + " DB " + "é" * 500).encode()
    assert Pattern(b"db", ignore_case=True).excerpt(line) == (f"\\...{'é' * 30} ", "DB", f" {'é' * 29}\\...")


def test_an_excerpt_ends_at_binary_data():
    assert Pattern(b"gin").shown(b"web\x12nginx:1\0x") == r"\...nginx:1\..."
