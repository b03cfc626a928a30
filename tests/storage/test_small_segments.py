"""TEST_KVORUM_SEGMENT_BYTES makes a node's WAL small, without limiting what it accepts."""

from contextlib import closing

import pytest

from storage.disk_space import SEGMENT_BYTES
from storage.log.entry import Entry
from storage.log.wal import TEST_VARIABLE, WriteAheadLog

SMALL = 64 << 10


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setenv(TEST_VARIABLE, str(SMALL))


def opened(directory):
    return closing(WriteAheadLog.open(directory, cluster_id=1, member_id=2)[0])


def test_segments_stay_small_until_an_entry_does_not_fit(tmp_path):
    sizes = [SMALL // 2] * 5 + [3 * SMALL, 10]
    entries = [Entry(1, index, 0, bytes([index]) * size) for index, size in enumerate(sizes, 1)]
    with opened(tmp_path) as wal:
        wal.append(None, entries[:4])
        wal.wait_idle()
        assert {path.stat().st_size for path in tmp_path.iterdir()} == {SMALL}
        assert [wal.append(None, [entry]) for entry in entries[4:]] == [2, 3, 4]
    with opened(tmp_path) as wal:
        assert wal.read(1, len(entries), SEGMENT_BYTES) == entries


def test_free_space_is_that_of_a_full_segment_unless_the_disk_is_short(tmp_path, monkeypatch):
    with opened(tmp_path) as wal:
        assert wal.free_bytes() == SEGMENT_BYTES
        monkeypatch.setattr("kvorum._files.free_bytes", lambda path: SEGMENT_BYTES)
        assert wal.free_bytes() < SMALL


@pytest.mark.parametrize("text", ["4M", "-8", "0", "4100", str(2 * SEGMENT_BYTES)])
def test_an_invalid_size_is_refused(tmp_path, monkeypatch, text):
    monkeypatch.setenv(TEST_VARIABLE, text)
    with pytest.raises(ValueError, match=f"{TEST_VARIABLE}={text}"):
        opened(tmp_path)
