"""The order in which the things that a benchmark compares take their turns."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

T = TypeVar("T")


def in_turn(contenders: Iterable[T], round_number: int) -> list[T]:
    """The given order in even rounds and its reverse in odd ones, so that none is always first."""
    ordered = list(contenders)
    if round_number % 2:
        ordered.reverse()
    return ordered
