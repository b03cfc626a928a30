"""The section `large` meets no goal that the member has missed."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from ops.bench import large


@pytest.mark.parametrize(("answered", "p99_ms"), [(7500, 8), (7490, 8), (7000, 850), (1500, 11_850)])
def test_a_stall_that_outlasts_the_window_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answered: int, p99_ms: float
) -> None:
    result = {"operations": answered, "seconds": 15, "p99_ms": 8, "errors": 0}
    monkeypatch.setattr(large, "run_load", lambda *_, **__: result)
    monkeypatch.setattr(large, "free_block", lambda _: 20_000)
    trial = large.Trial(large.FULL, tmp_path, ExitStack())
    assert trial._load("get")["p99_ms"] == pytest.approx(p99_ms)
