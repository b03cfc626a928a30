"""Reads a date, a time of day and a zone, in the forms that people and common programs write.

Each field is cut out of the text by its own pattern, so their order is free, and nothing may be left over. General
parsers such as dateutil are not used because they guess: the order of day and month, an unknown zone, a repeated hour.

The message of a ValueError, such as "is before 1970", continues a sentence that begins with the parsed text.
"""

from __future__ import annotations

import re
import time
import zoneinfo
from datetime import date, datetime, timedelta, timezone, tzinfo

_MONTHS = "january february march april may june july august september october november december"
_WEEKDAYS = "monday tuesday wednesday thursday friday saturday sunday"
_ZONES = {
    0: "z ut utc gmt wet",
    1: "cet met west bst wat",
    2: "cest mest eet sast cat",
    3: "eest msk eat idt",
    5: "pkt",
    7: "wib",
    8: "hkt sgt awst",
    9: "jst kst",
    9.5: "acst",
    10: "aest",
    10.5: "acdt",
    11: "aedt",
    12: "nzst",
    13: "nzdt",
    -2.5: "ndt",
    -3: "adt brt",
    -3.5: "nst",
    -4: "edt",
    -5: "est cdt",
    -6: "mdt",
    -7: "mst pdt",
    -8: "pst akdt",
    -9: "akst",
    -10: "hst",
}
_HOURS = {name: hours for hours, names in _ZONES.items() for name in names.split()}
_SHARED_NAMES = {
    "cst": "-06:00 (America) or +08:00 (China)",
    "ist": "+05:30 (India), +02:00 (Israel) or +01:00 (Ireland)",
    "ast": "-04:00 (Atlantic) or +03:00 (Arabia)",
}
_FRACTION = r"(?:[.,](?P<fraction>\d+))?"
_HALF = r" ?(?P<half>[ap])\.?m\b\.?"
_CLOCK = rf"(?<!\d)(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d){_FRACTION})?(?!\d)"
_OFFSET = r"(?:utc|gmt)?(?P<sign>[+-])(?P<hours>\d\d?)(?::?(?P<minutes>[0-5]\d))?(?![\d:])"
_REWRITES = (
    (r" m=[+-][\d.]+$", ""),  # Go's monotonic reading
    (r"(\dz|:\d\d.*[+-]\d\d:?\d\d) \(.*\)$", r"\1"),  # a comment after the offset
    (r"^[iwef](\d\d)(\d\d) (?=\d\d:)", r"--\1-\2 "),  # klog
    (r"^(\d{4})(\d\d)(\d\d)[t_ -](\d\d):?(\d\d)", r"\1-\2-\3 \4:\5"),  # ISO 8601's basic format
    (r"^(\S+ \d\d:\d\d)(\d\d)", r"\1:\2"),
    (r"^(\d{4}-\d\d-\d\d)[t_](\d\d)-(\d\d)-(\d\d)(?![\d:])", r"\1 \2:\3:\4"),  # in file names
    (r"(?<=\d)[t_](?=\d)", " "),
    (r"(\d\d?)[/-]([a-z]{3})[/-](\d{4}):?", r"\1 \2 \3 "),  # access logs
    (r"\bnoon\b", "12:00"),
    (r"\bmidnight\b", "00:00"),
    (r"(?<![\d:.,])(\d\d?)(?= ?[ap]\.?m\b)", r"\1:00"),
)


class NoDate(ValueError):
    """The text does not have the form of a date or a time of day."""


class _Text:
    """The part of the text that has not been understood yet."""

    def __init__(self, text: str) -> None:
        self.rest = text.lower().replace("\N{MINUS SIGN}", "-")
        for pattern, replacement in _REWRITES:
            self.rest = re.sub(pattern, replacement, self.rest)

    def take(self, pattern: str) -> re.Match[str] | None:
        found = re.search(pattern, self.rest, re.ASCII)
        if found:
            self.rest = f"{self.rest[: found.start()]} {self.rest[found.end() :]}"
        return found

    def take_name(self, names: str) -> int | None:
        """Remove a word that is one of the space-separated `names`, or its first three or more letters.

        Returns the index of that name, or None if the text has no such word.
        """
        for place, name in enumerate(names.split()):
            if self.take(rf"\b({'|'.join(name[:length] for length in range(3, len(name) + 1))})\b\.?"):
                return place
        return None


