"""`kvorum node` accepts the services of ops/compose.yaml. tests/system/operations/test_image_compose.py runs them."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest
import yaml

from cluster.cli.main import main
from cluster.config.node import NodeConfig
from cluster.supervisor import process_manager, supervisor
from tests.support import manual

FILE = yaml.safe_load((manual.ROOT / "ops/compose.yaml").read_text())
SERVICES = FILE["services"]


@pytest.mark.parametrize("name", ["kvorum1", "kvorum2", "kvorum3"])
def test_a_node_accepts_the_settings(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command runs up to the start of the supervisor, with `tmp_path` as its volume."""
    service = SERVICES[name]
    (volume,) = service["volumes"]
    mount_point = volume.partition(":")[2]
    variables = {key: value.replace(mount_point, str(tmp_path)) for key, value in service["environment"].items()}
    assert Path(variables["KVORUM_DATA_DIR"]).is_relative_to(tmp_path)
    configs: list[NodeConfig] = []
    warnings: list[str] = []

    def run(config: NodeConfig, environment: Mapping[str, str], notes: Sequence[str]) -> int:
        configs.append(config)
        warnings.extend((*notes, *config.warnings))
        return 0

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", variables)
    monkeypatch.setattr(supervisor, "run", run)
    monkeypatch.setattr(process_manager, "reset_signals", lambda: None)
    program, *arguments = shlex.split(service["command"])
    assert program == "kvorum"
    assert main(arguments) == 0
    assert [config.name for config in configs] == [name]
    assert [warning for warning in warnings if "encrypt" not in warning] == []


def test_each_member_has_its_own_volume() -> None:
    used = [volume.partition(":")[0] for service in SERVICES.values() for volume in service["volumes"]]
    assert used == list(FILE["volumes"])


def test_only_the_manuals_loopback_ports_are_published() -> None:
    published: dict[str, list[str]] = {"2379": [], "2381": []}
    for service in SERVICES.values():
        for mapping in service["ports"]:
            address, _, port = mapping.rpartition(":")
            assert address.startswith("127.0.0.1:")
            published[port].append(address)
    for addresses in published.values():
        assert f"`{','.join(addresses)}`" in manual.section("Run three members with Compose")
