"""A read with a small response holds few of the large values that it visits."""

from __future__ import annotations

import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from kvorum import etcd_pb2 as pb
from storage.engine.rocks import RocksEngine
from tests.support.stores import Store

KEYS, VALUE_BYTES = 100, 256 << 10


@pytest.mark.parametrize(
    ("options", "returned"),
    [
        ({"sort_target": pb.RangeRequest.MOD, "limit": 1}, 1),
        ({"sort_target": pb.RangeRequest.VALUE, "limit": 1}, 1),
        ({"sort_target": pb.RangeRequest.MOD, "keys_only": True}, KEYS),
        ({"revision": KEYS, "keys_only": True}, KEYS - 1),
    ],
)
def test_a_small_response_takes_little_memory(tmp_path: Path, options: dict[str, Any], returned: int) -> None:
    store = Store(RocksEngine(tmp_path / "store"))
    try:
        for number in range(KEYS):
            store.put(b"%03d" % number, bytes(VALUE_BYTES))
        tracemalloc.start()
        assert len(store.keys(**options)) == returned
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        store.engine.close()
    assert peak < KEYS * VALUE_BYTES * 0.6
