"""When the supervisor counts a process as crashing, and an entry of the run directory as lost."""

from __future__ import annotations

import os
import shutil
import socket
import tempfile
from collections.abc import Iterator

import pytest

from cluster.runtime.run_dir import LOST_SECONDS, RunDir
from cluster.supervisor.process_manager import CRASH_LOOP_FAILURES, STEADY_SECONDS, ManagedProcess


def after(*runs: tuple[float, bool]) -> ManagedProcess:
    process = ManagedProcess("watch")
    for seconds, failed in runs:
        process.ended(seconds, failed=failed)
    return process


def test_only_failures_in_quick_succession_are_a_crash_loop() -> None:
    nearly = [(1.0, True)] * (CRASH_LOOP_FAILURES - 1)
    assert not after(*nearly).in_crash_loop(0)
    assert after(*nearly, (1.0, True)).in_crash_loop(0)
    assert not after(*nearly, (1.0, False)).in_crash_loop(0)
    assert not after(*nearly, (STEADY_SECONDS, True)).in_crash_loop(0)


def test_a_steady_run_ends_a_crash_loop() -> None:
    process = after(*[(0.0, True)] * CRASH_LOOP_FAILURES)
    process.process, process.started_at = object(), 100.0  # type: ignore[assignment]
    assert process.in_crash_loop(99.0 + STEADY_SECONDS)
    assert not process.in_crash_loop(100.0 + STEADY_SECONDS)


@pytest.fixture
def run_dir() -> Iterator[RunDir]:
    with tempfile.TemporaryDirectory() as base:
        made = RunDir.create({"RUNTIME_DIRECTORY": base})
        bind(made)
        assert made.missing() == []
        yield made
        made.remove()


def bind(run_dir: RunDir) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{run_dir.path}/calls")


def test_a_socket_is_lost_only_if_it_stays_away(run_dir: RunDir) -> None:
    os.unlink(f"{run_dir.path}/calls")
    assert run_dir.lost(0.0) == []
    bind(run_dir)
    assert run_dir.lost(LOST_SECONDS) == []
    os.unlink(f"{run_dir.path}/calls")
    assert run_dir.lost(2 * LOST_SECONDS) == []
    assert run_dir.lost(3 * LOST_SECONDS) == ["calls"]


def test_other_files_may_come_and_go(run_dir: RunDir) -> None:
    with tempfile.NamedTemporaryFile(dir=run_dir.path):
        run_dir.missing()
    assert run_dir.missing() == []
    shutil.rmtree(run_dir.path)
    assert run_dir.missing() == ["OWNER", "calls"]
