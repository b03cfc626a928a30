"""The sizes that follow the memory limit, and that they do not affect what the entries of the log do."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from itertools import pairwise
from pathlib import Path

import pytest

from storage.keyspace import Keyspace
from storage.mvcc import limits
from storage.mvcc.overlay import Overlay
from storage.sizes import memory
from storage.sizes.memory import GIB, LARGE_BYTES, MIB, SIZES, Sizes, derive
from tests.storage.random_logs import a_log
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import contents

LIMITS = [1, *range(64 * MIB, 6 * GIB, 32 * MIB), 1 << 50]


def test_a_large_machine_has_the_full_sizes() -> None:
    in_mib = {
        "value_cache": 128,
        "block_cache": 16,
        "memtable": 16,
        "key_cache": 8,
        "log_tail": 16,
        "event_ring": 8,
        "heap_kept": 64,
        "unread": 1024,
        "building": 256,
        "response": 2048,
        "unread_max": 2048,
        "requests": 256,
        "passed": 16,
        "unsent": 32,
        "arriving": 256,
        "arriving_max": 1024,
        "connection_window": 4,
        "streamed": 32,
        "revision_events": 128,
        "proposals": 64,
        "entry_window": 16,
        "change_window": 32,
        "transaction_cache": 16,
        "previous_values": 32,
        "transfer_window": 32,
        "import_memtable": 64,
    }
    expected = {name: size * MIB for name, size in in_mib.items()} | {"streams": 100_000, "exports": 16}
    for limit in (LARGE_BYTES, 1 << 40):
        assert asdict(derive(limit, request_bytes=46 * MIB)) == expected | {"limit": limit}


def test_the_caches_and_any_one_peak_fit() -> None:
    for limit in LIMITS:
        s = derive(limit)
        caches = s.value_cache + s.block_cache + 2 * s.memtable + 2 * s.key_cache + s.log_tail + s.event_ring
        peaks = 2 * s.response, 2 * s.unread + s.building, s.requests, 3 * s.revision_events, 2 * s.import_memtable
        used = memory.FIXED_BYTES + caches + max(*peaks, s.exports * memory.EXPORT_BYTES)
        assert used <= limit or limit < 224 * MIB


def test_more_memory_never_makes_a_size_smaller() -> None:
    for less, more in pairwise(asdict(derive(limit)) for limit in LIMITS):
        assert [name for name in less if less[name] > more[name]] == []


@pytest.mark.parametrize("cache", [0, MIB, 300 * MIB, 1 << 40])
def test_settings_win_and_the_relations_hold(cache: int) -> None:
    for limit in LIMITS[::5]:
        for request in (1, 46 * MIB):
            sizes = derive(limit, block_cache=cache, value_cache=cache, request_bytes=request, gateways=64)
            assert (sizes.block_cache, sizes.value_cache) == (cache, cache)
            assert min(sizes.response * 2 // 5, sizes.revision_events // 2) > request


def test_a_larger_cache_leaves_less_for_responses() -> None:
    assert derive(GIB, value_cache=500 * MIB).response < derive(GIB).response
    assert derive(GIB).response > 300 * 10**6 < derive(2 * GIB).response * 2 // 5


def test_the_response_of_any_write_can_be_held() -> None:
    assert memory.WRITE_RESPONSE_BYTES == limits.RETURNED_BYTES_MAX


@contextmanager
def sized(sizes: Sizes) -> Iterator[None]:
    before = replace(SIZES)
    memory.adopt(sizes)
    try:
        yield
    finally:
        memory.adopt(before)


@pytest.mark.integration
def test_members_of_any_size_apply_entries_identically(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every size of the small members is a few bytes, so that the entries exceed them."""
    members = [derive(LARGE_BYTES), *(Sizes(**dict.fromkeys(asdict(SIZES), size)) for size in (8, 200))]
    reached, fetch = Counter[tuple[str, int]](), Overlay.fetch

    def fetch_and_count(overlay: Overlay, keys: list[bytes], *, brief: bool) -> None:
        fetch(overlay, keys, brief=brief)
        reached["lookups", SIZES.limit] += overlay._bytes_left <= 0

    monkeypatch.setattr(Overlay, "fetch", fetch_and_count)
    for seed in range(3):
        outcomes = []
        for sizes in members:
            with sized(sizes):
                keyspace, dice, seen = Keyspace(MemoryEngine()), random.Random(seed), list[object]()
                txn = keyspace.begin(prev=True)
                for index, entry in enumerate(log := a_log(seed), 1):
                    seen.append(txn.apply(index, 1, entry))
                    if index == len(log) or dice.random() < 0.2:
                        reached["previous values", sizes.limit] += txn.prev_dropped
                        seen.append([(change.revision, change.event) for change in keyspace.commit(txn).changes])
                        txn = keyspace.begin(prev=True)
                outcomes.append((seen, contents(keyspace.engine)))
        assert outcomes[0] == outcomes[1] == outcomes[2]
    assert {key for key, count in reached.items() if count} >= {("lookups", 8), ("previous values", 8)}
    assert not reached["lookups", LARGE_BYTES] + reached["previous values", LARGE_BYTES]


def test_the_state_machine_uses_sizes_only_for_its_caches() -> None:
    """Before you add a module, make sure that the test above reaches its threshold."""
    root = Path(memory.__file__).parents[1]
    users = {str(path.relative_to(root)) for path in root.rglob("*.py") if "SIZES." in path.read_text()}
    engine = {"engine/rocks.py", "engine/rocks_options.py"}
    disk = {"sizes/measuring.py"}  # only for reserves of disk space
    assert users - engine - disk == {
        "keyspace.py",
        "mvcc/overlay.py",
        "mvcc/survivors.py",
        "state/changes.py",
    }
