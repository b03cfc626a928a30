"""The watch process pauses only while it competes for the CPUs."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.runtime.cpu_wait import CpuWait
from cluster.watch.pacing import SECONDS_MAX, Pacer


def pauses(*deliveries: tuple[float, float, float]) -> list[float]:
    """Each delivery has the milliseconds since the previous one, on a CPU, and waiting for one."""
    pacer, now, worked, waited, found = Pacer(), 0.0, 0.0, 0.0, []
    for apart, work, wait in deliveries:
        now, worked, waited = now + apart / 1000, worked + work / 1000, waited + wait / 1000
        found.append(pacer.pause_after_delivery(now, worked, waited))
    return found


def test_there_is_no_pause_while_a_cpu_is_free_however_expensive_the_deliveries_are() -> None:
    assert not any(pauses(*[(5, 5, 0.1)] * 100))


def test_the_pause_follows_the_contention() -> None:
    found = pauses(*[(5, 1, 2)] * 30, *[(20, 2, 15)] * 10, *[(5, 1, 0)] * 15)
    assert (found[29], found[39], found[-1]) == (pytest.approx(0.006, rel=0.01), SECONDS_MAX, 0)


def test_cheap_or_rare_deliveries_are_not_batched_on_a_busy_machine() -> None:
    assert not any(pauses(*[(5, 0.04, 4)] * 30))
    assert not any(pauses(*[(100, 5, 50)] * 30))


def test_waiting_during_a_quiet_period_causes_no_pause_afterwards() -> None:
    assert not any(pauses((3_600_000, 900, 900), (1, 1, 0), (1, 1, 0)))


def test_the_waits_of_all_threads_are_added(tmp_path: Path) -> None:
    for thread, line in ("7", "900 250000000 3\n"), ("8", "100 500000000 1\n"):
        (tmp_path / thread).mkdir()
        (tmp_path / thread / "schedstat").write_text(line)
    cpu_wait = CpuWait(str(tmp_path))
    assert cpu_wait.seconds() == 0.75
    (tmp_path / "7" / "schedstat").write_text("900 1500000000 4\n")
    assert cpu_wait.seconds() == 2
    assert CpuWait(str(tmp_path / "missing")).seconds() == 0
