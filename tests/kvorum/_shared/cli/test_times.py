"""Times and durations on the command line."""

import time
from collections.abc import Iterator

import pytest

from kvorum._shared import durations
from kvorum._shared.cli import times

NOON = 1798286400  # 2026-12-26T12:00:00Z, a Saturday
HOUR, DAY = 3600, 86400


@pytest.fixture(autouse=True)
def central_europe() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


FORMS = {
    NOON: [
        "2026-12-26T12:00:00Z",
        "2026-12-26 07:00:00 -0500",
        "2026-12-26 12:00 UTC",
        " '2026-12-26 12:00:00 utc'\r\n",
        "2026-12-26 13:00:00+01",
        "2026-12-26 13:00 UTC+1",
        "2026-12-26 17:30 +05:30",
        "2026-12-26 07:00-05",
        "2026-12-26 07:00 America/New_York",
        "2026-12-26T13:00+01:00[Europe/Berlin]",
        "2026/12/26 13:00:00",
        "26.12.2026, 13:00",
        "12/26/2026, 1:00:00\N{NARROW NO-BREAK SPACE}PM",
        "26/12/2026 13:00",
        "20261226T120000Z",
        "2026-12-26T13-00-00.000",
        "Sat Dec 26 12:00:00 UTC 2026",
        "Sat Dec 26 13:00:00 CET 2026",
        "Sat Dec 26 15:00:00 +03 2026",
        "Sat Dec 26 04:00:00 AM PST 2026",
        "Sat 26 Dec 2026 12:00:00 PM UTC",
        "Sat 26 Dec 21:00:00 JST 2026",
        "Sat, 26 Dec 2026 13:00:00 +0100",
        "Sat, 26 Dec 2026 12:00:00 GMT",
        "Sat 2026-12-26 13:00:00 CET",
        "Sat Dec 26 2026 13:00:00 GMT+0100 (Central European Standard Time)",
        "2026-12-26 12:00:00 +0000 UTC m=+0.001",
        "2026-12-26 15:00:00 +0300 +03",
        "2026-12-26 20:00:00 +0800 CST",
        "[26/Dec/2026:12:00:00 +0000]",
        "December 26th, 2026 at 1pm",
        "Dec 26 13:00:00",
        "I1226 13:00:00.000000",
        "13:00",
        "12:00 (UTC)",
        "12:00:00Z",
        "today noon UTC",
        "@1798286400",
        "@1798286400000",
        "@1798286400000000000",
        "now",
    ],
    NOON + 0.25: ["2026-12-26t12:00:00.250000000z", "2026-12-26 13:00:00,250", "@1798286400.25", "@1798286400250"],
    NOON - 600: ["10m", "10m ago", "10 Minutes Ago", "-10min", "now-10m", "12:50", "12:50 p.m."],
    NOON - 13 * HOUR: ["2026-12-26", "26 Dec 2026", "12:00 AM", "2026-12-25 23:00 UTC"],
    NOON - 12 * HOUR: ["2026-12-26 UTC"],
    NOON - DAY: ["yesterday 13:00", "1 pm yesterday", "Friday 13:00", "a day ago"],
    NOON - 7 * DAY: ["last sat 13:00", "1w"],
    NOON - 91800.5: ["1d1.5h500ms"],
    NOON - 62 * DAY - 11.5 * HOUR: ["Sun Oct 25 02:30:00 CEST 2026"],
    NOON - 62 * DAY - 10.5 * HOUR: ["Sun Oct 25 02:30:00 CET 2026"],
}
REFUSED = {
    "": "not a time",
    "10": "write @10 for Unix time, or an age such as 10m",
    "+5m": "not a time",
    "yesterday": "'yesterday 00:00'",
    "13:01": "'yesterday 13:01'",
    "01/02/2026": "2026-01-02 or 2026-02-01",
    "26/12/26": "not a time",
    "Dec 2026": "not a time",
    "2026-13-01 00:00": "month must be",
    "2026-12-26 13:00 PM": "hour must be",
    "2026-12-26 12:00 13:00": "not a time",
    "2026-12-26 12:00 +01 +02": "not a time",
    "2026-12-26 12:00 +25": "no zone has",
    "2026-12-26 12:00 XYZ": "no known zone",
    "2026-12-26 12:00 Europe/Atlantis": "does not know the zone",
    "2026-12-26 12:00 CST": "China",
    "2026-12-26 12:00 IST": "India",
    "2026-12-26 12:00 +0100 UTC": "contradicts",
    "Fri Dec 26 12:00:00 UTC 2026": "is a Saturday",
    "2026-07-01 12:00 CET": "not in force",
    "2026-10-25 02:30": r"02:30:00\+02:00 or 2026-10-25T02:30:00\+01:00",
    "2026-10-25 02:30 Europe/Paris": "repeats",
    "2026-03-29 02:30": "skips",
    "0001-01-01": "not a time|before 1970",
    "9999-12-31 23:59 UTC": "after the year|not a time",
    "99999d": "before 1970",
    "1M ago": "ambiguous",
    "1,000s": "1000 or 1.000",
}


def test_forms() -> None:
    for seconds, texts in FORMS.items():
        assert {text: times.parse(text, NOON) for text in texts} == dict.fromkeys(texts, seconds)
        assert times.parse(times.show(seconds)) == int(seconds)
        assert times.parse(times.describe(seconds)) == seconds


def test_invalid_and_ambiguous_times_are_refused() -> None:
    for text, reason in REFUSED.items():
        with pytest.raises(ValueError, match=reason) as refusal:
            times.parse(text, NOON)
        assert str(refusal.value).startswith(repr(text))


def test_a_date_without_a_year_crosses_new_year() -> None:
    assert times.parse("Dec 26 13:00:00", NOON + 10 * DAY) == NOON


def test_a_shared_zone_name_means_the_local_zone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "CST-8")
    time.tzset()
    assert times.parse("Sat Dec 26 20:00:00 CST 2026") == NOON


def test_the_description_has_the_offset_and_the_age() -> None:
    assert times.describe(NOON, NOON + DAY + HOUR + 5) == "2026-12-26T13:00:00+01:00 (1d1h ago)"
    assert times.describe(NOON + 0.5, NOON - 90) == "2026-12-26T13:00:00.500+01:00 (1m30s from now)"


def test_durations() -> None:
    forms = {30 * DAY: ["30days", "30 Days", "30D", "P30D", "4w 2d"], 5400: ["1,5h", "1 hour and 30 mins", "PT1H30M"]}
    for seconds, texts in forms.items():
        assert {durations.seconds(text) for text in texts} == {seconds}
    for text, reason in {"1 month": "30d", "9" * 400 + "s": "292 years"}.items():
        with pytest.raises(ValueError, match=reason):
            durations.seconds(text)
