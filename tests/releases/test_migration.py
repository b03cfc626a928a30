"""Migrations of recorded data directories, without processes. tests/releases/test_old_data.py starts nodes on
them."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import export, wal
from cluster.config.node import resolve
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from native._wal import lib
from storage import formats, protobuf, row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace, Scan
from storage.log.entry import Entry
from storage.log.wal import WriteAheadLog
from storage.migrations import detection, driver, steps
from storage.mvcc.reads import run_steps
from tests.releases import archives
from tests.releases.archives import FIRST
from tests.releases.contents import digest

SEGMENT_BYTES = 256 << 10


def member_in(data_dir: Path) -> driver.Member:
    found = json.loads(next(data_dir.glob("member.json*")).read_text())
    ids = int(found["cluster_id"], 16), int(found["member_id"], 16)
    return driver.Member(data_dir, data_dir / "store", data_dir / "wal", ids)


@pytest.fixture
def member(tmp_path: Path) -> driver.Member:
    """The only member of a cluster of the first release."""
    archives.unpack(FIRST, "stopped", tmp_path, whole_segments=False)
    return member_in(tmp_path / "node1")


def migrate(member: driver.Member, progress: driver.Progress = lambda what, done: None) -> bool:
    return driver.migrate(member, lambda outdated: None, progress, SEGMENT_BYTES)


def log_of(member: driver.Member) -> list[Entry]:
    cluster_id, member_id = member.ids
    journal, found = WriteAheadLog.open(
        member.wal_dir, cluster_id=cluster_id, member_id=member_id, segment_bytes=SEGMENT_BYTES
    )
    with closing(journal):
        return journal.read(1, found.last_index, 1 << 30)


def everything(member: driver.Member) -> tuple[object, ...]:
    with closing(RocksEngine.view(member.store)) as store:
        rows = list(store.scan(b"", b"\xff"))
    folders = [path.name for path in member.data_dir.rglob("*") if path.is_dir()]
    return rows, log_of(member), sorted(folders), (member.data_dir / "member.json").read_text()


def hash_kv(keyspace: Keyspace) -> int:
    found = keyspace.read(Method.HASH_KV, pb.HashKVRequest(ordered=True).SerializeToString())
    while isinstance(found, Scan):
        found = found.step() or found
    return pb.HashKVResponse.FromString(found.body).hash


def test_steps_lead_to_the_current_formats() -> None:
    assert [step.target for step in steps.STORE_STEPS] == [step.source for step in steps.STORE_STEPS[1:]] + [
        formats.STORE
    ]
    assert sorted(steps.WAL_READERS) == list(range(1, formats.WAL))
    assert formats.WAL == lib.WAL_VERSION


def test_members_at_different_applied_indexes_end_with_the_same_rows(tmp_path: Path) -> None:
    """One has deleted very many keys before the migration, and the others do so after it. One applies every entry with
    today's code, so this also compares the migrated rows with those that today's code writes."""
    archives.unpack(FIRST, "killed", tmp_path, whole_segments=False)
    members = [member_in(tmp_path / f"node{number}") for number in (1, 2, 3)]
    shutil.rmtree(members[2].store)
    assert all(migrate(member) for member in members)
    log, applied, ends = log_of(members[0]), set(), []
    for member in members:
        with closing(RocksEngine(member.store)) as store:
            keyspace = Keyspace(store)
            applied.add(keyspace.applied[0])
            turn = keyspace.begin(prev=False)
            for entry in log[keyspace.applied[0] :]:
                turn.apply(entry.index, entry.term, entry.data, needs_results=False)
            keyspace.commit(turn)
            while keyspace.sweep():
                pass
            assert hash_kv(keyspace) == archives.expected(FIRST, "killed")["data"]["hash"]
            hashes = run_steps(keyspace.state_hashes())
            assert not hashes.inconsistent
            rows = [row for tag in b"hklmr" for row in store.scan(bytes([tag]), bytes([tag + 1]))]
            ends.append((hashes, digest(key + b"=" + value for key, value in rows)))
    assert len(applied) == 3
    assert ends[0] == ends[1] == ends[2]


def test_compaction_after_a_migration_frees_all_old_changes(member: driver.Member) -> None:
    migrate(member)
    with closing(RocksEngine(member.store)) as store:
        state = Keyspace(store).state
        state.revision = state.compacted = state.revision + 1
        batch = Batch()
        batch.put(row_keys.STATE, store_state.pack_state(state))
        store.write(batch)
        keyspace = Keyspace(store)
        while keyspace.sweep():
            pass
        newest = [kv for _, kv in store.scan(row_keys.LATEST, row_keys.LATEST_END)]
        assert sorted(protobuf.event_kv(event) for _, event in store.scan(b"r", b"s")) == sorted(newest)
        assert keyspace.state.size == sum(len(kv) + row_keys.CHANGE_BYTES for kv in newest)


def copy_at_one_moment(source: Path, target: Path) -> None:
    """RocksDB's threads go on working. A copy is what a crash leaves only if they have changed nothing meanwhile."""
    spares = shutil.ignore_patterns("spare.tmp", "*.spare")

    def sizes() -> dict[Path, int]:
        return {path: path.stat().st_size for path in source.rglob("*") if not spares("", [path.name])}

    while True:
        with contextlib.suppress(FileNotFoundError, shutil.Error):
            before = sizes()
            shutil.copytree(source, target, ignore=spares)
            if sizes() == before:
                return
        shutil.rmtree(target, ignore_errors=True)


