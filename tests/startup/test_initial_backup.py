"""--initial-backup without a node: the sources, and the agreement of the members on an archive's point."""

from __future__ import annotations

import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config import node
from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, files, origin, provisional
from cluster.datadir.decision import Action, decide
from cluster.datadir.observation import observe_node
from cluster.datadir.restore import first_start, from_snapshot
from cluster.runtime.exits import Exit
from kvorum._shared.backup import encryption
from kvorum._shared.backup.targets import Target, request_digest
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.kvorum._shared.backup.archived import Archived, State, state_of
from tests.kvorum._shared.backup.fake_s3 import BUCKET, Blob, FakeS3
from tests.kvorum._shared.backup.s3 import fake_s3  # noqa: F401

BUMP = 10**9
URLS = {"n1": "http://127.0.0.1:1", "n2": "http://127.0.0.1:2"}


@pytest.fixture(autouse=True)
def _no_cluster_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(first_start.join, "running_cluster", lambda config: None)


def archived(directory: Path, *recipients: str, start: int = 1_000_000_000) -> Archived:
    original = Archived(directory / "archive", encryption.load_recipients(recipients), start=start)
    original.snapshot()
    write(original)
    return original


def write(original: Archived) -> None:
    original.put(b"key", b"value")
    original.segments()


def member(directory: Path, name: str = "n1", source: str = "archive", **more: str) -> NodeConfig:
    settings = {
        "name": name,
        "data-dir": str(directory / name),
        "initial-advertise-peer-urls": URLS[name],
        "initial-cluster": ",".join(map("=".join, URLS.items())),
        "initial-backup": source if "://" in source else str(directory / source),
    }
    return node.resolve(settings | {f"initial-backup-{key.replace('_', '-')}": text for key, text in more.items()})


def is_due(config: NodeConfig) -> bool:
    return decide(observe_node(config), config).action is Action.RESTORE


def restored(config: NodeConfig) -> tuple[State, int]:
    """The data, and the ID by which members recognise each other."""
    assert is_due(config)
    first_start.restore_or_join(config)
    assert not is_due(config)
    with closing(RocksEngine(Path(config.store_dir))) as engine:
        return state_of(Keyspace(engine)), data_dir.inspect(config).history_id


def refusal(config: NodeConfig) -> tuple[Exit, str]:
    with pytest.raises(from_snapshot.ERRORS) as raised:
        first_start.restore_or_join(config)
    assert not files.has_member(config.data_dir)
    return from_snapshot.explain(raised.value, config.initial_backup, config)


def test_members_get_the_same_bumped_state_and_the_archives_cluster_id(tmp_path: Path) -> None:
    original = archived(tmp_path)
    state, history = restored(member(tmp_path))
    assert (state, history) == restored(member(tmp_path, "n2"))
    assert (state.revision, state.compacted, state.kvs) == (2 * BUMP, 2 * BUMP, original.by_revision[2].kvs)
    assert data_dir.inspect(member(tmp_path)).cluster_id == original.archive().catalogue().chains[0].snapshot.cluster_id


def test_without_a_bump_the_state_is_the_original(tmp_path: Path) -> None:
    original = archived(tmp_path)
    assert restored(member(tmp_path, bump_revision="0"))[0] == original.by_revision[2]


