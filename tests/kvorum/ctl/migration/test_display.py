"""What `kvorumctl migrate` shows of its state."""

from __future__ import annotations

import io
import sys

import pytest

from kvorum._shared.cli import progress


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [100.0]
    monkeypatch.setattr(progress, "monotonic", lambda: now[0])
    return now


def show(clock: list[float]) -> None:
    """Twenty states within 19 seconds, a text that stays, and an error of somebody else."""
    display = progress.StatusLine(sys.stdout)
    for number in range(20):
        display.state(f"state {number}")
        clock[0] += 1
    display.line("copied")
    display.state("in step")
    display.end()
    print("Error: x")


def test_a_terminal_has_one_line_that_changes(monkeypatch: pytest.MonkeyPatch, clock: list[float]) -> None:
    monkeypatch.setattr("sys.stdout", terminal := Terminal())
    show(clock)
    states = "".join(f"\r\x1b[Kstate {number}" for number in range(20))
    assert terminal.getvalue() == f"{states}\r\x1b[Kcopied\n\r\x1b[Kin step\nError: x\n"


def test_a_log_has_a_line_now_and_then(capsys: pytest.CaptureFixture[str], clock: list[float]) -> None:
    show(clock)
    assert capsys.readouterr().out == "state 0\nstate 10\ncopied\nin step\nError: x\n"
