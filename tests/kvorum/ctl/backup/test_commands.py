"""Operating the backup commands: repeated signals, keys from a pipe, a missing program, bad times, unequal agents."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.cli import main
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import encryption
from kvorum._shared.backup.archive import Archive, ArchiveError
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup import verify as backup_verify
from kvorum.ctl.backup.agent.agent import Agent, Policy
from kvorum.ctl.backup.agent.metrics import BackupMetrics
from kvorum.ctl.backup.writer import Writer
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.base.parameter_types import Duration
from tests.conftest import environment
from tests.releases import archives
from tests.timing import HANG_SECONDS

SIGNALS = """
from signal import SIGINT, SIGTERM, raise_signal
from kvorum.ctl.backup.commands import _stop_signals

with _stop_signals() as received:
    for number in (SIGTERM, SIGTERM, SIGINT, SIGINT):
        raise_signal(number)
        print(len(received), flush=True)
"""


def test_only_a_second_sigint_cuts_the_agents_stop_short() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SIGNALS], env=environment(), capture_output=True, text=True, timeout=HANG_SECONDS
    )
    assert (done.returncode, done.stdout.split()) == (-signal.SIGINT, ["1", "2", "3"]), done.stderr


def test_verify_reads_the_identity_from_an_inherited_pipe(tmp_path: Path) -> None:
    archives.unpack("c5716aa", "backup", tmp_path)
    reader, writer = os.pipe()
    with open(writer, "wb") as pipe:
        pipe.write((tmp_path / "key" / "identity.txt").read_bytes())
    command = [str(Path(sys.executable).with_name("kvorumctl")), "backup", "verify", str(tmp_path / "encrypted")]
    command.append(f"--age-identity=/dev/fd/{reader}")
    with open(reader, "rb"):
        done = subprocess.run(
            command, pass_fds=[reader], env=environment(), capture_output=True, text=True, timeout=HANG_SECONDS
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
    archives.unpack("c5716aa", "backup", tmp_path)
    flags = [f"--data-dir={tmp_path}/new", "--to-time=9999-12-31T23:59:59-01:00"]
    assert main.main(["snapshot", "restore", str(tmp_path / "plain"), *flags]) == Exit.USAGE
    assert "is after the year 9998" in capsys.readouterr().err


@pytest.mark.parametrize("encrypted", [False, True])
def test_the_first_agent_decides_whether_an_archive_is_encrypted(tmp_path: Path, encrypted: bool) -> None:
    store, recipients = open_store(str(tmp_path)), encryption.load_recipients([encryption.generate_key()[1]])
    source = Mock(changes=lambda _: pb.ChangesResponse(position=pb.ChangePosition(history=b"h" * 16, revision=1)))

    def agent(encrypts: bool) -> Agent:
        writer = Writer(store, recipients if encrypts else ())
        return Agent(Archive(store), writer, source, Policy(60), time.monotonic, BackupMetrics())

    first, equal, other = agent(encrypted), agent(encrypted), agent(not encrypted)
    first.follow()
    equal.follow()
    before = list(store.list())
    with pytest.raises(ArchiveError, match="is encrypted: give" if encrypted else "is not encrypted: omit"):
        other.follow()
    assert (Archive(store).encrypted, list(store.list())) == (encrypted, before)


@pytest.mark.parametrize(("text", "hours"), [("7d", 168), ("1d12h", 36), ("0.5d", 12), ("90m", 1.5)])
def test_a_period_can_begin_with_days(text: str, hours: float) -> None:
    assert Duration().convert(text, None, None) == hours * 3600
