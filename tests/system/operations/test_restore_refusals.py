"""`kvorum snapshot restore`: what it refuses, in etcd's words where etcd has some, and that nothing is left behind."""

from __future__ import annotations

import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.datadir import data_dir
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.datadir.restore import from_snapshot
from cluster.runtime.exits import Exit
from cluster.startup import configuration
from storage import failpoint
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.log.entry import Entry, EntryKind, HardState
from storage.log.wal import WriteAheadLog
from storage.snapshot import export
from tests.conftest import environment
from tests.support.stores import Store
from tests.system.harness.cluster import ROOT

DEFAULT = from_snapshot.Options()


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Path:
    store = Store()
    for number in range(200):
        store.put(b"%d" % number, bytes(number))
    target = tmp_path_factory.mktemp("snapshot") / "snapshot.db"
    with open(target, "wb") as file:
        file.writelines(export.snapshot(store.keyspace)[1])
    return target


def refusal(
    capsys: pytest.CaptureFixture[str],
    target: Path,
    snapshot: Path,
    options: from_snapshot.Options = DEFAULT,
    **more: str,
) -> tuple[int, str]:
    """The exit code and the reason. Nothing has changed."""
    before = sorted(target.parent.rglob("*"))
    code = from_snapshot.main({"data-dir": str(target), **more}, str(snapshot), options)
    assert sorted(target.parent.rglob("*")) == before
    return code, capsys.readouterr().err


def test_existing_directories_are_refused(tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "full" / "x").mkdir(parents=True)
    code, reason = refusal(capsys, tmp_path / "full", snapshot)
    assert (code, reason) == (Exit.USAGE, f'kvorum: data-dir "{tmp_path}/full" not empty or could not be read\n')
    code, reason = refusal(capsys, tmp_path / "new", snapshot, **{"wal-dir": str(tmp_path / "full")})
    assert (code, reason) == (Exit.USAGE, f'kvorum: wal-dir "{tmp_path}/full" exists and is not empty\n')


@pytest.mark.parametrize(
    "options", [from_snapshot.Options(bump_revision=5), from_snapshot.Options(mark_compacted=True)]
)
def test_a_bumped_revision_needs_the_mark(
    tmp_path: Path, snapshot: Path, options: from_snapshot.Options, capsys: pytest.CaptureFixture[str]
) -> None:
    code, reason = refusal(capsys, tmp_path / "new", snapshot, options)
    assert (code, "--mark-compacted required if --bump-revision > 0" in reason) == (Exit.USAGE, True)


