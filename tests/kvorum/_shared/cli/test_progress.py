"""A terminal shows progress at once, and a log gets an occasional line."""

from __future__ import annotations

import io
import itertools
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from kvorum import errors
from kvorum._shared.cli import progress
from kvorum.ctl import main
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl
from tests.support.terminal_text import Terminal
from tests.timing import eventually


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


def test_a_log_gets_nothing_from_a_quick_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    with progress.logged():
        show_all()
    assert sys.stderr.getvalue() == ""  # type: ignore[attr-defined]


def test_the_output_of_a_command_stays_the_same(node: FakeNode) -> None:
    assert ctl(f"--endpoints={node.address}", "compaction", "1") == (0, b"compacted revision 1\n", b"")


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    """A log for standard error, with a line every 10 ms. A test sets sys.stderr itself, or pytest would replace it."""
    monkeypatch.setattr(progress, "LINE_SECONDS", 0.01)
    return io.StringIO()


def test_a_log_gets_the_open_activities_while_they_block(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", log)
    with progress.logged(), progress.task("Verifying") as outer:
        outer(0, 0, "snapshot 2 of 5")
        with progress.bar("Restoring") as inner:
            inner(0.4, 1, "81920 changes")
            eventually(lambda: " s: Verifying: snapshot 2 of 5; Restoring: 40%, 81920 changes\n" in log.getvalue())
        with progress.clock("Hashing"):
            eventually(lambda: " s: Verifying: snapshot 2 of 5; Hashing\n" in log.getvalue())
    assert all(re.match(r"Progress after \d+ s: Verifying", line) for line in log.getvalue().splitlines())
    assert "progress" not in [thread.name for thread in threading.enumerate()]


def test_a_series_of_short_activities_is_reported(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", log)
    lines: list[str] = []
    with progress.logged(lines.append):
        for number in itertools.count():
            with progress.bar("Restoring"):
                threading.Event().wait(0.002)
            if lines or number == 10_000:
                break
    assert lines[0].endswith(" s: Restoring")
    assert log.getvalue() == ""


def test_a_terminal_gets_no_lines(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", Terminal())
    with progress.logged(), progress.task("Verifying"):
        assert "progress" not in [thread.name for thread in threading.enumerate()]


def test_a_full_log_does_not_fail_the_command() -> None:
    program = """if True:
        import threading
        from kvorum._shared.cli import progress
        progress.LINE_SECONDS = 0.01
        written = threading.Event()
        def write(line):
            progress._write_line(line)
            written.set()
        with progress.logged(write), progress.task("Saving"):
            assert written.wait(60)
    """
    with open("/dev/full", "w") as full:
        assert subprocess.run([sys.executable, "-c", program], stderr=full, check=False).returncode == 0


def test_counts_go_to_the_innermost_activity(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", log)
    progress.count(5, "keys read")
    with progress.logged(), progress.clock("Planning"), progress.task("Comparing"):
        progress.count(1, "keys read")
        eventually(lambda: " s: Planning; Comparing: 1 key read\n" in log.getvalue())
        progress.count(1199, "keys read")
        eventually(lambda: " s: Planning; Comparing: 1200 keys read\n" in log.getvalue())


def test_a_status_changes_one_line_of_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "_REDRAW_SECONDS", 0)
    monkeypatch.setattr(sys, "stderr", terminal := Terminal())
    monkeypatch.setattr(sys, "stdout", terminal)
    with progress.status("Migrating") as status:
        status.show("one")
        status.show("two")
        status.print("copied")
        status.show("in sync")
    assert terminal.getvalue().split("\r\x1b[K") == ["", "one", "two", "copied\n", "in sync", ""]


def test_a_status_stays_out_of_standard_output(log: io.StringIO, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", log)
    monkeypatch.setattr(sys, "stdout", output := io.StringIO())
    with progress.logged(), progress.status("Migrating") as status:
        status.show("in sync")
        status.print("copied")
        eventually(lambda: " s: Migrating: in sync\n" in log.getvalue())
    assert output.getvalue() == "copied\n"


@pytest.mark.parametrize(
    ("command", "label"),
    [
        ("del --prefix a", "Deleting"),
        ("get --prefix a", "Reading"),
        ("ls", "Listing"),
        ("export", "Exporting"),
        ("diff --from 1", "Comparing"),
        ("history a", "Reading the history"),
        ("undo a --to-revision 1 --dry-run", "Planning"),
        ("compaction 1", "Compacting"),
        ("defrag", "Defragmenting"),
    ],
)
def test_a_command_reports_while_it_waits(monkeypatch: pytest.MonkeyPatch, command: str, label: str) -> None:
    monkeypatch.setattr(progress, "LINE_SECONDS", 0.01)
    lines: list[str] = []
    monkeypatch.setattr(progress, "_write_line", lines.append)

    def refuse_after_a_line(_: object) -> errors.KvorumError:
        eventually(lambda: lines)
        return errors.PermissionDenied()

    with FakeNode(refuse_after_a_line) as node:
        code, output, _ = ctl(f"--endpoints={node.address}", "--command-timeout=60s", *command.split())
    assert (code, output) == (1, b"")
    assert f" s: {label}" in lines[0]


@pytest.mark.parametrize("is_joined", [True, False])
@pytest.mark.parametrize("command", ["get a", "ls", "du", "grep a", "export", "diff --from 1", "history a", "defrag"])
def test_no_line_lands_among_printed_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, is_joined: bool
) -> None:
    is_reporting = set()

    def refuse(_: object) -> errors.KvorumError:
        is_reporting.add(progress._log is not None and not progress._log._ended.is_set())
        return errors.PermissionDenied()

    with (
        open(tmp_path / "output", "a") as output,
        open(tmp_path / ("output" if is_joined else "log"), "a") as messages,
        FakeNode(refuse) as node,
        monkeypatch.context() as patch,
    ):
        patch.setattr(sys, "stdout", output)
        patch.setattr(sys, "stderr", messages)
        main.main([f"--endpoints={node.address}", *command.split()])
    assert is_reporting == {command == "defrag" or not is_joined}