def test_an_archive_that_grows_needs_a_point(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    original = archived(tmp_path, start=int(time.time()) + 3600)
    monkeypatch.setattr(time, "sleep", lambda seconds: write(original))
    code, cause = refusal(member(tmp_path))
    assert (code, "--initial-backup-point" in cause) == (Exit.UNAVAILABLE, True)
    first = restored(member(tmp_path, point="1:2"))
    write(original)
    assert restored(member(tmp_path, "n2", point="1:2")) == first


@pytest.mark.parametrize("text", ["@1000000000", "2001-09-09T01:46:40Z", "2001-09-09 03:46:40 +02:00 "])
def test_a_point_can_be_an_absolute_time(text: str) -> None:
    assert first_start.parse_point(text) == (Target(time=1e9), None)


def test_members_restore_the_same_revision_of_a_growing_archive(tmp_path: Path) -> None:
    original = archived(tmp_path, start=int(time.time()) + 3600)
    first = restored(member(tmp_path, point="2"))
    write(original)
    assert restored(member(tmp_path, "n2", point="2")) == first
    assert first[0].kvs == original.by_revision[2].kvs


@pytest.mark.parametrize(
    ("points", "expected"),
    [
        pytest.param(["2", "2"], [True, True], id="left over"),
        pytest.param(["2", "1", "2"], [True, False, False], id="another point"),
        pytest.param(["2", None, "2"], [True, False, False], id="removed and given again"),
    ],
)
def test_a_member_knows_whether_its_data_comes_from_its_settings(tmp_path: Path, points, expected) -> None:
    archived(tmp_path)
    restored(member(tmp_path, point="2"))
    provisional.unmark(member(tmp_path).data_dir)  # before its admission, it would restore again
    reported = []
    for point in points:
        config = data_dir.inspect(member(tmp_path, point=point or ""))
        if point is None:
            config = config._replace(initial_backup="")
        origin.record(config)
        reported.append(origin.restored_request(config))
    assert [digest == request_digest(str(tmp_path / "archive"), "2") for digest in reported] == expected
    assert [bool(digest) for digest in reported] == expected


def test_a_cluster_that_began_empty_has_restored_nothing(tmp_path: Path) -> None:
    assert origin.restored_request(member(tmp_path)) == ""


def test_an_encrypted_archive_needs_its_key(tmp_path: Path) -> None:
    identity, recipient = encryption.generate_key()
    (tmp_path / "key").write_text(identity)
    original = archived(tmp_path, recipient)
    assert "--initial-backup-key-file" in refusal(member(tmp_path))[1]
    assert restored(member(tmp_path, key_file=str(tmp_path / "key")))[0].kvs == original.by_revision[2].kvs


@pytest.mark.parametrize(
    ("source", "point", "code", "cause"),
    [
        ("missing", "", Exit.USAGE, "No such file"),
        ("empty", "", Exit.USAGE, "has no backup"),
        ("text", "", Exit.DAMAGED, "is not a snapshot"),
        ("text", "1:2", Exit.USAGE, "needs a backup archive"),
        ("ftp://localhost/archive", "", Exit.USAGE, "s3://BUCKET/PREFIX"),
        ("archive", "yesterday", Exit.USAGE, "is not a point"),
        ("archive", "10m ago", Exit.USAGE, "with its date and its zone"),
        ("archive", "2001-09-09 01:46", Exit.USAGE, "with its date and its zone"),
        ("archive", "2001-09-09 01:46 pm", Exit.USAGE, "with its date and its zone"),
        ("archive", "2001-13-09T01:46:00Z", Exit.USAGE, "is not a time"),
        ("archive", "9", Exit.USAGE, "Available: revisions 1 to 2"),
        ("archive", "1:9", Exit.USAGE, "Available: revisions 1 to 2"),
    ],
)
def test_a_wrong_source_is_refused(tmp_path: Path, source: str, point: str, code: Exit, cause: str) -> None:
    archived(tmp_path)
    (tmp_path / "empty").mkdir()
    (tmp_path / "text").write_text("no snapshot")
    found, text = refusal(member(tmp_path, source=source, point=point))
    assert found == code, text
    assert cause in text


@pytest.mark.integration
def test_the_archive_can_be_in_a_bucket(tmp_path: Path, fake_s3: FakeS3) -> None:  # noqa: F811
    original = archived(tmp_path)
    for path in filter(Path.is_file, original.directory.rglob("*")):
        fake_s3.objects[str(path.relative_to(tmp_path))] = Blob(path.read_bytes())
    assert "has no backup" in refusal(member(tmp_path, source=f"s3://{BUCKET}/other"))[1]
    assert restored(member(tmp_path, source=f"s3://{BUCKET}/archive"))[0].kvs == original.by_revision[2].kvs


def test_the_backup_can_be_in_the_data_directory(tmp_path: Path) -> None:
    original = archived(tmp_path / "n1")
    assert restored(member(tmp_path, source="n1/archive"))[0].kvs == original.by_revision[2].kvs


def test_a_manual_restore_is_not_marked_as_automatic_and_is_not_repeated(tmp_path: Path) -> None:
    config, data = member(tmp_path), tmp_path / "n1"
    archived(tmp_path)
    restored(config)
    (data / "member.json").rename(data / files.MEMBER_RESTORING)
    assert is_due(config)
    assert main.main(["snapshot", "restore", config.initial_backup, f"--data-dir={data}"]) == 0
    assert json.loads((data / "member.json").read_text())["name"] == "default"
    assert not (data / files.PROVISIONAL).exists()
    (data / "member.json").rename(data / files.MEMBER_RESTORING)
    assert not is_due(config)


def test_the_check_reads_the_source_only_if_a_start_would(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    words = ["node", "--check", f"--data-dir={tmp_path}/data", f"--initial-backup={tmp_path}/missing"]
    assert main.main(words) == Exit.USAGE
    assert "(--initial-backup): No such file" in capsys.readouterr().err
    assert main.main([*words, "--initial-cluster-state=existing"]) == 0
