"""Finds the name that a mistyped flag, command, variable or setting was meant to be."""

from __future__ import annotations

from collections.abc import Iterable


def closest(word: str, names: Iterable[str]) -> str:
    """The name that is most like `word`, or "" if none is similar.

    Leading dashes are not compared, because they would make all short flags similar. Case is ignored, and so is the
    difference between - and _.
    """
    import difflib  # only after a mistake

    by_letters = {_letters(name): name for name in names}
    found = difflib.get_close_matches(_letters(word), by_letters, n=1)
    return by_letters[found[0]] if found else ""


def _letters(name: str) -> str:
    return name.lstrip("-").lower().replace("_", "-")
