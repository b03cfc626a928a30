"""Parses durations in Go's syntax, such as 250ms, 1.5h or 1m30s. Pure."""

from __future__ import annotations

import re

_MICROSECONDS = ("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s")
_UNITS = {"ns": 1.0, **dict.fromkeys(_MICROSECONDS, 1e3), "ms": 1e6, "s": 1e9, "m": 60e9, "h": 3600e9, "d": 86400e9}
_PART = rf"(\d+(?:\.\d*)?|\.\d+)({'|'.join(_UNITS)})"


def nanoseconds(text: str, *, days: bool = False) -> float | None:
    """The length of an unsigned duration, or None if `text` is not one. `days` allows the unit d, which Go lacks."""
    if not re.fullmatch(f"(?:{_PART})+", text) or ("d" in text and not days):
        return None
    return sum(float(number) * _UNITS[unit] for number, unit in re.findall(_PART, text))
