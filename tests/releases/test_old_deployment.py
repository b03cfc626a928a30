"""The playbook continues with the inventory, the secrets directory and the hosts that a release has left."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.deploy import codec, inventory, rounds
from cluster.deploy.facts import Facts
from tests.deploy.world import PACKAGE, World
from tests.releases import archives

NEW_PACKAGE = replace(PACKAGE, checksum="new", version="99.0.0")

pytestmark = pytest.mark.parametrize("release", archives.WITH_PLAYBOOK)


def unpacked(release: str, directory: Path) -> tuple[rounds.Request, float]:
    """The request of a run with a newer package, and the time of the recording."""
    archives.unpack(release, "deployment", directory)
    recorded = archives.expected(release, "deployment")
    given = codec.decode(inventory.Given, recorded["inventory"] | {"source": str(directory / "site/hosts.yml")})
    hosts = json.loads((directory / "site/hosts.json").read_text())
    facts = {alias: codec.decode(Facts, one) for alias, one in hosts.items()}
    return rounds.Request(given, facts, check=True, package=NEW_PACKAGE), recorded["now"]


def test_an_upgrade_finds_the_secrets_directory_and_restarts_each_member(release, tmp_path, monkeypatch) -> None:
    request, now = unpacked(release, tmp_path)
    monkeypatch.setattr(rounds, "time", SimpleNamespace(time=lambda: now))
    response = rounds.respond(request)
    assert (response.problems, response.secrets) == ([], str(tmp_path / "site/hosts.secrets"))
    assert sorted(line[:2] for line in response.done if ": restart" in line) == ["h1", "h2", "h3"]


def test_clients_keep_their_credentials_while_the_cluster_is_upgraded_and_grows(release, tmp_path) -> None:
    request, now = unpacked(release, tmp_path)
    secrets = {name: content.decode() for name, content in archives.files(tmp_path / "site/hosts.secrets").items()}
    world = World()
    world.now, world.secrets, world.view = now, dict(secrets), request.facts["h1"].view
    world.facts |= request.facts
    world.inventory = inventory.validate(
        replace(request.given, source="/site/hosts.yml"), pytest.fail, lambda path: NEW_PACKAGE
    )
    world.want(package=NEW_PACKAGE, secrets="/site/hosts.secrets")
    world.copies = world.credentials("shop")  # the model checks after each step that every member accepts them
    assert world.run() == ()
    assert {name: world.secrets[name] for name in secrets} == secrets

    world._count = 100  # the recording has the model's first IDs
    world.want(hosts=(*world.inventory.hosts, inventory.Host("h5")))
    assert world.run(retire=True) == ()
    world.check_converged()
