"""Whether etcd's files show that it has stopped in good order."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cluster.datadir.etcd.etcd_files import Files


@pytest.mark.parametrize(
    ("times", "is_closed"),
    [
        pytest.param({"wal": 99.9, "db": 100.1}, True, id="stopped"),
        pytest.param({"wal": 99, "db": 100}, True, id="stopped, and copied by tar"),
        pytest.param({"wal/0.tmp": 100, "wal": 100, "db": 100}, False, id="killed"),
        pytest.param({"wal": 10, "db": 100}, False, id="killed, and copied by tar without *.tmp"),
        pytest.param({"wal": 200, "db": 99.9}, False, id="killed, and *.tmp deleted"),
    ],
)
def test_a_wal_is_closed_only_if_the_times_agree(tmp_path: Path, times: dict[str, float], is_closed: bool) -> None:
    (tmp_path / "wal").mkdir()
    for name, modified in ({"wal/last.wal": 100} | times).items():
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (modified, modified))
    assert Files(tmp_path / "db", (tmp_path / "wal/last.wal",)).is_wal_closed() == is_closed
