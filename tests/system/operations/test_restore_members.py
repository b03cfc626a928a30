"""A restore after a membership change must not silently make two clusters."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from cluster.cli import local
from cluster.cli.main import main
from cluster.config.peer_network import PRESENCE_SECONDS
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from storage.snapshot import export
from storage.state import membership
from tests.support.stores import Store
from tests.system.harness.cluster import Cluster, eventually


def url(number: int, scheme: str = "http") -> str:
    return f"{scheme}://127.0.0.{number}:2380"


def listed(*numbers: int) -> str:
    return ",".join(f"n{number}={url(number)}" for number in numbers)


def backup(directory: Path, *urls: str) -> Path:
    """Without URLs, of a cluster that still has its first members."""
    store = Store()
    store.put(b"k", b"v")
    store.keyspace.membership = membership.first([pb.Member(ID=id, peerURLs=[one]) for id, one in enumerate(urls, 1)])
    path = directory / "backup.db"
    path.write_bytes(b"".join(export.snapshot(store.keyspace)[1]))
    return path


def restore(snapshot: Path, number: int, settings: dict[str, str], *flags: str) -> int:
    """Restore member `number` with its settings file, as the runbook does."""
    own = {"name": f"n{number}", "data-dir": str(snapshot.parent / f"n{number}"), "listen-peer-urls": url(number)}
    file = snapshot.parent / f"n{number}.toml"
    file.write_text("".join(f'{name} = "{text}"\n' for name, text in (own | settings).items()))
    code = main(["snapshot", "restore", str(snapshot), f"--config-file={file}", *flags])
    assert (snapshot.parent / f"n{number}").exists() == (code == 0)
    return code


FOUNDER = {"initial-cluster": listed(1, 2, 3)}
JOINER = {"initial-cluster": listed(1, 2, 4), "initial-cluster-state": "existing"}
REPLACED = url(1), url(2), url(4)


@pytest.mark.parametrize(
    ("recorded", "number", "settings", "reason"),
    [
        (REPLACED, 1, FOUNDER, f"lacks a member of the snapshot's cluster: {url(4)}."),
        (REPLACED, 1, {}, f"lacks a member of the snapshot's cluster: {url(2)}, {url(4)}."),
        (REPLACED, 4, JOINER, "a member that joined later"),
        ((), 4, JOINER, "a member that joined later"),
    ],
    ids=["founder", "founder-without-a-list", "joiner", "joiner-and-older-backup"],
)
def test_settings_from_before_a_membership_change_are_refused(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    recorded: tuple[str, ...],
    number: int,
    settings: dict[str, str],
    reason: str,
) -> None:
    assert restore(backup(tmp_path, *recorded), number, settings) == Exit.USAGE
    error = capsys.readouterr().err
    assert reason in error
    assert "Give the flag --initial-cluster" in error


@pytest.mark.parametrize(
    "recorded",
    [(), (url(1), url(2), url(3)), (url(1, "https"), url(2), url(3)), (url(7), url(8), url(9))],
    ids=["first-members", "same-members", "other-scheme", "other-machines"],
)
def test_settings_that_fit_the_backup_are_accepted(tmp_path: Path, recorded: tuple[str, ...]) -> None:
    assert restore(backup(tmp_path, *recorded), 1, FOUNDER) == 0


def test_the_same_flag_on_every_machine_makes_one_cluster(tmp_path: Path) -> None:
    snapshot = backup(tmp_path, *REPLACED)
    for number, settings in ((1, FOUNDER), (4, JOINER)):
        assert restore(snapshot, number, settings, f"--initial-cluster={listed(1, 2, 4)}") == 0
    first, second = (json.loads((tmp_path / name / "member.json").read_text()) for name in ("n1", "n4"))
    assert (first["cluster_id"], first["members"]) == (second["cluster_id"], second["members"])


def test_a_member_that_was_restored_with_another_list_stops(tmp_path: Path) -> None:
    """It starts first, so it has to keep asking until its peer has formed a cluster."""
    snapshot, cluster = backup(tmp_path), Cluster(tmp_path / "cluster", nodes=2)
    names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    try:
        for place, members in zip(cluster.places, (cluster.places[:1], cluster.places), strict=True):
            flags = [flag for flag in local.arguments(members, place, {}) if flag.partition("=")[0] in names]
            assert main(["snapshot", "restore", str(snapshot), *flags]) == 0
        cluster.start(1, wait=False)
        eventually(lambda: "the log is empty: waiting" in cluster.log(1), what="the member waits for its peer")
        time.sleep(PRESENCE_SECONDS)
        cluster.start(0)
        assert cluster.wait(1) == Exit.USAGE
        assert "with the same --initial-cluster" in cluster.log(1)
    finally:
        cluster.close()
