"""`kvorum node` accepts the configurations that etcd serves with, and takes them to mean the same."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from cluster.cli.main import main
from cluster.config.node import NodeConfig
from cluster.runtime.exits import Exit
from cluster.supervisor import process_manager, supervisor
from tests.config.etcd_configurations import ROWS, prepare, write_keys


@pytest.fixture(scope="session")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("keys")
    write_keys(directory)
    return directory


@pytest.mark.parametrize("name", ROWS)
def test_configuration_resolves(
    name: str, keys: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command runs up to the start of the supervisor."""
    row, configs, warnings = ROWS[name], list[NodeConfig](), list[str]()

    def run(config: NodeConfig, environment: Mapping[str, str], notes: Sequence[str]) -> int:
        configs.append(config)
        warnings.extend((*notes, *config.warnings))
        return 0

    shutil.copytree(keys, tmp_path, dirs_exist_ok=True)
    start = prepare(row, tmp_path, 12379)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", start.environment)
    monkeypatch.setattr(supervisor, "run", run)
    monkeypatch.setattr(process_manager, "reset_signals", lambda: None)
    code, refusal = main(["node", *start.arguments]), capsys.readouterr().err
    _, kvorum_serves = row.serves.value
    if not kvorum_serves:
        assert code == Exit.USAGE
        assert row.says in refusal
        return
    assert code == 0, refusal
    (config,) = configs
    assert {field: getattr(config, field) for field in row.means} == row.means
    assert len(warnings) == len(set(warnings))
    if row.says:
        assert sum(row.says in warning for warning in warnings) == 1, warnings
    config.save("node.json")
    assert NodeConfig.load("node.json") == config
