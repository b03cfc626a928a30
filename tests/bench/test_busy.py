"""Which CPU time makes the benchmark refuse to record."""

from __future__ import annotations

import os

import pytest

from ops.bench import busy
from ops.bench.busy import History, Process, Usage, used_by_others

OWN = 10


def process(parent: int, seconds: float, *, started: int = 0, kernel: bool = False) -> Process:
    return Process("p", parent, started, kernel, seconds)


def test_parse_stat() -> None:
    text = "350 (a) b (c) I 2 0 0 0 -1 2129984 0 0 0 0 100 200 300 400 20 0 1 0 153 0 0\n"
    assert busy.parse_stat(text) == Process("a) b (c", 2, 153, True, 1000 / os.sysconf("SC_CLK_TCK"))
    own = busy.processes()[os.getpid()]
    assert (own.parent, own.kernel) == (os.getppid(), False)


def test_own_descendants_and_kernel_threads_do_not_count() -> None:
    def table(seconds: float) -> dict[int, Process]:
        parents = {1: 0, OWN: 1, 11: OWN, 12: 11}
        return {2: process(0, seconds, kernel=True)} | {pid: process(above, seconds) for pid, above in parents.items()}

    assert used_by_others(table(1), table(3) | {13: process(12, 5)}, OWN) == {"p (pid 1)": 2}


def test_short_and_new_processes_count() -> None:
    before = {1: process(0, 50)}
    after = {1: process(0, 52), 5: process(1, 1)}  # 1 has waited for a child that no sample saw.
    assert used_by_others(before, after, OWN) == {"p (pid 1)": 2, "p (pid 5)": 1}


def test_a_process_that_ends_counts_only_since_the_last_sample() -> None:
    before = {1: process(0, 0), 5: process(1, 100), 6: process(5, 200)}
    assert used_by_others(before, {1: process(0, 301)}, OWN) == {"p (pid 1)": 1}
    reused = {1: process(0, 300), 5: process(1, 2, started=9)}
    assert used_by_others(before, reused, OWN) == {"p (pid 5)": 2}


def worst(*periods: tuple[float, int]) -> Usage:
    """The busiest window of periods, each with its CPUs and its seconds."""
    history = History()
    for cpus, seconds in periods:
        for _ in range(seconds // 3):
            history.add(Usage({"p": 3 * cpus}, 3))
    return history.worst


def test_blips_and_idle_daemons_pass() -> None:
    assert not worst((2, 6), (0.03, 300), (1, 12), (0.03, 300)).busy


def test_a_long_section_does_not_hide_a_job() -> None:
    usage = worst((0, 450), (1, 30), (0, 450))
    assert (usage.busy, usage.cpus) == (True, 0.5)


def test_the_message_names_the_busiest() -> None:
    usage = Usage({"d": 0.03, "b": 1.5, "a": 3, "c": 0.3}, 3)
    assert str(usage) == "other processes used 1.61 CPUs over 3 s (limit 0.25): a 1.00, b 0.50, c 0.10"


@pytest.mark.parametrize(("cpus", "found"), [([1, 1, 0, 2], 0), ([1, 1, 2, 0], 2), ([0], 0)])
def test_waiting_ends_at_the_first_quiet_sample(monkeypatch: pytest.MonkeyPatch, cpus: list[int], found: int) -> None:
    monkeypatch.setattr(busy, "sample", iter([Usage({"p": each}, 1) for each in cpus]).__next__)
    assert busy.wait_for_quiet(3).cpus == found
