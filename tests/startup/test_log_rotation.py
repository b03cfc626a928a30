"""Rotation of log files that several processes write."""

from __future__ import annotations

import gzip
import os
import time
from pathlib import Path

import pytest

from cluster.config.logging import Rotation
from cluster.config.node import resolve
from cluster.runtime import log
from cluster.startup import node_log
from cluster.startup.log_rotation import QUIET_SECONDS, prune_and_compress, rotate

KEEP_ALL = Rotation(bytes_max=200, days_max=0, backups_max=0, local_time=False, compress=False)
DAY = 86400


def names(directory: Path) -> list[str]:
    return sorted(os.listdir(directory))


def test_writers_follow_the_rotation_and_lose_no_line(tmp_path: Path) -> None:
    path = str(tmp_path / "etcd.log")
    writers = [log.Output(path) for _ in range(3)]
    for number in range(100):
        writers[number % 3].line(1, str(number), "now", 0)
        rotate(path, KEEP_ALL, DAY + number)
    for writer in writers:
        writer.close()
    texts = [(tmp_path / name).read_text() for name in names(tmp_path)]
    assert [int(line.split()[-1]) for line in "".join(texts).splitlines()] == list(range(100))
    assert all(200 <= len(text) < 250 for text in texts[:-1])
    assert names(tmp_path)[0].startswith("etcd-1970-01-02T00-00-")


def test_a_removed_file_is_created_again(tmp_path: Path) -> None:
    path = tmp_path / "log"
    output = log.Output(str(path))
    path.unlink()
    assert not rotate(str(path), KEEP_ALL, 0)
    output.line(1, "again", "now", 0)
    output.close()
    assert path.read_text().endswith("again\n")


@pytest.mark.parametrize(("limit", "kept"), [({}, 4), ({"backups_max": 3}, 3), ({"days_max": 2}, 2)])
def test_only_backups_beyond_the_limits_are_removed(tmp_path: Path, limit: dict[str, int], kept: int) -> None:
    backups = [f"etcd-1970-01-0{day}T12-00-00.000.log{'.gz' * (day % 2)}" for day in range(1, 5)]
    others = ["etcd.log", "etcd-old.log", "etcd-2-1970-01-01T00-00-00.000.log", "etcd-1970-13-01T00-00-00.000.log"]
    for name in backups + others:
        (tmp_path / name).touch()
    prune_and_compress(str(tmp_path / "etcd.log"), KEEP_ALL._replace(**limit), 4 * DAY)
    assert names(tmp_path) == sorted(backups[-kept:] + others)


def test_a_backup_is_compressed_when_it_is_quiet_even_after_a_crash(tmp_path: Path) -> None:
    path, rotation = str(tmp_path / "log"), KEEP_ALL._replace(compress=True, backups_max=1)
    backup = tmp_path / "log-1970-01-01T00-00-00.000"
    backup.write_text("lines")
    prune_and_compress(path, rotation, backup.stat().st_mtime + 1)
    assert names(tmp_path) == [backup.name]
    Path(f"{backup}.gz").write_text("torn")
    prune_and_compress(path, rotation, time.time() + 2 * QUIET_SECONDS)
    assert names(tmp_path) == [f"{backup.name}.gz"]
    assert gzip.decompress(Path(f"{backup}.gz").read_bytes()) == b"lines"


def test_a_rotated_log_that_cannot_be_written_goes_to_stderr(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").touch()
    outputs = {"log-outputs": str(tmp_path / "file" / "log")}
    try:
        with pytest.raises(NotADirectoryError):
            node_log.start(resolve(outputs), [])
        config = resolve({**outputs, "enable-log-rotation": "true", "bcrypt-cost": "0"})
        config = node_log.start(config, ["first", *config.warnings])
    finally:
        log.setup("kvorum")
    assert config.log_outputs == ("stderr",)
    first, second, third = capfd.readouterr().err.splitlines()
    assert first.endswith("warn  default: first")
    assert "--bcrypt-cost 0" in second
    assert third.endswith("it goes to stderr")
