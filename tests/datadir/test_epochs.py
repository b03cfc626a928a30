"""Apply takes epochs from the same file as the supervisor. test_data_dir.py has the crashes and the damaged files."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.datadir.epochs import next_epoch
from cluster.datadir.unusable import UnusableDataDir


@pytest.fixture
def data_dir(tmp_path):
    (tmp_path / "epoch").write_text("4\n")
    return str(tmp_path)


def test_an_epoch_exceeds_both_the_file_and_the_store(data_dir):
    assert [next_epoch(data_dir, above) for above in (2, 20, 0)] == [5, 21, 22]


def test_concurrent_callers_get_different_epochs(data_dir):
    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(next_epoch, [data_dir] * 30)) == list(range(5, 35))


def test_an_impossible_epoch_is_not_recorded(data_dir):
    with pytest.raises(UnusableDataDir, match="impossible epoch"):
        next_epoch(data_dir, 1 << 32)
    assert next_epoch(data_dir) == 5
