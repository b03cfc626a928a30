"""bbolt files: read back by a reader of our own, and by the tool they are for."""

from __future__ import annotations

import hashlib
import json
import struct
import subprocess
import tracemalloc
from collections.abc import Iterable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage.snapshot import bolt
from tests.storage.bolt_files import PAGE, read, sources_of, written
from tests.support.etcds import binary


@settings(max_examples=60, deadline=None)
@given(
    st.dictionaries(
        st.binary(min_size=1, max_size=9),
        st.dictionaries(
            st.binary(min_size=1, max_size=40),
            st.one_of(st.binary(max_size=9), st.integers(0, 10000).map(bytes)),
            max_size=300,
        ),
        max_size=4,
    )
)
def test_what_was_written_is_read(buckets: dict[bytes, dict[bytes, bytes]]) -> None:
    expected = {name: sorted(content.items()) for name, content in buckets.items()}
    assert read(written(expected)) == expected


def test_trees_of_three_levels_and_keys_larger_than_a_page() -> None:
    small = [(b"%08d" % i, b"v" * (i % 50)) for i in range(60_000)]
    large = [(b"%04d" % i + bytes(3 * PAGE), b"") for i in range(20)]
    assert read(written({b"large": large, b"small": small})) == {b"large": large, b"small": small}


@pytest.mark.parametrize("size", [300, 1400, 2100, 4096, 5000, 8200, 100_000])
def test_little_of_a_file_is_padding(size: int) -> None:
    content = [(b"%017d" % i, bytes(size)) for i in range(3_000_000 // size)]
    data = written({b"key": content})
    assert read(data) == {b"key": content}
    assert len(data) < 1.15 * len(content) * (16 + 17 + size)


def test_memory_does_not_grow_with_the_number_of_leaves() -> None:
    value = bytes(PAGE - 100)
    tracemalloc.start()
    try:
        plan = bolt.plan({b"key": lambda: ((b"%017d" % i, value) for i in range(5000))})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert plan.end > 5000
    assert peak < 200_000


@pytest.mark.parametrize("keys", [[b"b", b"a"], [b"a", b"a"], [b""]])
def test_entries_out_of_order_are_refused(keys: Iterable[bytes]) -> None:
    with pytest.raises(ValueError, match="cannot follow"):
        bolt.plan({b"bucket": lambda: ((key, b"") for key in keys)})


@pytest.mark.parametrize("more", [[], [(b"b", bytes(2 * PAGE))]])
def test_entries_that_change_between_the_two_walks_are_noticed(more: list[tuple[bytes, bytes]]) -> None:
    plan = bolt.plan(sources_of({b"bucket": [(b"a", bytes(PAGE))]}))
    with pytest.raises(ValueError, match="have changed"):
        list(bolt.pages(sources_of({b"bucket": more}), plan))


def test_etcdutl_reads_it_and_finds_nothing_wrong(tmp_path: Path) -> None:
    records = [
        (struct.pack(">Q", revision) + b"_" + struct.pack(">Q", 0), bytes([10, 1, 97]) * (revision % 3000))
        for revision in range(2, 3000)
    ]
    data = written({b"key": records, b"lease": [], b"meta": [(b"term", struct.pack(">Q", 3))]})
    snapshot = tmp_path / "snapshot"
    snapshot.write_bytes(data + hashlib.sha256(data).digest())
    command = [binary("etcdutl"), "snapshot", "status", snapshot, "-w", "json"]
    told = json.loads(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)
    assert (told["revision"], told["totalKey"]) == (2999, len(records) + 1)