def instant(words: str, now: float) -> float:
    """The Unix time that `words` names as a date, a time of day or both. Without a zone, they are local.

    The fields are first cut out of the text, then checked for leftovers and contradictions, and then combined. Missing
    parts of the date are taken from the Unix time `now`. Raises NoDate if the text has another form, and ValueError if
    it is ambiguous or names no valid time.
    """
    text = _Text(words)
    region = text.take(r"\b[a-z]+(/[a-z][a-z_-]*[a-z])+(?![\w+-])")
    numeric = _numeric_date(text)
    clock = text.take(f"{_CLOCK}(?:{_HALF})?")
    offset = text.take(_OFFSET) if clock else None
    if offset:  # Go repeats the offset of a zone that has no name
        text.take(rf"(?<!\S){re.escape(offset[0].removesuffix('00'))}\s*$")
    relative = text.take(r"\b(today|yesterday|last)\b")
    weekday = text.take_name(_WEEKDAYS)
    month = text.take_name(_MONTHS)
    if month is not None and numeric is None:
        year = text.take(r"\b\d{4}\b")
        day = text.take(r"\b(\d\d?)(st|nd|rd|th)?\b\.?")
        if day is None:
            raise NoDate
        numeric = int(year[0]) if year else None, month + 1, int(day[1])
    elif month is not None:
        raise NoDate
    while text.take(r"\b(at|on|of)\b|[,()\[\]]"):
        pass
    name = text.take(r"\b[a-z]{1,5}\b")
    word = relative[0] if relative else ""
    # Refuse leftovers, a relative word beside a date, "last" without a weekday, and "today" or "yesterday" with one.
    if text.rest.strip() or (word and numeric) or (word and (word == "last") != (weekday is not None)):
        raise NoDate
    if not clock and not numeric:
        if word or weekday is not None:
            raise ValueError(f"is not a time of day: write '{words} 00:00', or an age such as '24h ago'")
        raise NoDate

    year_given = numeric[0] if numeric else None
    if year_given is not None and not 1969 <= year_given <= 9998:  # near its limits, datetime cannot convert zones
        raise ValueError("is before 1970" if year_given < 1969 else "is after the year 9998")
    label = name[0] if name else ""
    zone = _zone(offset, label, region[0] if region else "")
    today = datetime.fromtimestamp(now, zone).date()
    try:
        calendar_day = _day(numeric, word, weekday, today)
        moment = datetime(calendar_day.year, calendar_day.month, calendar_day.day, *_clock(clock), tzinfo=zone)
        # Around a clock change, the two values of `fold` give different Unix times.
        readings = sorted({moment.replace(fold=fold).timestamp() for fold in (0, 1)})
    except (ValueError, OverflowError) as error:
        raise ValueError(f"is not a time: {error}") from None
    if weekday not in (None, calendar_day.weekday()):
        raise ValueError(f"contradicts itself: {calendar_day} is a {_WEEKDAYS.split()[calendar_day.weekday()].title()}")
    seconds = _only_reading(readings, moment, label if zone is None else "")
    if not numeric and not word and seconds > now:
        earlier = f"yesterday {words}" if weekday is None else f"last {words}"
        raise ValueError(f"is ambiguous, because it is still to come today: write '{earlier}', or add the date")
    return seconds


def _numeric_date(text: _Text) -> tuple[int | None, int, int] | None:
    """Remove a date in digits from the text, and return its year (None if it has none), month and day."""
    if found := text.take(r"(?<![\d:.])(\d{4})([-/.])(\d\d?)\2(\d\d?)(?!\d)"):
        return int(found[1]), int(found[3]), int(found[4])
    if found := text.take(r"^--(\d\d)-(\d\d)"):
        return None, int(found[1]), int(found[2])
    if found := text.take(r"(?<![\d:.])(\d\d?)([-/.])(\d\d?)\2(\d{4})(?!\d)"):
        first = int(found[1])
        second = int(found[3])
        year = int(found[4])
        if found[2] == "." or first > 12 or first == second:  # with dots, the day always comes first
            return year, second, first
        if second > 12:
            return year, first, second
        raise ValueError(f"is ambiguous: write {year}-{first:02}-{second:02} or {year}-{second:02}-{first:02}")
    return None


