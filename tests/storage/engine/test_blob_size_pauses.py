"""Measuring the blob files takes a limited share of the process's time, however long RocksDB takes to list them."""

import time
from types import SimpleNamespace

import pytest

from storage.engine import blob_sizes
from storage.engine.blob_garbage import BlobBytes


@pytest.mark.parametrize(("cost", "expected"), [(0.001, list(range(15))), (1.0, [0, 10, 20])])
def test_an_expensive_listing_is_followed_by_a_pause_and_no_change_is_forgotten(tmp_path, monkeypatch, cost, expected):
    listed_at = []
    second = 0

    def list_files():
        listed_at.append(second)
        return []

    clock = SimpleNamespace(monotonic=lambda: second, thread_time=lambda: cost * len(listed_at))
    monkeypatch.setattr(blob_sizes, "time", clock)
    sizes = blob_sizes.BlobSizes(tmp_path, list_files)
    for second in range(40):
        size = min(second + 1, 15)
        sizes.update(BlobBytes(size, size))
        while not sizes.idle:
            time.sleep(0.001)
    sizes.close()
    assert listed_at == expected
