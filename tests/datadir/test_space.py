"""The space check of a restore, on disks whose free space is their size less the files on them."""

from __future__ import annotations

import errno
import random
import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.datadir import data_dir
from cluster.datadir.restore import from_snapshot, space, store_size
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import point
from kvorum._shared.backup.snapshot_copy import Blocks
from kvorum._shared.bbolt import Database
from storage import formats
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.log import wal
from storage.sizes.disk import DiskSizes
from tests.datadir.databases import database, value
from tests.kvorum._shared.backup.archived import Archived
from tests.support.os_errors import failing
from tests.system.harness.disk import small_disk

MIB = 1 << 20
SEGMENT_MIB, RESERVE_MIB = 1, 10


class Disks:
    """Each folder in `root` is a file system."""

    def __init__(self, root: Path, capfd: pytest.CaptureFixture[str]) -> None:
        self.root, self._capfd = root, capfd
        self.mebibytes = {"a": 100.0, "b": 100.0, "other": 1000.0}
        for name in self.mebibytes:
            (root / name).mkdir()

    def device(self, path: Path) -> str:
        return path.relative_to(self.root).parts[0]

    def free(self, path: Path) -> int:
        used = sum(file.stat().st_blocks * 512 for file in (self.root / self.device(path)).rglob("*") if file.is_file())
        return int(self.mebibytes[self.device(path)] * MIB) - used

    def sizes(self, path: Path) -> DiskSizes:
        return DiskSizes(int(self.mebibytes[self.device(path)] * MIB))

    def save(self, content: bytes, disk: str = "other") -> Path:
        (self.root / disk / "s.db").write_bytes(content)
        return self.root / disk / "s.db"

    def restore(self, source: Path, *flags: str, is_import: bool = True) -> tuple[int, str]:
        if is_import:
            (self.root / "a/data/member/snap").mkdir(parents=True, exist_ok=True)
        command = ["snapshot", "restore", str(source), f"--data-dir={self.root}/a/data", "--skip-hash-check", *flags]
        return main.main(command), self._capfd.readouterr().err

    def refused(self, source: Path, *flags: str, disk: str = "a") -> int:
        """The MiB that the refusal asks for."""
        code, message = self.restore(source, *flags)
        amount = re.search(rf"the disk of {self.root}/{disk}/\w+ has \d+ MiB free, but needs (\d+) MiB", message)
        assert code == Exit.NO_SPACE, message
        assert amount, message
        assert [path.name for path in (self.root / "a/data").iterdir()] == ["member"]
        return int(amount[1])


@pytest.fixture
def disks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Disks:
    disks = Disks(tmp_path, capfd)
    monkeypatch.setenv(wal.TEST_VARIABLE, str(SEGMENT_MIB * MIB))
    for name, function in {"_device": disks.device, "_free": disks.free, "disk_sizes": disks.sizes}.items():
        monkeypatch.setattr(space, name, function)
    return disks


@pytest.mark.parametrize(
    "shape",
    [
        {"changes": 4, "value_bytes": 500_000},
        {"changes": 1000, "value_bytes": 900},
        {"changes": 2000, "keys": 10, "value_bytes": 300},
        {"changes": 5000},
        {"changes": 200, "keys": 100, "key_bytes": 5000},
    ],
)
def test_the_store_is_within_the_estimate(tmp_path: Path, shape: dict[str, int]) -> None:
    snapshot = Database.from_bytes(database(**shape))
    from_snapshot.fill(tmp_path, snapshot, from_snapshot.Options())
    built = sum(path.stat().st_size for path in tmp_path.iterdir() if path.suffix in (".sst", ".blob"))
    lower, upper = store_size.estimate(snapshot)
    assert lower.file_bytes <= built <= upper.file_bytes < 3 * built


@pytest.mark.parametrize("shape", [{"changes": 5000}, {"changes": 3000, "value_bytes": 900, "ratio": 30}])
def test_a_compressed_store_is_not_below_the_lower_bound(tmp_path: Path, shape: dict[str, int]) -> None:
    snapshot = Database.from_bytes(database(**shape))
    from_snapshot.fill(tmp_path, snapshot, from_snapshot.Options(), saves_space=True)
    built = sum(path.stat().st_size for path in tmp_path.glob("*.sst"))
    assert store_size.estimate(snapshot).lower.file_bytes <= built < snapshot.size * 2


