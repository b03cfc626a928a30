"""The logs of the peers, on disk."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from cluster.datadir import peer_logs
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.peer_logs import PeerLogs
from cluster.runtime.exits import Exit


def test_the_first_log_of_a_peer_is_remembered(tmp_path: Path) -> None:
    logs = PeerLogs(str(tmp_path))
    assert [logs.record(2**64 - 1, 5), logs.record(2, 7), logs.record(2, 8)] == [5, 7, 7]
    assert [PeerLogs(str(tmp_path)).record(peer, 9) for peer in (2**64 - 1, 2, 3)] == [5, 7, 9]


@pytest.mark.parametrize("content", ["", "[]", '{"2": 7}', '{"x": "7"}'])
def test_a_damaged_file_is_refused(tmp_path: Path, content: str) -> None:
    (tmp_path / "peers.json").write_text(content)
    with pytest.raises(UnusableDataDir, match=r"cannot read .*peers\.json") as caught:
        PeerLogs(str(tmp_path))
    assert caught.value.code is Exit.DAMAGED


def test_nothing_is_remembered_that_is_not_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A full disk may have room later; a disk that failed ends the process."""

    def fail(code: int) -> None:
        def replace(*_: object) -> None:
            raise OSError(code, os.strerror(code))

        monkeypatch.setattr(peer_logs, "replace_file", replace)

    logs = PeerLogs(str(tmp_path))
    fail(errno.ENOSPC)
    assert (logs.record(2, 7), logs.record(2, 7)) == (None, None)
    fail(errno.EIO)
    with pytest.raises(UnusableDataDir, match="Input/output error") as caught:
        logs.record(2, 7)
    assert caught.value.code is Exit.DISK_FAILED
    monkeypatch.undo()
    assert logs.record(2, 8) == 8
