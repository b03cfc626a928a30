"""Tests and benchmarks see none of the shell's settings, but all of their own."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import shell_settings
from tests.conftest import environment

ROOT = Path(__file__).parents[1]
SETTINGS = {"ETCD_WAL_DIR", "ETCDCTL_USER", "KVORUM_FAILPOINT", "KVORUMCTL_USER", "NOTIFY_SOCKET", "AWS_PROFILE"}
SWITCHES = {*shell_settings.SWITCHES, "INTERPRET_KVORUM", "FUZZ_MINUTES", "TEST_KVORUM_SEGMENT_BYTES", "MORE_ETCDS"}


def passed_on(package: str, **more: str) -> set[str]:
    """Which of SETTINGS and SWITCHES reach a process that a program in `package` starts."""
    variables = environment(**dict.fromkeys(SETTINGS | SWITCHES, "given"), **more)
    command = [sys.executable, "-c", f"import os, {package}; os.execvp('env', ['env'])"]
    return set(re.findall(r"^(\w+)=given$", subprocess.check_output(command, cwd=ROOT, env=variables, text=True), re.M))


@pytest.mark.parametrize("package", ["tests.simulation", "ops.bench"])
def test_only_the_switches_of_the_shell_are_kept(package: str) -> None:
    assert passed_on(package, **{shell_settings.REMOVED: ""}) == SWITCHES


def test_a_process_keeps_the_settings_that_a_test_gives_it() -> None:
    assert passed_on("tests.fakes") == SETTINGS | SWITCHES


def test_each_variable_that_the_product_reads_by_name_is_removed_or_describes_the_machine() -> None:
    reader = re.compile(r"""(?:(?:os\.environ|environment)\.get\(|os\.environ\[|getenv\(|envvar=)["']([A-Z_]+)["']""")
    sources = [path for package in ("cluster", "kvorum", "storage") for path in ROOT.glob(f"{package}/**/*.py")]
    names = {name for path in sources for name in reader.findall(path.read_text(encoding="utf-8"))}
    assert {name for name in names if not shell_settings.is_setting(name)} == {"PYTHONPATH", "SSL_CERT_FILE", "TMPDIR"}