def test_damaged_files_are_refused(tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data, bad = snapshot.read_bytes(), tmp_path / "bad.db"
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 1
    for content, skip, reason in (
        (b"", False, "the file is empty"),
        (data[:5000], False, "snapshot missing hash but --skip-hash-check=false"),
        (data[: 4096 * 3 + 32], False, "expected sha256"),
        (bytes(flipped), False, "expected sha256"),
        (data[: 4096 * 3], False, "it is cut off"),
        (bytes(range(256)) * 64, False, "not a bbolt database"),
        (data[: 4096 * 3], True, "it is cut off"),
        (bytes(range(256)) * 64, True, "not a bbolt database"),
    ):
        bad.write_bytes(content)
        code, told = refusal(capsys, tmp_path / "new", bad, from_snapshot.Options(skip_hash_check=skip))
        assert code == Exit.DAMAGED
        assert told.startswith(f"kvorum: {bad} is damaged: ")
        assert reason in told
    bad.write_bytes(data[:-32])
    code, told = refusal(capsys, tmp_path / "new", bad)
    assert (code, "snapshot missing hash but --skip-hash-check=false" in told) == (Exit.USAGE, True)
    code, told = refusal(capsys, tmp_path / "new", tmp_path / "missing")
    assert (code, "No such file" in told) == (Exit.USAGE, True)


def assert_complete(settings: dict[str, str]) -> None:
    """A node starts from these directories, and has what the snapshot has."""
    config = resolve(settings)
    DataDir.open(config).close()
    journal, found = WriteAheadLog.open(Path(config.wal_dir), cluster_id=config.cluster_id, member_id=config.member_id)
    journal.close()
    assert (found.hard_state, found.prev, found.last_index) == ((1, 0, 1), (1, 1), 1)
    engine = RocksEngine(Path(config.store_dir))
    assert (Keyspace(engine).applied, Keyspace(engine).revision) == ((1, 1), 201)
    engine.close()


def test_a_log_on_another_disk(tmp_path: Path, snapshot: Path) -> None:
    """And an empty directory may be there already. A node takes both."""
    (tmp_path / "data").mkdir()
    settings = {"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "log" / "wal")}
    assert from_snapshot.main(settings, str(snapshot), DEFAULT) == 0
    assert_complete(settings)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data", "log"]


def test_existing_directories_are_filled_and_not_replaced(tmp_path: Path, snapshot: Path) -> None:
    """Each of them may be a link or a mount point."""
    for name in ("data", "log", "store"):
        (tmp_path / "disks" / name / "lost+found").mkdir(parents=True)
    for link, name in (("data", "data"), ("log", "log"), ("data/store", "store")):
        (tmp_path / link).symlink_to(tmp_path / "disks" / name)
    before = {path: path.lstat().st_ino for path in [*tmp_path.iterdir(), *(tmp_path / "disks").rglob("*")]}
    settings = {"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "log")}
    assert from_snapshot.main(settings, str(snapshot), DEFAULT) == 0
    assert_complete(settings)
    assert {path: path.lstat().st_ino for path in before} == before


def test_a_directory_in_use_or_with_a_member_is_refused(
    tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = DataDir.open(resolve({"data-dir": str(tmp_path / "data")}))
    data.close()
    assert "not empty" in refusal(capsys, tmp_path / "data", snapshot)[1]
    data = DataDir.open(data.config)
    for name in ("member.json", "epoch"):  # as while it joins
        (tmp_path / "data" / name).unlink()
    assert "is in use" in refusal(capsys, tmp_path / "data", snapshot)[1]
    data.close()


def test_a_failure_at_the_last_step_takes_everything_back(
    tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    failpoint.arm("restore.before_rename:error")
    try:
        code, reason = refusal(capsys, tmp_path / "data", snapshot, **{"wal-dir": str(tmp_path / "log/wal")})
    finally:
        failpoint.arm("")
    assert (code, "cannot restore" in reason) == (Exit.DISK_FAILED, True)


def kill_restore(snapshot: Path, settings: dict[str, str], point: str) -> None:
    flags = [f"--{name}={value}" for name, value in settings.items()]
    done = subprocess.run(
        [sys.executable, "-m", "cluster.cli.main", "snapshot", "restore", str(snapshot), *flags],
        cwd=ROOT,
        env=environment() | {"KVORUM_FAILPOINT": f"{point}:1*panic"},
        check=False,
        timeout=120,
    )
    assert done.returncode == -signal.SIGKILL


@pytest.mark.parametrize(
    "points", [["datadir.epoch.before_rename"], ["restore.before_rename", "restore.undo"], ["restore.after_rename"]]
)
def test_a_node_starts_from_a_complete_restore_only(tmp_path: Path, snapshot: Path, points: list[str]) -> None:
    settings = {"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "log")}
    for point in points:
        kill_restore(snapshot, settings, point)
        if point == "restore.after_rename":
            assert_complete(settings)
            return
        with pytest.raises(UnusableDataDir, match="was interrupted: repeat"):
            DataDir.open(resolve(settings))
    assert from_snapshot.main(settings, str(snapshot), DEFAULT) == 0
    assert_complete(settings)


def test_a_repeated_restore_keeps_a_wal_that_another_member_has_begun(tmp_path: Path, snapshot: Path) -> None:
    settings = {"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "log")}
    kill_restore(snapshot, settings, "datadir.epoch.before_rename")
    journal, _ = WriteAheadLog.open(tmp_path / "log", cluster_id=1, member_id=2)
    journal.append(HardState(1, 2, 0), [Entry(1, 1, EntryKind.NORMAL, b"x")])
    journal.close()
    assert from_snapshot.main(settings, str(snapshot), DEFAULT) == Exit.USAGE
    journal, found = WriteAheadLog.open(tmp_path / "log", cluster_id=1, member_id=2)
    journal.close()
    assert found.last_index == 1


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"data-dir": "default.etcd", "initial-cluster-token": "it's"},
        {"data-dir": "default.etcd", "wal-dir": "etcd log"},
        {"data-dir": "new", "wal-dir": "default.etcd/member/wal"},
        {"data-dir": "new", "wal-dir": "default.etcd"},
    ],
)
def test_etcds_data_is_imported_by_the_command_in_the_message(
    tmp_path: Path, snapshot: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    segment = f"{0:016x}-{0:016x}.wal"
    files = {f"{wal}/{name}": b"etcd" for wal in ("etcd log", "default.etcd/member/wal") for name in (segment, "0.tmp")}
    files["default.etcd/member/snap/db"] = snapshot.read_bytes()[:-32]
    for name, data in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(data)
    with pytest.raises((UnusableDataDir, ConfigError), match="holds the data of an etcd") as caught:
        data_dir.inspect(configuration.configuration(settings))
    program, *words = shlex.split(str(caught.value).partition("Command: ")[2])
    assert (program, main.main(words)) == ("kvorum", 0)
    assert_complete(settings | {"data-dir": configuration.configuration(settings).data_dir})
    assert {name: Path(name).read_bytes() for name in files} == files


def test_switches_take_values_as_in_etcdutl(tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    unhashed = tmp_path / "db"
    unhashed.write_bytes(snapshot.read_bytes()[:-32])
    command = ["snapshot", "restore", str(unhashed), "--data-dir", str(tmp_path / "data")]
    for flags, reason in (
        (["--skip-hash-check", "--skip-hash-check=false"], "snapshot missing hash"),
        (["--skip-hash-check=yes"], "expected true or false"),
    ):
        assert main.main([*command, *flags]) == Exit.USAGE
        assert reason in capsys.readouterr().err
    flags = ["--skip-hash-check=true", "--mark-compacted=1", "--bump-revision=1000", "--initial-memory-map-size=1"]
    assert main.main([*command, *flags]) == 0
    assert "1201" in capsys.readouterr().out


def test_export_needs_the_members_own_wal(tmp_path: Path, snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Only the WAL shows whether the store lacks acknowledged writes."""
    for name in "ab":
        settings = {"data-dir": str(tmp_path / name), "wal-dir": str(tmp_path / f"{name}-wal")}
        assert from_snapshot.main(settings | {"initial-cluster-token": name}, str(snapshot), DEFAULT) == 0
    (tmp_path / "a" / "wal").mkdir()
    for wal, code, message in (
        ("", Exit.USAGE, "give the node's --wal-dir"),
        ("missing", Exit.USAGE, "no such directory"),
        ("b-wal", Exit.USAGE, "WAL of another member"),
        ("a/wal", 0, "may lack the latest writes"),
        ("a-wal", 0, ""),
    ):
        target = tmp_path / "exported.db"
        flags = ["--wal-dir", str(tmp_path / wal)] if wal else []
        assert main.main(["export", str(tmp_path / "a"), str(target), *flags]) == code
        errors = capsys.readouterr().err
        assert message in errors if message else not errors, errors
        assert target.exists() == (code == 0)
        target.unlink(missing_ok=True)


def test_a_moved_incomplete_restore_is_undone_in_its_new_place(tmp_path: Path, snapshot: Path) -> None:
    """The old path may be another member's by then."""
    old, new = tmp_path / "old", tmp_path / "new"
    kill_restore(snapshot, {"data-dir": str(old)}, "restore.before_rename")
    (old / "wal/spare.tmp").touch()  # the WAL leaves it if it is closed while it prepares a spare
    old.rename(new)
    assert from_snapshot.main({"data-dir": str(old)}, str(snapshot), DEFAULT) == 0
    wal = sorted((old / "wal").iterdir())
    code = from_snapshot.main({"data-dir": str(new)}, str(snapshot), DEFAULT)
    assert sorted((old / "wal").iterdir()) == wal
    assert code == 0
