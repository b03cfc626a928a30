"""A member that has data ignores its --initial-* settings, but not the signs of another member's directory."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from cluster.config.initial_cluster import AddressConflict, Unresolved
from cluster.config.node import NodeConfig, resolve
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.runtime import log, roster
from cluster.runtime.exits import Exit
from cluster.startup import configuration

Settings = dict[str, str]


def url(host: int) -> str:
    return f"http://10.0.0.{host}:2380"


def member(name: str, host: int, token: str = "shop", **others: int) -> Settings:
    listed = ",".join(f"{each}={url(at)}" for each, at in ({name: host} | others).items())
    return {
        "name": name,
        "initial-advertise-peer-urls": url(host),
        "initial-cluster": listed,
        "initial-cluster-token": token,
    }


FIRST = member("a", 1, b=2, c=3)


def start(directory: Path, settings: Settings) -> NodeConfig:
    data = DataDir.open(resolve({"data-dir": str(directory), **settings}))
    data.close()
    return data.config


def edit(directory: Path, *removed: str, **changed: object) -> None:
    found = json.loads((directory / "member.json").read_text()) | changed
    (directory / "member.json").write_text(json.dumps({key: found[key] for key in found if key not in removed}))


def identity(config: NodeConfig) -> object:
    return config.cluster_id, config.member_id, config.members


@pytest.mark.parametrize(
    ("settings", "ignored"),
    [
        (FIRST, []),
        ({"name": "a"}, []),
        ({}, []),
        (FIRST | {"initial-cluster-state": "existing", "initial-cluster-token": ""}, []),
        (FIRST | {"initial-cluster": "rubbish"}, ["--initial-cluster"]),
        (FIRST | {"name": "renamed"}, ["--initial-cluster"]),
        (FIRST | {"initial-advertise-peer-urls": url(9)}, ["--initial-advertise-peer-urls"]),
        (member("a", 1, b=2, d=4), ["--initial-cluster"]),
        (member("z", 9, b=2, c=3), ["--initial-cluster", "--initial-advertise-peer-urls"]),
        (member("b", 2, a=1, c=3) | {"force-new-cluster": "true"}, ["--initial-advertise-peer-urls"]),
    ],
)
def test_the_directory_decides_and_differences_are_logged(
    tmp_path: Path, settings: Settings, ignored: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    first = start(tmp_path, FIRST)
    warnings: list[str] = []
    monkeypatch.setattr(log, "warn", warnings.append)
    assert identity(start(tmp_path, settings)) == identity(first)
    assert [warning.split()[0] for warning in warnings] == ignored
    assert identity(start(tmp_path, settings | {"force-new-cluster": "false"})) == identity(first)
    assert json.loads((tmp_path / "member.json").read_text())["token"] == "shop"


@pytest.mark.parametrize(
    ("settings", "ignored"),
    [
        (member("a", 11, b=12, c=3), []),
        (member("a", 11, b=2, c=3), []),
        (FIRST | {"initial-advertise-peer-urls": url(11)}, []),
        (member("a", 11, b=12, d=4), []),
        (FIRST, ["--initial-advertise-peer-urls"]),
        (member("a", 11, b=12), ["--initial-cluster"]),
        (member("a", 11, b=12, c=2), ["--initial-cluster"]),
        (member("a", 11, b=12, d=9), ["--initial-cluster"]),
        (member("a", 9, b=12, d=4), ["--initial-cluster", "--initial-advertise-peer-urls"]),
    ],
)
def test_the_settings_are_compared_with_the_present_members(
    tmp_path: Path, settings: Settings, ignored: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The members a and b have moved, and d has replaced c."""
    ids = {one.name: one.id for one in start(tmp_path, FIRST).members}
    roster.write(str(tmp_path), {ids["a"]: url(11), ids["b"]: url(12), 4: url(4)})
    warnings: list[str] = []
    monkeypatch.setattr(log, "warn", warnings.append)
    start(tmp_path, settings)
    assert [warning.split()[0] for warning in warnings] == ignored


@pytest.mark.parametrize("text", ["", '[[ID, "http://10', "[ID]"])
def test_a_damaged_roster_is_ignored(tmp_path: Path, text: str) -> None:
    first = start(tmp_path, FIRST)
    (tmp_path / roster.FILE).write_text(text.replace("ID", str(first.member_id)))
    assert identity(start(tmp_path, FIRST)) == identity(first)


