"""Parses the values of settings: numbers, durations, lists and booleans, in the syntax of Go's flags.

Each function raises ConfigError with the name of the setting.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.config.settings import ConfigError
from kvorum._shared import go_syntax
from kvorum._shared.durations import nanoseconds

Get = Callable[[str], str]
"""A function that returns the unparsed value of a setting, given its name."""
Warn = Callable[[str], object]
"""A function that receives a warning to be logged."""


def number(setting: str, get: Get) -> int:
    """Parse a setting as an integer. As in Go, it may have underscores and a base: 0x10, 0o20, 020, 0b10000."""
    text = get(setting).strip()
    try:
        return go_syntax.integer(text, 0)
    except ValueError:
        hint = ". A leading zero means octal, so remove it" if text.startswith("0") and text.isdecimal() else ""
        raise ConfigError(f"--{setting} {text!r}: expected a whole number{hint}") from None


def unsigned(setting: str, get: Get, most: int) -> int:
    """Parse a setting as a non-negative integer.

    A value above `most` is silently lowered to it, so `most` must be large enough to mean "unlimited" in practice.
    """
    value = number(setting, get)
    if value < 0:
        raise ConfigError(f"--{setting} {value}: expected 0 or more")
    return min(value, most)


def between(setting: str, get: Get, least: int, most: int) -> int:
    value = number(setting, get)
    if not least <= value <= most:
        raise ConfigError(f"--{setting} {value}: expected {least} to {most}")
    return value


def boolean(setting: str, get: Get) -> bool:
    text = get(setting)
    if text not in go_syntax.BOOLEANS:
        raise ConfigError(f"--{setting} {text!r}: expected true or false")
    return go_syntax.BOOLEANS[text]


def choice(setting: str, get: Get, choices: tuple[str, ...]) -> str:
    text = get(setting)
    if text not in choices:
        raise ConfigError(f"--{setting} {text!r}: expected one of {', '.join(choices)}")
    return text


def texts(text: str) -> tuple[str, ...]:
    """The items of a comma-separated list."""
    return tuple(part.strip() for part in text.split(",") if part.strip())


def seconds(setting: str, get: Get, expected: str = "a duration like 30m or 1h30m") -> int:
    """Parse a setting as a duration in whole seconds. A positive duration is at least 1, and a negative one is 0."""
    duration_ms = milliseconds(setting, get, expected)
    return max(1, duration_ms // 1000) if duration_ms else 0


def milliseconds(setting: str, get: Get, expected: str = "a duration like 5s, 30m or 1h30m") -> int:
    """Parse a setting as a duration in milliseconds. A positive duration is at least 1, and a negative one is 0."""
    text = get(setting).strip()
    magnitude = text[1:] if text.startswith(("+", "-")) else text
    duration_ns = 0 if magnitude == "0" else nanoseconds(magnitude)
    if duration_ns is None or any(char.isdigit() and not char.isascii() for char in text):
        raise ConfigError(f"--{setting} {text!r}: expected {expected}")
    if duration_ns > DURATION_NS_MAX:
        raise ConfigError(f"--{setting} {text!r}: expected at most 292 years")
    return max(1, round(duration_ns / 1e6)) if duration_ns and not text.startswith("-") else 0


DURATION_NS_MAX = 1 << 63
"""The longest duration that Go can represent, about 292 years."""
