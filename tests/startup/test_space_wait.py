"""The supervisor repeats a step only while it lacks space."""

from __future__ import annotations

import errno
import os
from unittest.mock import MagicMock, Mock

import pytest

from cluster.datadir.unusable import UnusableDataDir, cannot_write
from cluster.runtime import systemd
from cluster.runtime.exits import Exit
from cluster.startup import launcher, space_wait


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(space_wait, "PAUSE_SECONDS", 0)


def failure(number):
    cause = OSError(number, os.strerror(number))
    error = cannot_write("member.json", cause)
    error.__cause__ = cause
    return error


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_step_is_repeated_until_there_is_space(number, capfd):
    assert space_wait.retry(Mock(side_effect=[failure(number), failure(number), "done"])) == "done"
    assert capfd.readouterr().err.count("waiting for disk space: cannot write member.json") == 1


@pytest.mark.parametrize(("failures", "states"), [(0, []), (1, ["STATUS=waiting for disk space", "STATUS="])])
def test_systemd_has_the_status_only_during_a_wait(failures, states, monkeypatch):
    notified = []
    monkeypatch.setattr(systemd, "notify", notified.append)
    space_wait.retry(Mock(side_effect=[*[failure(errno.ENOSPC)] * failures, "done"]))
    assert notified == states


@pytest.mark.parametrize(
    ("number", "is_stopping", "code"), [(errno.EIO, False, Exit.DISK_FAILED), (errno.EDQUOT, True, Exit.NO_SPACE)]
)
def test_a_failed_disk_or_a_stop_ends_the_wait(number, is_stopping, code):
    with pytest.raises(UnusableDataDir) as raised:
        space_wait.retry(Mock(side_effect=[failure(number), "done"]), lambda: is_stopping)
    assert raised.value.code is code


def test_a_job_that_lacks_space_to_start_is_reported_once(monkeypatch, capfd):
    full = OSError(errno.ENOSPC, "full")
    monkeypatch.setattr(launcher, "_spawn", Mock(side_effect=[full, full, Mock(returncode=0)]))
    space_wait.retry(lambda: launcher.run(launcher.MIGRATION, MagicMock(), {}))
    (line,) = capfd.readouterr().err.splitlines()
    assert line.endswith(f"waiting for disk space: cannot start {launcher.MIGRATION.what}: {full}")