def _day(numeric: tuple[int | None, int, int] | None, word: str, weekday: int | None, today: date) -> date:
    """The calendar day that the parsed fields name.

    `numeric` is (year or None, month, day), if the text has a date. Otherwise the day is relative to `today`, by
    `weekday` (0 is Monday) and by `word`, which is "today", "yesterday", "last" or "".
    """
    if numeric is None:
        if weekday is None:
            return today - timedelta(days=1) if word == "yesterday" else today
        days_ago = (today.weekday() - weekday) % 7
        if days_ago == 0 and word == "last":
            days_ago = 7
        return today - timedelta(days=days_ago)
    year, month, day = numeric
    if year is None:  # choose the latest year in which the date is at most one calendar month ahead
        months_ahead = month - today.month
        year = today.year
        if months_ahead > 1:
            year -= 1
        elif months_ahead < -10:
            year += 1
    return date(year, month, day)


def _clock(clock: re.Match[str] | None) -> tuple[int, int, int, int]:
    """The hour (0 to 23), minute, second and microsecond of a matched time of day. Without one, it is midnight."""
    if clock is None:
        return 0, 0, 0, 0
    hour = int(clock["hour"])
    if clock["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be in 1..12")
        hour %= 12
        if clock["half"] == "p":
            hour += 12
    return hour, int(clock["minute"]), int(clock["second"] or 0), int((clock["fraction"] or "").ljust(6, "0")[:6])


def _zone(offset: re.Match[str] | None, name: str, region: str) -> tzinfo | None:
    """The time zone that an offset, an abbreviation or a region names. None is the local zone."""
    # An abbreviation that this machine's zone uses means that zone, unless it is a name for UTC, such as GMT.
    is_local = name in map(str.lower, time.tzname) and _HOURS.get(name) != 0
    if name and not (is_local or name in _HOURS or name in _SHARED_NAMES):
        raise ValueError(f"is not a time: {name.upper()} is no known zone. Write an offset such as +01:00")
    if offset:
        hours = (int(offset["hours"]) + int(offset["minutes"] or 0) / 60) * (-1 if offset["sign"] == "-" else 1)
        if abs(hours) > 14:
            raise ValueError(f"is not a time: no zone has the offset {offset[0]}")
        if not is_local and _HOURS.get(name, hours) != hours:
            raise ValueError(f"contradicts itself: {name.upper()} does not have the offset {offset[0]}")
        return timezone(timedelta(hours=hours))
    if region:
        if name:
            raise ValueError("is ambiguous: it has two zones")
        for known in zoneinfo.available_timezones():
            if known.lower() == region:
                return zoneinfo.ZoneInfo(known)
        raise ValueError(f"is not a time: this machine does not know the zone {region}. Write an offset such as +01:00")
    if is_local or not name:
        return None
    if name in _SHARED_NAMES:
        raise ValueError(f"is ambiguous: instead of {name.upper()}, write {_SHARED_NAMES[name]}")
    return timezone(timedelta(hours=_HOURS[name]))


def _only_reading(readings: list[float], moment: datetime, local_name: str) -> float:
    """Choose among `readings`, the Unix times that `moment` can mean around a clock change.

    `local_name` is the local zone's abbreviation, if one was given. Raises ValueError unless exactly one time fits.
    """
    # A time of day that a clock change skips turns into another when it is converted back.
    shown = {reading: datetime.fromtimestamp(reading, moment.tzinfo).astimezone(moment.tzinfo) for reading in readings}
    real = [reading for reading in readings if shown[reading].time() == moment.time()]
    if not real:
        raise ValueError("is not a time: a clock change skips it. Add an offset such as +01:00")
    named = [reading for reading in real if local_name in ("", str(shown[reading].tzname()).lower())]
    if len(named) == 1:
        return named[0]
    choices = " or ".join(shown[reading].isoformat() for reading in real)
    if named:
        raise ValueError(f"is ambiguous, because a clock change repeats it: write {choices}")
    raise ValueError(f"is ambiguous, because {local_name.upper()} is not in force then: write {choices}, or an offset")
