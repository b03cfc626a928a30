"""Progress is shown on a terminal only."""

from __future__ import annotations

import io
import sys

import pytest

from kvorum._shared.cli import progress
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def show_all() -> None:
    with progress.bar("Saving") as show:
        show(50, 200)
        assert not sys.stderr.isatty() or "25%" in sys.stderr.getvalue()  # type: ignore[attr-defined]
    with progress.bar("Restoring") as show:
        show(0.4, 1, "25 changes")
    with progress.clock("Defragmenting"):
        pass


def test_a_terminal_shows_how_far_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", Terminal())
    show_all()
    shown = sys.stderr.getvalue()  # type: ignore[attr-defined]
    assert "Saving" in shown
    assert "100%" in shown
    assert "40%  25 changes" in shown


def test_the_detail_changes_while_the_total_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    with progress.bar("Saving") as show:
        show(0, 0, "measuring")
        assert "measuring" in terminal.getvalue()


def test_a_file_gets_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    show_all()
    assert sys.stderr.getvalue() == ""  # type: ignore[attr-defined]


def test_the_output_of_a_command_stays_the_same(node: FakeNode) -> None:
    assert ctl(f"--endpoints={node.address}", "compaction", "1") == (0, b"compacted revision 1\n", b"")
