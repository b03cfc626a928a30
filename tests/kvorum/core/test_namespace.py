"""The ranges of a namespace, against a model."""

from __future__ import annotations

from itertools import product

from kvorum.core.namespace import Namespace

WORDS = [bytes(word) for size in range(3) for word in product(b"\0a\xff", repeat=size)]


def selects(start: bytes, end: bytes, key: bytes) -> bool:
    return key == start if not end else start <= key and (end == b"\0" or key < end)


def test_a_range_selects_the_same_keys_inside_and_none_outside() -> None:
    for prefix, start, end in product(WORDS, WORDS[1:], WORDS):
        whole = Namespace(prefix).range(start, end)
        for key in WORDS[1:]:
            assert selects(*whole, prefix + key) == selects(start, end, key)
            assert key.startswith(prefix) or not selects(*whole, key)
