"""The section `large` meets no goal that the member has missed."""

from __future__ import annotations

from pathlib import Path

import pytest

from ops.bench import large, loads
from ops.bench.systems import Cluster, Member


@pytest.mark.parametrize(("answered", "p99_ms"), [(7500, 8), (7490, 8), (7000, 850), (1500, 11_850)])
def test_a_stall_that_outlasts_the_window_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answered: int, p99_ms: float
) -> None:
    monkeypatch.setattr(loads, "measure", lambda *_: loads.Measured(answered / 15, answered, 1, 8, 0))
    trial = large.Trial(large.FULL, Cluster("kvorum", [Member("kvorum", tmp_path, 20_000, {})] * 3))
    assert trial._load("get") == pytest.approx(p99_ms)
