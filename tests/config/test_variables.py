"""One environment serves all our programs: no variable that a page or a tool names disturbs another program."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.config import sources
from cluster.config.settings import SETTINGS
from kvorum.ctl import environment
from kvorum.ctl.options import global_options

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/**/*.md")]
TOOLS = [ROOT / "Makefile", ROOT / "setup.py", ROOT / "ops/install", ROOT / "tests/soak/runner.py"]
TOOLS += [*ROOT.glob("ops/*.sh"), *ROOT.glob("ops/*.py"), *filter(Path.is_file, ROOT.glob("ops/installer/*"))]
NAMED = {name for path in PAGES for name in re.findall(r"\b[A-Z]+(?:_[A-Z0-9]+)+\b", path.read_text())}
NAMED |= {name for path in TOOLS for name in re.findall(r"\bKVORUM(?:_[A-Z]+)+\b", path.read_text())}
SETTING_OF = {
    prefix + one.name.upper().replace("-", "_"): one.name for one in SETTINGS for prefix in ("KVORUM_", "ETCD_")
}
UNSUPPORTED = {
    *("ETCD_ROOT_PASSWORD", "ETCD_DISASTER_RECOVERY", "ETCD_ON_K8S", "ETCD_CLUSTER_DOMAIN", "ETCD_EXTRA_AUTH_FLAGS"),
    *("ETCD_START_FROM_SNAPSHOT", "ETCD_INIT_SNAPSHOT_FILENAME", "ETCD_INIT_SNAPSHOTS_DIR", "ETCD_SNAPSHOTS_DIR"),
}
"""Bitnami's variables. They have no effect outside the image's commands, so a node warns of them."""


def test_the_variables_are_found() -> None:
    assert {"KVORUM_RESTART", "KVORUM_PACKAGE", "KVORUMCTL_USER", "AWS_REGION", *UNSUPPORTED} <= NAMED


@pytest.mark.parametrize("variable", sorted(NAMED))
def test_the_node_and_kvorumctl_use_a_variable_or_ignore_it_silently(variable: str) -> None:
    warnings: list[str] = []
    values = sources.gather({}, {variable: "1"}, warnings.append)
    assert values == ({SETTING_OF[variable]: "1"} if variable in SETTING_OF else {})
    assert bool(warnings) == (variable in UNSUPPORTED)
    assert not list(environment.unused({variable: "1"}, [str(one.name) for one in global_options(top=True)]))


def test_no_variable_of_a_tool_hides_a_setting() -> None:
    assert not sources.TOOL_VARIABLES & SETTING_OF.keys()


@pytest.mark.parametrize(("value", "restarts"), [("force", True), ("no", False)])
def test_the_installer_obeys_its_restart_variable(tmp_path: Path, value: str, restarts: bool) -> None:
    """The script runs with its paths moved, and with a stand-in for systemctl."""
    files = {
        "restart": re.sub(
            r"/(etc|run|var/lib|opt)/kvorum", rf"{tmp_path}\g<0>", (ROOT / "ops/installer/restart").read_text()
        ),
        "etc/kvorum/kvorum.toml": f'data-dir = "{tmp_path}/var/lib/kvorum/data"',
        "opt/kvorum/bin/kvorum": f'#!/bin/sh\ntouch checked; exec "{sys.executable}" -m cluster.cli.main "$@"',
        "systemctl": f"""#!/bin/sh
            case $1 in
                cat) cat "{ROOT}/ops/systemd/kvorum.service" ;;
                show) echo {os.getpid()} ;;
                is-active) echo active ;;
                restart) touch {tmp_path}/restarted ;;
            esac""",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o700)
    (tmp_path / "var/lib/kvorum").mkdir(parents=True)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "KVORUM_RESTART": value}
    subprocess.run(["sh", tmp_path / "restart"], env=os.environ | variables, check=True, timeout=60)
    assert (tmp_path / "restarted").exists() == (tmp_path / "var/lib/kvorum/checked").exists() == restarts
