"""The installer's script that restarts the member. It runs with its paths moved, and a stand-in for systemctl."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.startup import space_wait

ROOT = Path(__file__).parents[2]
UNIT = (ROOT / "ops/systemd/kvorum.service").read_text()
EDIT = "Environment=KVORUM_LOG_LEVEL=debug"


def upgrade(directory, settings, *, restart="force", unit=UNIT, edit="", file="kvorum.toml", start="true"):
    """Run the script for `unit` with the further line `edit`, whose node reads `file`. kvorum.toml has `settings`.

    The command `start` stands for the member's start. Meanwhile, the unit's status is the content of the file `status`.
    """
    script = (ROOT / "ops/installer/restart").read_text()
    files = {
        "restart": re.sub(r"/(etc|run|var/lib|opt)/kvorum", rf"{directory}\g<0>", script),
        "etc/kvorum/kvorum.toml": settings,
        "opt/kvorum/bin/kvorum": f'#!/bin/sh\ntouch checked; exec "{sys.executable}" -m cluster.cli.main "$@"',
        "unit": f"{unit}\n{edit}\n",
        "status": "",
        "systemctl": f"""#!/bin/sh
            case "$1 $2" in
                cat*) cat {directory}/unit ;;
                show*ExecStart) echo "ExecStart={{ argv[]=node --config-file {directory}/etc/kvorum/{file} ; }}" ;;
                show*InvocationID) echo {directory}/restarted* ;;
                show*StatusText) cat {directory}/status ;;
                show*) echo {os.getpid()} ;;
                is-active*) echo active ;;
                restart*) cd {directory}; touch restarted; {start} ;;
            esac""",
    }
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
        (directory / name).chmod(0o700)
    (directory / "var/lib/kvorum").mkdir(parents=True)
    variables = {"PATH": f"{directory}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "KVORUM_RESTART": restart}
    command = ["sh", directory / "restart"]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize(("value", "restarts"), [("force", True), ("no", False)])
def test_the_installer_obeys_its_restart_variable(tmp_path, value, restarts):
    done = upgrade(tmp_path, f'data-dir = "{tmp_path}/var/lib/kvorum/data"', restart=value)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "restarted").exists() == (tmp_path / "var/lib/kvorum/checked").exists() == restarts


UNITS = {
    "as released": UNIT,
    "with a limit": f"{UNIT}\n[Service]\nMemoryMax=8G",
    "a copy from 0.8.0": re.sub(r"(?m)^Environment=.*", "", UNIT),
    "a copy with CRLF": UNIT.replace("\n", "\r\n"),
    "an indented copy": UNIT.replace("\n", "\n  "),
    "a copy with another user": UNIT.replace("User=kvorum", "User=etcd"),
}


@pytest.mark.parametrize("unit", UNITS.values(), ids=list(UNITS))
def test_a_member_with_an_invalid_setting_is_not_stopped(tmp_path, unit):
    done = upgrade(tmp_path, "heartbeat-interval = 0", unit=unit)
    assert (done.returncode, (tmp_path / "restarted").exists()) == (1, False)
    assert re.search("heartbeat-interval.*refuses its settings", done.stderr, re.DOTALL)


@pytest.mark.parametrize(("settings", "edit"), [('wal-dir = ""', ""), ('wal-dir = ""', EDIT), ("", EDIT)])
def test_a_member_with_an_empty_setting_or_file_is_not_stopped(tmp_path, settings, edit):
    """Release 0.8.0 has accepted both."""
    done = upgrade(tmp_path, settings, edit=edit)
    assert (done.returncode, (tmp_path / "restarted").exists()) == (1, False)
    assert re.search("kvorum.toml.* is empty.*(remove it|add a comment)", done.stderr)


@pytest.mark.parametrize("edit", ["", EDIT])
def test_a_member_that_keeps_a_format_before_0_6_is_not_stopped_and_can_stay_on_its_release(tmp_path, edit):
    done = upgrade(tmp_path, 'compatible-with = "0.5"', edit=edit)
    assert (done.returncode, (tmp_path / "restarted").exists()) == (1, False)
    assert re.search("stay with 0.8.0\n.*next start.*/opt/kvorum/previous/install", done.stderr)


@pytest.mark.parametrize(("settings", "file"), [('log-level = "loud"', "kvorum.toml"), ("", "own.toml")])
def test_an_edited_unit_may_correct_or_replace_the_file(tmp_path, settings, file):
    done = upgrade(tmp_path, settings, edit=EDIT, file=file)
    assert (done.returncode, (tmp_path / "restarted").exists()) == (0, True)


def test_under_dpkg_the_way_back_is_the_earlier_package(tmp_path, monkeypatch):
    monkeypatch.setenv("DPKG_MAINTSCRIPT_PACKAGE", "kvorum")
    done = upgrade(tmp_path, 'compatible-with = "0.5"')
    assert "go back with `dpkg -i` and the earlier package" in done.stderr


@pytest.mark.parametrize(
    ("start", "cause"), [("false", ""), (f"echo {space_wait.WAITING} > status; sleep infinity", space_wait.WAITING)]
)
def test_a_member_that_exits_or_lacks_space_fails_the_upgrade_at_once(tmp_path, start, cause):
    done = upgrade(tmp_path, f'data-dir = "{tmp_path}/var/lib/kvorum/data"', start=start)
    assert done.returncode == 1
    assert re.search(f"{cause}.*does not serve after its restart", done.stderr, re.DOTALL)
    assert (tmp_path / "var/lib/kvorum/.restarting").exists()
