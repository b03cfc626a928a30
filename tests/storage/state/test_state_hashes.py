"""The checksums of the newest state notice damage that HashKV cannot see. That they agree between correct stores is
tested in test_model.py."""

from __future__ import annotations

import pytest

import storage.mvcc.key_counts
import storage.mvcc.reads
from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.engine.base import Batch
from storage.keyspace import Keyspace
from storage.mvcc.reads import run_steps
from storage.state.hashes import StateHashes
from storage.state.leases import RECORDS, key_of_lease
from tests.storage.state.hashing import hash_kv
from tests.support.stores import Store


@pytest.fixture
def filled(monkeypatch: pytest.MonkeyPatch) -> Store:
    monkeypatch.setattr(storage.mvcc.key_counts, "LEAF_MAX", 32)
    monkeypatch.setattr(storage.mvcc.key_counts, "STEP_KEYS", 5)
    store = Store()
    store.grant(7)
    for number in range(20):
        store.put(b"%02d" % number, b"value", lease=7 * (number % 2))
    store.sweep()
    return store


def kv(key: bytes, revision: int, value: bytes) -> bytes:
    return pb.KeyValue(
        key=key, create_revision=revision, mod_revision=revision, version=1, value=value
    ).SerializeToString()


@pytest.mark.parametrize(
    ("row", "value", "parts"),
    [
        (b"k00", kv(b"00", 2, b"other"), {"keys"}),
        (b"k00", kv(b"00", 3, b"value"), {"keys", "inconsistent"}),
        (b"k00", b"\xff", {"keys", "inconsistent"}),
        (b"k00", None, {"keys", "inconsistent"}),
        (b"kz", kv(b"z", 2, b""), {"keys", "inconsistent"}),
        (RECORDS + (7).to_bytes(8), None, {"leases"}),
        (RECORDS + (7).to_bytes(8), bytes([1] * 24), {"leases"}),
        (key_of_lease(7, b"01"), None, {"lease_index"}),
        (key_of_lease(7, b"00"), b"", {"lease_index"}),
        (row_keys.history_key(b"00", 2, 0), None, {"inconsistent"}),
    ],
)
def test_a_damaged_row_changes_its_part(filled: Store, row: bytes, value: bytes | None, parts: set[str]) -> None:
    before, history = run_steps(filled.keyspace.state_hashes()), hash_kv(filled.keyspace)
    assert not before.inconsistent
    batch = Batch()
    batch.rows[row] = value
    filled.engine.write(batch)
    keyspace = Keyspace(filled.engine)
    after = run_steps(keyspace.state_hashes())
    assert {part for part in StateHashes._fields if getattr(after, part) != getattr(before, part)} == parts
    assert hash_kv(keyspace) == history


def test_counts_that_are_wrong_in_two_leaves_and_right_in_sum_are_inconsistent(filled: Store) -> None:
    filled.keyspace.key_counts.update([b"06"], [b"11"])
    assert filled.range(b"\0", b"\0", count_only=True).count == 20
    assert run_steps(filled.keyspace.state_hashes()).inconsistent


def test_writes_and_compactions_between_slices_change_nothing(filled: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = run_steps(filled.keyspace.state_hashes())
    monkeypatch.setattr(storage.mvcc.reads, "SLICE_BYTES", 1)
    steps = filled.keyspace.state_hashes()
    next(steps)
    filled.revoke(7)
    filled.compact(filled.put(b"10", b"later").header.revision)
    filled.sweep()
    assert run_steps(steps) == whole
