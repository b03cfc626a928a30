"""etcd's alerts and defragmentation tools draw the right conclusions, however well the values compress."""

from contextlib import closing

import pytest

from cluster.apply.space.reported_sizes import ReportedSizes
from storage import formats
from tests.storage.blob_support import BlobStore, scale_down


@pytest.fixture
def store(tmp_path, monkeypatch):
    """Has no automatic compactions. One could remove the garbage, or change the sizes while an estimate reads them."""
    scale_down(monkeypatch)
    with closing(BlobStore(tmp_path / "store", formats.STORE_COMPRESSED)) as store:
        store.engine._compactions._suspend(True)
        yield store


def leave_garbage(store, ratio):
    """Nine values in ten are dead."""
    store.put(range(50), 100_000, ratio)
    store.delete(number for number in range(50) if number % 10)
    store.compact()
    store.measure()


@pytest.mark.parametrize("ratio", [1, 3, 12, 100])
def test_the_difference_is_the_disk_space_that_a_defragmentation_frees(store, ratio):
    leave_garbage(store, ratio)
    sizes = ReportedSizes(store.keyspace, 0)
    total, in_use = sizes.measure()
    before = store.engine.size_bytes()
    store.defragment()
    assert total - in_use == pytest.approx(before - store.engine.size_bytes(), rel=0.15)
    assert in_use <= sizes.measure().total < 1.05 * in_use


@pytest.mark.parametrize("ratio", [1, 12, 100])
def test_only_data_meets_etcds_quota_alert(store, ratio):
    leave_garbage(store, ratio)
    for share in (0.01, 0.2, 0.5, 0.89, 0.96, 1.1):
        quota = int(store.keyspace.size_bytes / share)
        total, in_use = ReportedSizes(store.keyspace, quota).measure()
        assert (total > 0.95 * quota) == (share > 0.95)
        assert in_use < total < quota if share < 1 else total == in_use


def test_what_a_defragmentation_leaves_does_not_call_for_another(store):
    """The garbage compresses so much better than the data in its file that it is not worth a rewrite."""
    values = {b"%06d" % number: bytes(100_000) for number in range(30)}
    values |= {b"live%d" % number: store.dice.randbytes(100_000) for number in range(40)}
    store.put_values(values)
    store.delete(range(30))
    store.compact()
    store.defragment()
    sizes = ReportedSizes(store.keyspace, 0)
    sizes.on_defragmented()
    assert sizes.measure().total == store.keyspace.size_bytes

    leave_garbage(store, 1)
    assert sizes.measure().total > 1.5 * store.keyspace.size_bytes


@pytest.mark.parametrize("ratio", [1, 4, 30])
def test_the_garbage_of_small_values_counts_with_its_compressed_size(store, ratio):
    store.put(range(2000), 900, ratio)
    store.put(range(1), 900, ratio)
    store.defragment()
    store.delete(number for number in range(2000) if number % 10)
    store.put(range(1), 900, ratio)
    store.compact()
    total, in_use = ReportedSizes(store.keyspace, 0).measure()
    before = store.engine.size_bytes()
    store.defragment()
    assert total - in_use == pytest.approx(before - store.engine.size_bytes(), rel=0.15)
