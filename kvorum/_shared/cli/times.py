"""Points in time on the command line, as seconds since the epoch (docs/develop/history.md#times-and-durations)."""

from __future__ import annotations

import re
import sys
import time
from datetime import UTC, datetime
from typing import Any

import click

from kvorum._shared import durations
from kvorum._shared.cli import dates

HELP = "a time such as '2026-12-26 14:05 UTC', 09:14:39 or @1798286400, or an age such as '10m ago'"

_LENGTH_MAX = 200
_YEAR_9999 = 253_370_764_800
"""The Unix time at which the year 9999 begins. Any earlier time can be shown in every time zone."""
_EPOCH_UNITS = {13: 10**3, 16: 10**6, 19: 10**9}
"""The divisors that turn Unix times in milliseconds, microseconds and nanoseconds into seconds, by number of digits."""


def parse(text: str, now: float | None = None) -> float:
    """The time that `text` names. Ages and times of day are relative to `now`, by default to the present.

    Raises:
      ValueError: `text` is no time, is ambiguous, or is before 1970 or after 9998.
    """
    if len(text) > _LENGTH_MAX:
        raise ValueError(f"{text[:40]!r}... is not a time: it has more than {_LENGTH_MAX} characters")
    try:
        seconds = _instant(" ".join(text.split()).strip("\"' "), time.time() if now is None else now)
    except dates.NoDate:
        raise ValueError(f"{text!r} is not a time: expected {HELP}") from None
    except ValueError as error:
        raise ValueError(f"{text!r} {error}") from None
    if seconds <= 0:
        raise ValueError(f"{text!r} is before 1970")
    if seconds >= _YEAR_9999:
        raise ValueError(f"{text!r} is after the year 9998")
    return seconds


def _instant(text: str, now: float) -> float:
    if text.lower() == "now":
        return now
    if number := re.fullmatch(r"(@?)([0-9]+)(?:[.,]([0-9]+))?", text):
        if not number[1]:
            raise ValueError(f"is not a time, but a number: write @{text} for Unix time, or an age such as {text}m")
        return float(f"{number[2]}.{number[3] or 0}") / _EPOCH_UNITS.get(len(number[2]), 1)
    try:
        # An age can be written as "10m", "10m ago", "-10m" or "now - 10m".
        return now - durations.seconds(re.sub(r"(?i)^(now ?)?- ?| ago$", "", text))
    except durations.NoDuration:
        return dates.instant(text, now)


def show(seconds: float) -> str:
    """Format a Unix time as RFC 3339 in the local time zone, in whole seconds. parse() accepts the result."""
    return _local(int(seconds), "seconds")


def describe(seconds: float, now: float | None = None) -> str:
    """Format a Unix time with its zone offset and its age, such as `2026-12-26T13:05:00+01:00 (10m ago)`.

    parse() accepts the result.
    """
    age = (time.time() if now is None else now) - seconds
    distance = f"{durations.show(age)} ago" if age >= 0 else f"{durations.show(-age)} from now"
    return f"{_local(seconds, 'milliseconds' if seconds % 1 else 'seconds')} ({distance})"


def announce(flag: str, seconds: float) -> None:
    """Print to stderr how the value of the option `flag` was understood: as the Unix time `seconds`."""
    print(f"{flag} is {describe(seconds)}", file=sys.stderr, flush=True)


def _local(seconds: float, precision: str) -> str:
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(timespec=precision).replace("+00:00", "Z")


class Time(click.ParamType[float]):
    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return value if isinstance(value, float) else parse(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
