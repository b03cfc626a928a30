"""TEST_KVORUM_SEGMENT_BYTES makes a node's WAL small."""

from contextlib import closing

import pytest

from storage.log.entry import Entry
from storage.log.wal import TEST_VARIABLE, WriteAheadLog
from storage.sizes.disk import SEGMENT_BYTES

SMALL = 64 << 10


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setenv(TEST_VARIABLE, str(SMALL))


def opened(directory):
    return closing(WriteAheadLog.open(directory, cluster_id=1, member_id=2)[0])


def test_small_segments_take_a_large_append_and_do_not_look_like_a_full_disk(tmp_path):
    sizes = [SMALL // 2] * 7
    entries = [Entry(1, index, 0, bytes([index]) * size) for index, size in enumerate(sizes, 1)]
    with opened(tmp_path) as wal:
        wal.append(None, entries)
        wal.wait_idle()
        assert {path.stat().st_size for path in tmp_path.iterdir()} == {SMALL}
        assert wal.free_bytes() == SEGMENT_BYTES
    with opened(tmp_path) as wal:
        assert wal.read(1, len(entries), SEGMENT_BYTES) == entries


@pytest.mark.parametrize("text", ["4M", "-8", "0", "4100", str(2 * SEGMENT_BYTES)])
def test_an_invalid_size_is_refused(tmp_path, monkeypatch, text):
    monkeypatch.setenv(TEST_VARIABLE, text)
    with pytest.raises(ValueError, match=f"{TEST_VARIABLE}={text}"):
        opened(tmp_path)
