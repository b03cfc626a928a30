"""The installer's check for old releases. It runs with its paths moved, and stand-ins for systemctl and Python."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
STEP = "Upgrade to 0.8.0 first, or stop all members"


def check(directory, argument, *, running="", others=""):
    """Run the script while the local member runs the release `running`, and old_members.py finds `others`."""
    script = (ROOT / "ops/installer/check-upgrade").read_text()
    files = {
        "check-upgrade": re.sub(r"/opt/kvorum|/run/systemd/system", rf"{directory}\g<0>", script),
        "python": f"#!/bin/sh\necho {others}",
        "systemctl": '#!/bin/sh\necho "$MEMBER"',
        "old/release.json": f'{{\n  "name": "0.0.0-a",\n  "version": "{running}",\n  "glibc": "2.28"\n}}\n',
    }
    for folder in ("old/libexec", "run/systemd/system"):
        (directory / folder).mkdir(parents=True)
    for name, text in files.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o700)
    program = shutil.copy(shutil.which("cat"), directory / "old/libexec")
    with subprocess.Popen([program], stdin=subprocess.PIPE) as member:
        variables = {"PATH": f"{directory}:{os.environ['PATH']}", "MEMBER": str(member.pid if running else 0)}
        command = ["sh", directory / "check-upgrade", argument]
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("argument", ["upgrade", "install", "--cluster"])
@pytest.mark.parametrize("release", ["0.4.0", "0.7.0"])
def test_an_old_local_member_is_refused(tmp_path, argument, release):
    done = check(tmp_path, argument, running=release)
    assert done.returncode == 1
    assert f"this machine runs {release}" in done.stderr
    assert STEP in done.stderr


@pytest.mark.parametrize("release", ["", "0.8.0", "0.10.0", "1.0.0"])
def test_a_stopped_or_later_member_passes(tmp_path, release):
    done = check(tmp_path, "--cluster", running=release)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("release", ["", "0.8.0"])
def test_another_old_member_is_refused(tmp_path, release):
    done = check(tmp_path, "--cluster", running=release, others="n3 runs 0.7.0")
    assert done.returncode == 1
    assert re.search(f"n3 runs 0.7.0, .*{STEP}", done.stderr)


@pytest.mark.parametrize(("argument", "code"), [("upgrade", 1), ("--cluster", 1), ("abort-upgrade", 0)])
def test_the_layout_of_0_3_0_is_refused_unless_dpkg_undoes_a_change(tmp_path, argument, code):
    (tmp_path / "opt/kvorum").mkdir(parents=True)
    (tmp_path / "opt/kvorum/pyvenv.cfg").touch()
    done = check(tmp_path, argument)
    assert (done.returncode, "Install 0.8.0 first" in done.stderr) == (code, bool(code))