@pytest.mark.integration
def test_after_a_crash_at_any_step_the_old_files_are_intact_or_the_next_start_finishes(
    member: driver.Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, crashes = archives.files(member.data_dir), []

    def copy_directory(failpoint: str) -> None:
        crashes.append((failpoint, tmp_path / f"crash{len(crashes)}"))
        copy_at_one_moment(member.data_dir, crashes[-1][1])

    with monkeypatch.context() as patch:
        patch.setattr(driver, "hit", copy_directory)
        migrate(member)
    points = {f"migration.{name}" for name in ("wal", "copied", "store", "prepared", "install")}
    assert {failpoint for failpoint, _ in crashes} == points
    wanted = everything(member)
    for failpoint, data_dir in crashes[:-1]:
        crashed = member_in(data_dir)
        if failpoint == "migration.install":
            assert not (data_dir / "member.json").exists(), "no release may start on a mix of formats"
        else:
            assert old.items() <= archives.files(data_dir).items()
        assert not detection.is_current(data_dir, crashed.store, crashed.wal_dir)
        assert migrate(crashed)
        assert everything(crashed) == wanted
        assert detection.is_current(data_dir, crashed.store, crashed.wal_dir)


@pytest.mark.parametrize("step", ["wal", "copied", "store", "prepared"])
def test_full_disk_leaves_the_directory_as_it_was(
    member: driver.Member, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(failpoint: str) -> None:
        if failpoint == f"migration.{step}":
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    old = archives.files(member.data_dir)
    monkeypatch.setattr(driver, "hit", fail)
    with pytest.raises(OSError, match="No space left"):
        migrate(member)
    assert archives.files(member.data_dir) == old


def test_file_system_without_hard_links(member: driver.Member, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(source: Path, target: Path) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", refuse)
    migrate(member)
    with closing(RocksEngine(member.store)) as store:
        assert hash_kv(Keyspace(store)) == archives.expected(FIRST, "stopped")["data"]["hash"]


def test_linked_store_and_wal_are_migrated_where_they_are(member: driver.Member, tmp_path: Path) -> None:
    """A mount point is the same case: the directory itself cannot be renamed or removed."""
    for link in (member.store, member.wal_dir):
        link.symlink_to(link.rename(tmp_path / f"disk-of-{link.name}"))
    (member.store / "lost+found").mkdir()
    assert migrate(member)
    assert member.store.is_symlink()
    assert member.wal_dir.is_symlink()
    assert [path.name for path in member.store.iterdir() if path.is_dir()] == ["lost+found"]
    assert log_of(member)
    with closing(RocksEngine(tmp_path / "disk-of-store")) as store:
        assert hash_kv(Keyspace(store)) == archives.expected(FIRST, "stopped")["data"]["hash"]


def test_wal_in_use_is_refused(member: driver.Member) -> None:
    lock = os.open(member.wal_dir, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    with pytest.raises(BlockingIOError, match="wal is in use by another process"):
        migrate(member)
    os.close(lock)


def test_wrong_wal_directory_is_refused(member: driver.Member, tmp_path: Path) -> None:
    old = archives.files(member.data_dir)
    with pytest.raises(driver.CannotMigrate, match="--wal-dir"):
        migrate(member._replace(wal_dir=tmp_path / "elsewhere"))
    assert archives.files(member.data_dir) == old


def test_damaged_table_is_refused(member: driver.Member) -> None:
    table = max(member.store.glob("*.sst"), key=lambda path: path.stat().st_size)
    content = bytearray(table.read_bytes())
    content[len(content) * 3 // 4] ^= 1
    table.write_bytes(content)
    old = archives.files(member.data_dir)
    with pytest.raises(StoreDamaged, match=table.name):
        migrate(member)
    assert archives.files(member.data_dir) == old


@pytest.mark.parametrize(("found", "text"), [(max(formats.STORES) + 1, "a newer version"), (3, "which no release")])
def test_store_of_an_unknown_format_is_refused(member: driver.Member, found: int, text: str) -> None:
    with closing(RocksEngine(member.store)) as store:
        batch = Batch()
        batch.put(row_keys.STATE, bytes([found]) + bytes(50))
        store.write(batch)
        store.flush()
    old = archives.files(member.data_dir)
    with pytest.raises(driver.CannotMigrate, match=f"has format {found}, .*{text}"):
        migrate(member)
    assert archives.files(member.data_dir) == old


def test_wal_of_a_newer_format_is_refused(member: driver.Member) -> None:
    path = detection.segments(member.wal_dir)[-1]
    content = bytearray(path.read_bytes())
    content[8] = formats.WAL + 1
    content[508:512] = lib.crc32c(0, bytes(content[:508]), 508).to_bytes(4, "little")
    path.write_bytes(content)
    assert not detection.is_current(member.data_dir, member.store, member.wal_dir)
    with pytest.raises(driver.CannotMigrate, match="a newer version of kvorum, which is the one to start"):
        migrate(member)


@pytest.mark.parametrize("command", ["verify", "dump", "export"])
@pytest.mark.parametrize("interrupted", [False, True])
def test_offline_commands_say_what_to_do_and_change_nothing(
    member: driver.Member, tmp_path: Path, capsys: pytest.CaptureFixture[str], command: str, interrupted: bool
) -> None:
    if interrupted:
        (member.data_dir / detection.MEMBER).rename(member.data_dir / detection.MEMBER_MIGRATING)
    old, where = archives.files(tmp_path), str(member.data_dir)
    code = export.main(where, str(tmp_path / "export.db")) if command == "export" else wal.main(command, where)
    assert code == Exit.USAGE
    assert ("start the node, which finishes it" if interrupted else "Start the node once") in capsys.readouterr().err
    assert archives.files(tmp_path) == old


def first_release_directory(tmp_path: Path, name: str) -> dict[str, str]:
    """Write a member.json as the first release does, into the file `name`. Returns the settings."""
    settings = {"name": "a", "data-dir": str(tmp_path), "listen-peer-urls": "http://127.0.0.1:1"}
    settings["initial-cluster"] = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3"
    config = resolve(settings)
    found = {"format": 1, "cluster_id": f"{config.cluster_id:x}", "member_id": f"{config.member_id:x}", "name": "a"}
    (tmp_path / name).write_text(json.dumps(found))
    return settings


def test_members_of_the_first_release_are_taken_only_from_the_settings_that_it_had(tmp_path: Path) -> None:
    settings = first_release_directory(tmp_path, detection.MEMBER)
    alone = resolve(settings | {"initial-cluster": "a=http://127.0.0.1:1"})
    with pytest.raises(UnusableDataDir, match="Give the --initial-cluster"):
        DataDir.open(alone)
    DataDir.open(resolve(settings)).close()
    with closing(DataDir.open(alone)) as data:
        assert [member.name for member in sorted(data.config.members, key=lambda one: one.name)] == ["a", "b", "c"]


def test_first_release_without_a_flush_is_refused_without_its_wal(tmp_path: Path) -> None:
    """All of its data is in the WAL, and neither its directory nor its peers have recorded that there was one."""
    config = resolve(first_release_directory(tmp_path, detection.MEMBER))
    RocksEngine(Path(config.store_dir)).close()
    for _ in range(2):  # the first start must not make the second one pass
        with pytest.raises(UnusableDataDir, match="--wal-dir") as refused:
            DataDir.open(config)
        assert refused.value.code == Exit.DAMAGED


def test_opening_during_an_interrupted_migration_writes_no_member_file(tmp_path: Path) -> None:
    DataDir.open(resolve(first_release_directory(tmp_path, detection.MEMBER_MIGRATING))).close()
    assert not (tmp_path / detection.MEMBER).exists()
