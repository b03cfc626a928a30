"""The reserve file takes real space, and notices its deletion."""

from __future__ import annotations

import os
import zlib

from cluster.apply.space.reserve_file import FILL_BYTES, ReserveFile
from storage.log.wal import TEST_VARIABLE
from storage.sizes.disk import DiskSizes

OTHER_DISK = "/proc"


def test_where_allocation_reserves_nothing_the_file_is_filled_in_steps(tmp_path, monkeypatch):
    monkeypatch.setenv(TEST_VARIABLE, str(4 << 20))
    monkeypatch.setattr(os, "posix_fallocate", lambda fd, offset, size: os.ftruncate(fd, offset + size))
    reserve = ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes())
    for _ in range(1 + reserve.file_bytes // FILL_BYTES):
        assert not reserve.held
        reserve.hold()
    assert reserve.held
    content = (tmp_path / "reserve").read_bytes()
    assert len(zlib.compress(content, 1)) >= len(content) == reserve.file_bytes
    assert ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes()).held


def test_a_sparse_file_is_no_reserve(tmp_path):
    with open(tmp_path / "reserve", "wb") as file:
        size = ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes()).file_bytes
        file.truncate(size)
    assert not ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes()).held


def test_a_file_that_the_supervisor_has_deleted_is_created_again(tmp_path):
    reserve = ReserveFile(str(tmp_path), OTHER_DISK, DiskSizes())
    reserve.hold()
    (tmp_path / "reserve").unlink()
    assert not reserve.held
    reserve.hold()
    assert reserve.held
