"""One environment serves all our programs: no variable that a page or a tool names disturbs another program."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cluster.config import sources
from cluster.config.settings import SETTINGS
from kvorum.ctl.base import environment
from kvorum.ctl.base.options import global_options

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
