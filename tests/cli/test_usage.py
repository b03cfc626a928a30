"""The help of `kvorum node`, and the suggestions for mistyped flags, commands, variables and settings."""

from __future__ import annotations

import re

import pytest

from cluster.cli.main import main
from cluster.config import sources
from cluster.config.groups import GROUPS
from cluster.config.settings import SETTINGS
from cluster.runtime.exits import Exit
from kvorum.ctl.base import environment
from kvorum.ctl.main import main as kvorumctl


def test_every_setting_is_in_exactly_one_group() -> None:
    assert sorted(setting for settings in GROUPS.values() for setting in settings) == sorted(SETTINGS)


def test_the_help_of_a_node_has_the_groups(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    with pytest.raises(SystemExit):
        main(["node", "--help"])
    text = capsys.readouterr().out
    assert text.startswith("usage: kvorum node [FLAGS]\n")
    for title, settings in GROUPS.items():
        section = text.partition(f"\n{title}:\n")[2].partition("\n\n")[0]
        assert re.findall(r"^  --(\S+)", section, re.MULTILINE) == [setting.name for setting in settings]


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("node --data-dri d", ["--data-dir"]),
        ("node -nmae=a --data_dir d", ["--name", "--data-dir"]),
        ("node --enable-pprf", ["--enable-pprof"]),
        ("node --experimental-initial-corupt-check", ["--experimental-initial-corrupt-check"]),
        ("node --zzz", []),
        ("local --node 3", ["--nodes"]),
        ("snapshot restore f --skip-hash", ["--skip-hash-check"]),
        ("cert issue f --cas ca", ["--ca"]),
        ("can-stop --zzz -- ls --config", []),
        ("--verison", ["--version"]),
        ("ndoe --name a", ["node"]),
        ("snapshot restor f", ["restore"]),
        ("cert isue", ["issue"]),
    ],
)
def test_kvorum_suggests(capsys: pytest.CaptureFixture[str], line: str, meant: list[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(line.split())
    assert (ended.value.code, re.findall(r"Did you mean (\S+)", capsys.readouterr().err)) == (Exit.USAGE, meant)


@pytest.mark.parametrize(
    ("line", "advice"),
    [("--name a", "`kvorum node`"), ("put a b", "use kvorumctl"), ("snapshot save f", "`kvorumctl snapshot`")],
)
def test_kvorum_names_the_right_command(capsys: pytest.CaptureFixture[str], line: str, advice: str) -> None:
    with pytest.raises(SystemExit):
        main(line.split())
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("get --prefx a", "--prefix"),
        ("get -prefix a", "--prefix"),
        ("--endpoint=a get a", "--endpoints"),
        ("member list --endpoint a", "--endpoints"),
        ("lock --tll=5 name", "--ttl"),
        ("member lst", "list"),
    ],
)
def test_kvorumctl_suggests(capsys: pytest.CaptureFixture[str], line: str, meant: str) -> None:
    assert kvorumctl(line.split()) == 1
    assert f"Did you mean '{meant}'?" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("ETCD_ENABLE_LOG_ROTATON", "enable-log-rotation"),
        ("ETCD_EXPERIMENTAL_MAX_LERNERS", "max-learners"),
        ("ETCD_CONFIG_FIEL", "config-file"),
    ],
)
def test_a_mistyped_variable_of_a_node_gets_a_suggestion(variable: str, meant: str) -> None:
    warnings: list[str] = []
    sources.gather({}, {variable: "1"}, warnings.append)
    assert warnings[0].endswith(f"(did you mean {meant}?)")


def test_a_mistyped_variable_of_kvorumctl_gets_a_suggestion() -> None:
    (warning,) = environment.unused({"ETCDCTL_ENDPOINT": "a"}, ["endpoints", "user"])
    assert warning.endswith("(did you mean ETCDCTL_ENDPOINTS?)")
