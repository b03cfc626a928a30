"""Parses durations: in Go's syntax for etcd's settings, and as people write them for kvorum's commands. Pure."""

from __future__ import annotations

import re

_MICROSECONDS = ("us", "\N{MICRO SIGN}s", "\N{GREEK SMALL LETTER MU}s")
_GO_UNITS = {"ns": 1.0, **dict.fromkeys(_MICROSECONDS, 1e3), "ms": 1e6, "s": 1e9, "m": 60e9, "h": 3600e9}
_GO_PART = rf"(\d+(?:\.\d*)?|\.\d+)({'|'.join(_GO_UNITS)})"

_DAY = 86400e9
_WORDS = {
    "msec millisecond": 1e6,
    "sec second": 1e9,
    "min minute": 60e9,
    "hr hour": 3600e9,
    "day": _DAY,
    "wk week": 7 * _DAY,
    "yr year": 365 * _DAY,
}
_UNITS = {
    **_GO_UNITS,
    "d": _DAY,
    "w": 7 * _DAY,
    "y": 365 * _DAY,
    **{word + plural: length for words, length in _WORDS.items() for word in words.split() for plural in ("", "s")},
}
_PART = re.compile(r"([0-9]+(?:\.[0-9]*|,[0-9]+)?|\.[0-9]+|an? |one ) ?([^\W\d_]+)(?:,? and |, | )?", re.IGNORECASE)
_ISO_8601 = r"P(?=.)((?:[0-9.]+[YWD])*)(?:T((?:[0-9.]+[HMS])+))?"
_YEARS_MAX = 292  # as in Go


class NoDuration(ValueError):
    """The text does not have the form of a duration."""


def nanoseconds(text: str) -> float | None:
    """The length of an unsigned duration in Go's syntax, such as 250ms, 1.5h or 1m30s, or None if `text` is not one."""
    if not re.fullmatch(f"(?:{_GO_PART})+", text):
        return None
    return sum(float(number) * _GO_UNITS[unit] for number, unit in re.findall(_GO_PART, text))


def seconds(text: str) -> float:
    """The length of a duration such as 1m30s, 30days, '1 hour and 5 minutes' or PT10M. A day has 24 hours, and a year
    365 days.

    Raises:
      NoDuration: `text` has another form.
      ValueError: it is ambiguous, or too long. The message continues a sentence that begins with the text.
    """
    rest = " ".join(text.split())
    # Rewrite ISO 8601 in the ordinary form: P1DT10M becomes 1d10m.
    if iso := re.fullmatch(_ISO_8601, rest.upper()):
        rest = (iso[1] + (iso[2] or "")).lower()
    total = 0.0
    position = 0
    # The loop runs at least once, so that an empty text is refused.
    while position < len(rest) or not position:
        part = _PART.match(rest, position)
        if part is None:
            raise NoDuration
        number, unit = part.groups()
        if unit == "M" or unit.lower() in ("mo", "month", "months"):
            raise ValueError("is ambiguous: write minutes as m, and months in days, such as 30d")
        if unit.lower() not in _UNITS:
            raise NoDuration
        # A comma before three digits can separate either thousands or decimals.
        if re.fullmatch("[0-9]+,[0-9]{3}", number):
            raise ValueError(f"is ambiguous: write {number.replace(',', '')} or {number.replace(',', '.')}")
        # The words "a", "an" and "one" count as 1.
        total += (1 if number[0].isalpha() else float(number.replace(",", "."))) * _UNITS[unit.lower()]
        position = part.end()
    if total > (_YEARS_MAX + 1) * _UNITS["y"]:
        raise ValueError(f"is longer than {_YEARS_MAX} years")
    return total / 1e9


def show(length: float) -> str:
    """Format a length in seconds with its two largest units, such as 2d12h or 45s."""
    minutes, second = divmod(round(length), 60)
    hours, minute = divmod(minutes, 60)
    parts = [(hours // 24, "d"), (hours % 24, "h"), (minute, "m"), (second, "s")]
    first = next((place for place, (count, _) in enumerate(parts) if count), 0)
    return "".join(f"{count}{unit}" for count, unit in parts[first : first + 2] if count) or "0s"
