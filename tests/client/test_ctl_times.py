"""Times on the command line."""

import time
from collections.abc import Iterator

import pytest

from kvorum._cli import times

NOON = 1798286400  # 2026-12-26T12:00:00Z


@pytest.fixture(autouse=True)
def central_europe() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("2026-12-26T12:00:00Z", NOON),
        ("2026-12-26t12:00:00.250000000z", NOON + 0.25),
        ("2026-12-26 07:00:00 -0500", NOON),
        ("2026-12-26 13:05", NOON + 300),
        ("10m", NOON - 600),
        ("1d1.5h500ms", NOON - 91800.5),
    ],
)
def test_forms(text: str, seconds: float) -> None:
    assert times.parse(text, NOON) == seconds
    assert times.parse(times.show(seconds)) == int(seconds)


@pytest.mark.parametrize(
    "text", ["", "10", "-5m", "2026-12-26", "2026-13-01 00:00", "99999d", "2026-10-25 02:30", "2026-03-29 02:30"]
)
def test_invalid_and_ambiguous_times_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match=repr(text)):
        times.parse(text, NOON)