@pytest.mark.parametrize("ratio", [1, 3, 20, 1000])
@pytest.mark.parametrize("sample_bytes", [MIB // 2, 32 * MIB])
def test_the_estimate_follows_the_compression(tmp_path: Path, monkeypatch, ratio: int, sample_bytes: int) -> None:
    monkeypatch.setattr(store_size, "_LARGE_SAMPLE_BYTES", sample_bytes)
    snapshot = Database.from_bytes(database(200, value_bytes=10_000, ratio=ratio))
    from_snapshot.fill(tmp_path, snapshot, from_snapshot.Options())
    built = sum(path.stat().st_size for path in tmp_path.glob("*.blob"))
    lower, upper = store_size.estimate(snapshot)
    assert built / 10 < lower.blob_bytes <= built <= upper.blob_bytes
    assert built < 200 * (10_000 / ratio + 300)


def backup_of(disks: Disks, kind: str, ratio: int) -> Path:
    """With 4 MiB of values."""
    if kind == "file":
        return disks.save(database(16, value_bytes=MIB // 4, ratio=ratio))
    original = Archived(disks.root / "other/archive", [])
    if kind == "archived changes":
        original.snapshot()
    original.write(*(pb.PutRequest(key=b"%d" % number, value=value(number, MIB // 4, ratio)) for number in range(16)))
    original.segments()
    if kind == "archived snapshot":
        original.snapshot()
    return original.directory


@pytest.mark.parametrize(("kind", "ratio"), [("file", 3), ("archived snapshot", 20), ("archived changes", 100)])
def test_a_restore_needs_only_the_compressed_size(disks: Disks, kind: str, ratio: int) -> None:
    source = backup_of(disks, kind, ratio)
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 1.5 * 4 / ratio + 0.5
    code, message = disks.restore(source)
    assert code == 0, message
    with closing(RocksEngine(disks.root / "a/data/store")) as engine:
        assert Keyspace(engine).state.format == formats.STORE_COMPRESSED


def test_a_refusal_comes_before_the_first_write_and_its_amount_is_enough(disks: Disks, monkeypatch) -> None:
    source = disks.save(database(4, value_bytes=MIB))
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 5
    with monkeypatch.context() as patch:
        patch.setattr(data_dir, "begin_restored", failing(errno.EIO))
        disks.mebibytes["a"] = disks.refused(source)
    assert disks.mebibytes["a"] == 2 * SEGMENT_MIB + RESERVE_MIB + 4 + 2 + 3  # with the rewrite and the margin
    assert disks.restore(source) == (0, "")


def test_a_store_that_exceeds_the_lower_bound_is_refused_before_its_commit(disks: Disks) -> None:
    source = disks.save(database(2000, value_bytes=900))
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 4
    assert not space.forecast(resolve({"data-dir": f"{disks.root}/a/data"}), source)
    disks.mebibytes["a"] = disks.refused(source)
    assert disks.restore(source) == (0, "")


def test_the_check_of_a_configuration_foresees_a_shortage(disks: Disks, capfd) -> None:
    source, data = disks.save(database(4, value_bytes=MIB)), disks.root / "a/data"
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 5
    assert main.main(["node", "--check", f"--data-dir={data}", f"--initial-backup={source}"]) == 0
    assert f"warning: cannot restore {source}: the disk of {data} has 17 MiB free" in capfd.readouterr().err
    (data / "member/snap").mkdir(parents=True)
    source.rename(data / "member/snap/db")
    assert main.main(["node", "--check", f"--data-dir={data}"]) == Exit.USAGE
    assert "cannot import etcd's data: the disk of" in capfd.readouterr().err


def test_unused_pages_need_no_space(disks: Disks) -> None:
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 0.5
    assert disks.restore(disks.save(database(4, value_bytes=MIB, bucket=b"unused"))) == (0, "")


def test_the_files_of_an_interrupted_restore_count_as_free(disks: Disks) -> None:
    source = disks.save(database(4, value_bytes=MIB))
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 6.5
    assert disks.restore(source) == (0, "")
    (disks.root / "a/data/member.json").rename(disks.root / "a/data/member.json.restoring")
    assert disks.restore(source) == (0, "")


def test_a_separate_wal_needs_its_space_on_its_own_disk(disks: Disks) -> None:
    source, flag = disks.save(database(1)), f"--wal-dir={disks.root}/b/wal"
    disks.mebibytes |= {"a": RESERVE_MIB + 0.5, "b": RESERVE_MIB + SEGMENT_MIB}
    disks.mebibytes["b"] = disks.refused(source, flag, disk="b")
    assert disks.restore(source, flag) == (0, "")


def test_an_operator_s_restore_that_fits_only_warns(disks: Disks) -> None:
    source = disks.save(database(4, value_bytes=MIB), "a")
    disks.mebibytes["a"] = 2 * SEGMENT_MIB + RESERVE_MIB + 7
    automatic = from_snapshot.Options(skip_hash_check=True, is_automatic=True)
    with pytest.raises(space.Shortage):
        from_snapshot.restore_file(str(source), automatic, resolve({"data-dir": f"{disks.root}/a/data"}))
    code, message = disks.restore(source, is_import=False)
    assert (code, "will not accept writes: the disk of" in message) == (0, True)


def test_a_file_system_without_a_size_is_not_checked(disks: Disks) -> None:
    disks.mebibytes["a"] = 0
    assert disks.restore(disks.save(database(1))) == (0, "")


def test_a_disk_that_fills_up_meanwhile_is_explained(disks: Disks, monkeypatch) -> None:
    monkeypatch.setattr(from_snapshot, "fill", failing(errno.ENOSPC))
    code, message = disks.restore(disks.save(database(1)))
    assert (code, "has 100 MiB free, but needs more" in message) == (Exit.NO_SPACE, True)


@pytest.mark.parametrize(
    ("ratio", "mebibytes", "code", "compressed"),
    [(1, 3, Exit.NO_SPACE, []), (20, 3, 0, [True]), (1, 22, 0, [False])],
    ids=["no copy if it would fill the disk", "a compressed one", "a plain one if there is room"],
)
def test_the_copy_of_an_archive_s_snapshot(disks: Disks, monkeypatch, ratio, mebibytes, code, compressed) -> None:
    copies = []

    def blocks(directory: Path, size: int, *, compresses: bool) -> Blocks:
        copies.append(compresses)
        return Blocks(directory, size, compresses=compresses)

    source = backup_of(disks, "archived snapshot", ratio)
    monkeypatch.setattr(point, "Blocks", blocks)
    disks.mebibytes["a"] = mebibytes
    assert disks.restore(source, is_import=False)[0] == code
    assert copies == compressed


@pytest.mark.soak
@pytest.mark.parametrize("is_in_snapshot", [True, False])
def test_an_archive_needs_space_for_its_snapshot_and_its_changes(disks: Disks, is_in_snapshot: bool) -> None:
    original = Archived(disks.root / "other/archive", [])
    if not is_in_snapshot:
        original.snapshot()
    for number in range(4):
        original.put(b"%d" % number, random.Random(number).randbytes(MIB))
    original.segments()
    if is_in_snapshot:
        original.snapshot()
    for mebibytes in (2 * SEGMENT_MIB + RESERVE_MIB + 1, 2 * SEGMENT_MIB + RESERVE_MIB + 5):
        disks.mebibytes["a"] = mebibytes
        disks.mebibytes["a"] = disks.refused(original.directory)
        assert disks.restore(original.directory)[0] == 0
        shutil.rmtree(disks.root / "a/data")


@pytest.mark.soak
@pytest.mark.parametrize(("ratio", "mebibytes"), [(1, 76), (4, 30), (50, 16)])
def test_an_archive_s_snapshot_need_not_fit_beside_the_store(tmp_path, monkeypatch, capfd, ratio, mebibytes) -> None:
    original = Archived(tmp_path / "archive", [])
    original.write(*(pb.PutRequest(key=b"%d" % number, value=value(number, MIB // 2, ratio)) for number in range(80)))
    assert original.keyspace.state.size > 40 * MIB
    original.snapshot()
    with small_disk(tmp_path / "disk", mebibytes) as disk, monkeypatch.context() as patch:
        patch.setenv(wal.TEST_VARIABLE, str(SEGMENT_MIB * MIB))
        code = main.main(["snapshot", "restore", str(original.directory), f"--data-dir={disk}/data", "--keep-history"])
        assert (code, capfd.readouterr().err) == (0, "")
        with closing(RocksEngine(disk / "data/store")) as engine:
            assert list(engine.scan(b"k", b"l")) == list(original.keyspace.engine.scan(b"k", b"l"))
