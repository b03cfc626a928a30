"""The order in which the things that a benchmark compares take their turns."""

from __future__ import annotations

from collections.abc import Iterable


def in_turn[T](contenders: Iterable[T], round_number: int) -> list[T]:
    """The given order in even rounds and its reverse in odd ones, so that none is always first."""
    ordered = list(contenders)
    if round_number % 2:
        ordered.reverse()
    return ordered
