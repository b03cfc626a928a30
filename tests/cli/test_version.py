"""What --version prints. Installers parse etcd's line, and programs for earlier releases parse kvorum's."""

from __future__ import annotations

import json
import sys

import pytest

from cluster import version
from cluster.cli import image
from cluster.cli.main import main
from cluster.runtime.exits import Exit

OWN = f"kvorum {version.KVORUM}\n"
ETCDS = f"etcd Version: {json.loads(version.page(''))['etcdserver']}\n"


@pytest.fixture(autouse=True)
def _narrow_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "10")


@pytest.mark.parametrize(
    "flags", ["--version", "-version", "--version=true", "-version=1", "--name a --config-file missing --version"]
)
def test_a_node_adds_etcds_line(flags: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^0$"):
        main(["node", *flags.split()])
    assert capsys.readouterr() == (OWN + ETCDS, "")


def test_the_images_etcd_begins_with_it(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["etcd", "--version"])
    with pytest.raises(SystemExit, match=r"^0$"):
        image.etcd()
    assert capsys.readouterr() == (ETCDS + OWN, "")


def test_kvorum_itself_prints_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^0$"):
        main(["--version"])
    assert capsys.readouterr() == (OWN, "")


@pytest.mark.parametrize(
    ("flags", "refusal"),
    [
        ("--version=false", "--config-file missing"),
        ("--version -version=0", "--config-file missing"),
        ("--version=3.7", "expected true or false"),
    ],
)
def test_only_a_true_value_prints_it(flags: str, refusal: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node", *flags.split(), "--check", "--config-file=missing"]) == Exit.USAGE
    printed = capsys.readouterr()
    assert printed.out == ""
    assert refusal in printed.err
