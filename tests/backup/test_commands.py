"""The backup commands in a shell's environment: repeated signals, keys from a pipe, a missing program, bad times."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.runtime.exits import Exit
from kvorum.ctl import backup_verify
from kvorum.ctl.errors import Failure
from tests.conftest import environment, slowness

RECORDED = Path(__file__).parent / "recorded" / "1"

SIGNALS = """
from signal import SIGINT, SIGTERM, raise_signal
from kvorum.ctl.backup import _stop_signals

with _stop_signals() as received:
    for number in (SIGTERM, SIGTERM, SIGINT, SIGINT):
        raise_signal(number)
        print(len(received), flush=True)
"""


def test_only_a_second_sigint_cuts_the_agents_stop_short() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SIGNALS], env=environment(), capture_output=True, text=True, timeout=60 * slowness()
    )
    assert (done.returncode, done.stdout.split()) == (-signal.SIGINT, ["1", "2", "3"]), done.stderr


def test_verify_reads_the_identity_from_an_inherited_pipe() -> None:
    reader, writer = os.pipe()
    with open(writer, "wb") as pipe:
        pipe.write((RECORDED / "identity.txt").read_bytes())
    command = [str(Path(sys.executable).with_name("kvorumctl")), "backup", "verify", str(RECORDED / "encrypted")]
    command.append(f"--age-identity=/dev/fd/{reader}")
    with open(reader, "rb"):
        done = subprocess.run(
            command, pass_fds=[reader], env=environment(), capture_output=True, text=True, timeout=60 * slowness()
        )
    assert (done.returncode, "is intact" in done.stdout) == (0, True), done.stderr


def test_verify_names_the_package_of_a_missing_kvorum_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name, path: None)
    with pytest.raises(Failure, match="install the package kvorum-server"):
        backup_verify._report(["archive"], None)


def test_a_time_that_cannot_be_shown_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("native.compile.prefer", lambda: None)
    flags = [f"--data-dir={tmp_path}", "--to-time=9999-12-31T23:59:59-01:00"]
    assert main.main(["snapshot", "restore", str(RECORDED / "plain"), *flags]) == Exit.USAGE
    assert "is after the year 9998" in capsys.readouterr().err
