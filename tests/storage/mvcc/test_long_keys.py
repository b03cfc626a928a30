"""Work on many keys holds few of them at once, however long the keys or their values are."""

from __future__ import annotations

import tracemalloc
from contextlib import closing, contextmanager

import pytest

from kvorum import etcd_pb2 as pb
from storage.engine import base as engines
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.mvcc import key_counts, limits, range_tombstones
from storage.mvcc.key_counts import KeyCounts
from storage.sizes.memory import SIZES
from tests.storage.mvcc.entry_costs import apply
from tests.support.stores import batch

COUNT, SIZE = 180, 20_000
KEYS = [b"%03d" % n + b"x" * SIZE for n in range(COUNT)]


@pytest.fixture
def keyspace(tmp_path, monkeypatch):
    monkeypatch.setattr(engines, "STEP_BYTES", 2 * SIZE)
    monkeypatch.setattr(key_counts, "REPLAY_STEPS", 2)
    monkeypatch.setattr(limits, "DELETION_BYTES", 2 * SIZE)
    monkeypatch.setattr(SIZES, "transaction_cache", 2 * SIZE)
    with closing(RocksEngine(tmp_path / "store")) as engine:
        keyspace = Keyspace(engine)
        write(keyspace, pb.LeaseGrantRequest(ID=7, TTL=60))
        yield keyspace


def write(keyspace, *requests):
    for request in requests:
        (result,) = apply(keyspace, batch(request), needs_results=False).results or [None]
        assert result is None or result.status == 0


def sweep(keyspace):
    while keyspace.sweep():
        pass


@contextmanager
def bounded_memory():
    """Python allocates less than half of the data at any time."""
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < COUNT * SIZE // 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("unclean", [False, True])
def test_end_of_a_lease(keyspace, unclean):
    write(keyspace, *[pb.PutRequest(key=key, lease=7) for key in KEYS])
    if unclean:
        write(keyspace, pb.DeleteRangeRequest(key=b"010", range_end=b"170"))
    with bounded_memory():
        write(keyspace, pb.LeaseRevokeRequest(ID=7))
    span = keyspace.tombstones.all[-1]
    assert (span.start, span.end, span.lease) == (KEYS[0], KEYS[-1] + b"\0", 7)


def test_permission_check_of_a_lease(keyspace):
    write(keyspace, *[pb.PutRequest(key=key, lease=7) for key in KEYS])
    for name in ("root", "alice"):
        write(keyspace, pb.AuthUserAddRequest(name=name, options=pb.UserAddOptions(no_password=True)))
        write(keyspace, pb.AuthRoleAddRequest(name=name), pb.AuthUserGrantRoleRequest(user=name, role=name))
    permission = pb.Permission(permType=pb.Permission.WRITE, key=b"0", range_end=KEYS[-1])
    write(keyspace, pb.AuthRoleGrantPermissionRequest(name="alice", perm=permission), pb.AuthEnableRequest())
    who = pb.ActFor(user="alice", auth_revision=keyspace.auth.revision)
    with bounded_memory():
        (result,) = apply(keyspace, batch(who, pb.LeaseRevokeRequest(ID=7))).results
    assert result.body == b"etcdserver: permission denied"


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("large", ["keys", "values"])
def test_cleaning_behind_a_lease(keyspace, monkeypatch, large, restarted):
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 10)
    for key in KEYS:
        put = pb.PutRequest(key=key, lease=7) if large == "keys" else pb.PutRequest(key=key[:3], value=key, lease=7)
        write(keyspace, put)
    write(keyspace, pb.LeaseRevokeRequest(ID=7))
    if restarted:
        keyspace = Keyspace(keyspace.engine)
    with bounded_memory():
        sweep(keyspace)
    assert keyspace.engine.first(b"k", b"ll") is None


@pytest.mark.parametrize("history", ["replaced", "one key", "span", "span at the compaction point"])
def test_sweep(keyspace, history):
    keys = KEYS[:3] + KEYS[:1] * COUNT if history == "one key" else KEYS
    write(keyspace, *[pb.PutRequest(key=key) for key in keys * (2 if history == "replaced" else 1)])
    if history != "replaced":
        write(keyspace, pb.DeleteRangeRequest(key=b"0", range_end=b"2"))
    if history != "span at the compaction point":
        write(keyspace, pb.PutRequest(key=b"last"))
    write(keyspace, pb.CompactionRequest(revision=keyspace.revision))
    with bounded_memory():
        sweep(keyspace)
    left = sum(1 for _ in keyspace.engine.scan_keys(b"r", b"s"))
    assert left == (COUNT + 1 if history == "replaced" else 1)


def test_events_of_a_span(keyspace):
    write(keyspace, *[pb.PutRequest(key=key) for key in KEYS], pb.DeleteRangeRequest(key=b"0", range_end=b"2"))
    with bounded_memory():
        assert sum(len(some) for some in keyspace.revision_changes(keyspace.revision, prev=False)) == COUNT


def test_counting_the_keys(keyspace):
    write(keyspace, *[pb.PutRequest(key=key) for key in KEYS])
    counts = KeyCounts(keyspace.engine, leaf_max=COUNT)
    with bounded_memory():
        while not counts.complete:
            counts.extend()
    assert counts.count(b"010", b"170") == 160


def test_dividing_a_leaf_of_the_counts(keyspace):
    counts = KeyCounts(keyspace.engine, leaf_max=COUNT - 1)
    counts.extend()
    write(keyspace, *[pb.PutRequest(key=key) for key in KEYS])
    with bounded_memory():
        counts.update(KEYS, [])
    assert len(counts.totals()) > 1
    assert counts.count(b"010", b"170") == 160


def test_counts_after_a_restart(keyspace):
    write(keyspace, pb.PutRequest(key=b"a"), pb.PutRequest(key=b"b"))
    keyspace.key_counts = KeyCounts(keyspace.engine, step_keys=1)
    sweep(keyspace)
    keyspace.save_counts()
    write(keyspace, *[pb.PutRequest(key=key) for key in KEYS])
    with bounded_memory():
        keyspace = Keyspace(keyspace.engine)
    sweep(keyspace)
    assert keyspace.key_counts.count(b"", None) == COUNT + 2
