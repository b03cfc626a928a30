"""Points in time on the command line, as seconds since the epoch."""

from __future__ import annotations

import re
import time
from datetime import datetime
from typing import Any

import click

from kvorum._durations import nanoseconds

HELP = "RFC 3339, a local time such as '2026-12-26 14:05', or an age such as 10m or 2d12h"

_YEAR_9999 = 253_370_764_800
"""Any earlier time can be shown in every time zone."""
_DATE_AND_TIME = r"[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]+)?)? ?(Z|[+-][0-9]{2}:?[0-9]{2})?"


def parse(text: str, now: float | None = None) -> float:
    """The time that `text` names. An age counts back from `now`, by default from the present.

    Raises:
      ValueError: `text` has another form, is before 1970 or after 9998, or is a local time that a clock change repeats
        or skips.
    """
    text = text.strip()
    if (age := nanoseconds(text, days=True)) is not None:
        seconds = (time.time() if now is None else now) - age / 1e9
    elif re.fullmatch(_DATE_AND_TIME, text.upper()):
        try:
            moment = datetime.fromisoformat(re.sub(" (?=[Z+-])", "", text.upper()))
            seconds, other = moment.timestamp(), moment.replace(fold=1).timestamp()
        except (ValueError, OverflowError) as error:
            raise ValueError(f"{text!r} is not a time: {error}") from None
        if seconds != other:
            raise ValueError(f"a clock change repeats or skips the local time {text!r}: add an offset such as +01:00")
    else:
        raise ValueError(f"{text!r} is not a time: expected {HELP}")
    if seconds <= 0:
        raise ValueError(f"{text!r} is before 1970")
    if seconds >= _YEAR_9999:
        raise ValueError(f"{text!r} is after the year 9998")
    return seconds


def show(seconds: float) -> str:
    """RFC 3339 in the local time zone, in whole seconds. parse() accepts it."""
    return datetime.fromtimestamp(int(seconds)).astimezone().isoformat().replace("+00:00", "Z")


class Time(click.ParamType[float]):
    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        try:
            return value if isinstance(value, float) else parse(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
