"""The place of a time among marks that can be wrong. tests/storage/state/test_times.py compares it with a model."""

from __future__ import annotations

import pytest

from kvorum._shared.time_marks import Cut, cut


@pytest.mark.parametrize(
    ("seconds", "time", "expected"),
    [
        pytest.param([10, 20, 30], 5, Cut(0, 0, False), id="before all"),
        pytest.param([10, 20, 30], 20, Cut(2, 2, False), id="at a mark"),
        pytest.param([10, 20, 30], 35, Cut(3, 3, False), id="after all"),
        pytest.param([10, 20, 19.5, 30], 19.7, Cut(1, 1, False), id="a delay between members"),
        pytest.param([10, 86_411, 13, 19], 16, Cut(3, 3, True), id="after a clock was ahead"),
        pytest.param([10, 86_411, 13, 19], 12, Cut(1, 2, False), id="while it was ahead"),
        pytest.param([5, 10, 86_411, 13, 19], 7, Cut(1, 1, False), id="before it was ahead"),
        pytest.param([10, 20, -86_000, 40], 15, Cut(1, 1, True), id="before a clock was behind"),
        pytest.param([10, 20, 30, 15, 25, 35], 22, Cut(2, 4, False), id="a period recorded twice"),
    ],
)
def test_cut(seconds: list[float], time: float, expected: Cut[int]) -> None:
    marks = enumerate(round(second * 1000) for second in seconds)
    assert cut(marks, len(seconds), round(time * 1000)) == expected