def test_only_auto_join_lets_an_empty_member_advertise_an_unlisted_address(tmp_path: Path) -> None:
    """It restores no backup either, which would found a cluster. That also holds for its second start."""
    moved = FIRST | {"data-dir": str(tmp_path), "initial-advertise-peer-urls": url(11), "initial-backup": "/a.db"}
    with pytest.raises(AddressConflict):
        configuration.configuration(moved)
    for _ in range(2):
        data = DataDir.open(configuration.configuration(moved | {"auto-join": "true"}))
        data.close()
        assert "says tcp://10.0.0.11:2380" in data.config.address_conflict


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        (member("a", 1, "other", b=2, c=3), "belongs to cluster"),
        (member("x", 7, y=8, z=9), "belongs to cluster"),
        (member("b", 2, a=1, c=3), "belongs to member"),
        ({"name": "b"}, "belongs to member"),
        (member("added", 4, a=1, b=2, c=3), "belongs to member"),
    ],
)
def test_a_foreign_directory_is_refused(tmp_path: Path, settings: Settings, reason: str) -> None:
    start(tmp_path, FIRST)
    with pytest.raises(UnusableDataDir, match=reason) as caught:
        start(tmp_path, settings)
    assert caught.value.code == Exit.DAMAGED


@pytest.mark.parametrize("restored", [{}, member("a", 1, "recovery")])
def test_a_restored_member_starts_with_its_usual_settings(tmp_path: Path, restored: Settings) -> None:
    first = start(tmp_path, restored)
    edit(tmp_path, snapshot_id="1")
    assert identity(start(tmp_path, FIRST)) == identity(first)


def test_several_peer_urls_are_recorded(tmp_path: Path) -> None:
    first = start(tmp_path, FIRST | {"initial-cluster": f"a={url(1)},b={url(3)},b={url(2)}"})
    assert start(tmp_path, {"name": "a"}).peers == first.peers
    assert first.peers[0].peer_urls == [url(2), url(3)]


def test_without_recorded_members_only_a_single_member_may_change_its_settings(tmp_path: Path) -> None:
    """Release 03e358d."""
    single = start(tmp_path / "single", member("a", 1))
    start(tmp_path / "three", FIRST)
    for name in ("single", "three"):
        edit(tmp_path / name, "members", "token", "joined", "snapshot_id")
    for name, settings in (("three", {"name": "a"}), ("single", member("a", 1, "other"))):
        with pytest.raises(UnusableDataDir, match="did not record the members"):
            start(tmp_path / name, settings)
    moved = start(tmp_path / "single", {"name": "z"})
    assert (moved.cluster_id, moved.member_id, moved.peers) == (single.cluster_id, single.member_id, ())


@pytest.mark.parametrize("changed", [{"members": [["1"]]}, {"members": 5}, {"member_id": "1"}, {"cluster_id": "x"}])
def test_a_malformed_record_is_called_damaged(tmp_path: Path, changed: dict[str, object]) -> None:
    start(tmp_path, FIRST)
    edit(tmp_path, **changed)
    with pytest.raises(UnusableDataDir, match=r"member\.json is damaged"):
        start(tmp_path, FIRST)


def test_a_first_start_waits_for_its_name_to_resolve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real, answers = socket.getaddrinfo, ["unknown", "unknown", "unknown", "10.0.0.1"]

    def lookup(host: str, port: None, type: int) -> object:
        return real(answers.pop(0) if host == "pod.test" else host, port, type=type, flags=socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    monkeypatch.setattr(configuration, "RESOLVE_RETRY_SECONDS", 0)
    settings = member("a", 1) | {"data-dir": str(tmp_path), "initial-cluster": "a=http://pod.test:2380"}
    with monkeypatch.context() as impatient:
        impatient.setattr(configuration, "RESOLVE_SECONDS", 0)
        with pytest.raises(Unresolved):
            configuration.configuration(settings)
    answers.append("10.0.0.1")
    assert configuration.configuration(settings).members[0].address == "tcp://pod.test:2380"
