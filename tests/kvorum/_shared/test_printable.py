"""Keys and values as harmless text."""

import itertools

import pytest

from kvorum._shared.printable import Spelling, printable


@pytest.mark.parametrize(
    ("raw", "shown"),
    [
        ("/städte/東京 🙂".encode(), "/städte/東京 🙂"),
        (b"a\nb\r\t\0\x7f", r"a\nb\r\t\x00\x7f"),
        (b"\x1b[2J", r"\x1b[2J"),
        ("\x9b\u202e\u2028\U000e0001".encode(), r"\u009b\u202e\u2028\U000e0001"),
        (b"\x9b\xff\xed\xa0\x80", r"\x9b\xff\xed\xa0\x80"),
        (rb"\n", r"\\n"),
    ],
)
def test_only_printable_text_is_unchanged(raw: bytes, shown: str) -> None:
    assert printable(raw) == shown


def test_different_inputs_look_different() -> None:
    alphabet = [bytes([byte]) for byte in b"\\nx0\n\0\xc2\x9b"]
    inputs = [b"".join(parts) for size in range(5) for parts in itertools.product(alphabet, repeat=size)]
    shown = set(map(printable, inputs))
    assert len(shown) == len(inputs)
    assert all(text.isprintable() for text in shown)


def test_limit_cuts_between_characters() -> None:
    assert [printable("a東".encode(), limit) for limit in (0, 3, 4)] == [r"\...", r"a\...", "a東"]


def test_a_spelling_remembers_only_some_characters_and_spells_all() -> None:
    text = "".join(map(chr, range(20_000)))
    spelling = Spelling(ascii)
    assert text.translate(spelling) == text.translate(spelling) == "".join(map(ascii, text))
    assert 0 < len(spelling) < len(text)
