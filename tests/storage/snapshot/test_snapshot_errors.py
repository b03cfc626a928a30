"""Invalid snapshots and changes, and files that fail during a transfer."""

from __future__ import annotations

import os
import struct
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged
from storage import row_keys
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.snapshot import damage, lease_ids, replacement, restore
from storage.snapshot.checkpoint import LENGTH, Checkpoint, inspect
from storage.snapshot.export import DELETIONS
from storage.snapshot.replacement import Incoming, Rejected
from storage.snapshot.replay import Replay
from tests.storage.bolt_files import written
from tests.support.checkpoints import Owner, applied, receive, stream
from tests.support.filled_stores import opened
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store

SECOND = struct.pack(">QcQ", 2, b"_", 0)
KV = pb.KeyValue(key=b"k", create_revision=2, mod_revision=2, version=1)
PUT = pb.Event(kv=KV).SerializeToString()
KEYS = [(SECOND, KV.SerializeToString())]


@pytest.mark.parametrize(
    ("buckets", "text"),
    [
        ({b"key": [], DELETIONS: [(SECOND, PUT)]}, "range tombstone at revision 2, but no changes"),
        ({b"key": KEYS, DELETIONS: [(SECOND, PUT)]}, "the deletions at revision 2 are not"),
    ],
)
def test_deletions_that_do_not_fit_the_changes_are_refused(buckets: dict, text: str) -> None:
    engine = MemoryEngine()
    with pytest.raises(Damaged, match=text):
        restore.restore(opened(written(buckets)), engine)
    assert engine.get(row_keys.STATE) is None


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (pb.Change(), "has an unknown kind"),
        (pb.Change(events=[b"\xff"]), "after revision 2 is invalid"),
        (pb.Change(events=[PUT]), "revision 2 cannot follow revision 2"),
        (pb.Change(compacted=3), "a compaction at revision 3 cannot follow"),
    ],
)
def test_a_change_that_cannot_follow_the_snapshot_is_refused(change: pb.Change, text: str) -> None:
    engine = MemoryEngine()
    replay = Replay(engine, restore.restore(opened(written({b"key": KEYS})), engine))
    with pytest.raises(Damaged, match=text):
        replay.apply(change)


def test_an_oversized_plan_is_rejected_before_it_is_read(tmp_path: Path) -> None:
    with pytest.raises(Rejected, match="the plan is too large"):
        receive(Incoming(tmp_path / "store"), LENGTH.pack(replacement.PLAN_BYTES_MAX + 1))


def test_a_file_that_shrinks_ends_the_stream(tmp_path: Path) -> None:
    (tmp_path / "CURRENT").write_text("MANIFEST-1\n")
    with closing(Checkpoint(tmp_path, ["CURRENT"], tmp_path)) as checkpoint:
        _, pieces = checkpoint.stream([])
        os.truncate(tmp_path / "CURRENT", 3)
        with pytest.raises(OSError, match="CURRENT is shorter than it was"):
            list(pieces)


def test_a_copy_of_an_unknown_format_is_refused(tmp_path: Path) -> None:
    with closing(RocksEngine(tmp_path)) as engine:
        batch = Batch()
        batch.put(row_keys.STATE, bytes([99]))
        engine.write(batch)
        engine.flush()
    with pytest.raises(OSError, match="format 99"):
        inspect(tmp_path)


def test_a_snapshot_with_a_damaged_description_is_received_again(tmp_path: Path) -> None:
    store, ready = tmp_path / "store", tmp_path / "store.ready"
    ready.mkdir()
    for content in (b"", b"\xff", b"5", b"[1, 3]", b'[1, 3, "x"]'):
        (ready / "CONTENTS").write_bytes(content)
        assert replacement.ready(store) is None
    owner, incoming = Owner(tmp_path / "source"), Incoming(store)
    with closing(owner.engine):
        owner.flush()
        assert receive(incoming, stream(owner, incoming)) == replacement.ready(store)
    assert applied(ready) == 1


def test_an_unreadable_store_is_not_replaced_by_the_one_set_aside(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    (store / "000009.sst").write_bytes(b"rows")
    damage.aside(store).mkdir()
    assert not damage.put_back(store)
    assert (store / "000009.sst").read_bytes() == b"rows"


def test_an_interrupted_removal_is_finished(tmp_path: Path) -> None:
    for name in ("trash", "store.damaged"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "000009.sst").touch()
    damage.remove_aside(tmp_path / "store")
    assert not list(tmp_path.iterdir())


def test_a_lease_whose_key_is_missing_gets_no_new_id() -> None:
    store, batch = Store(), Batch()
    store.grant(5)
    store.put(b"k", lease=5)
    batch.delete(row_keys.LATEST + b"k")
    store.engine.write(batch)
    with pytest.raises(StoreDamaged, match="a key of lease 5 is missing"):
        lease_ids.replace_all(store.engine, b"salt")
