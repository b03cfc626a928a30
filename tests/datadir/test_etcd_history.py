"""Whether a snapshot continues etcd's database. The model: the database's changes are a prefix of its own."""

from __future__ import annotations

import random
import struct

from cluster.datadir.etcd import etcd_history
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from storage.snapshot import bolt


def position(revision: int) -> bytes:
    return struct.pack(">QcQ", revision, b"_", 0)


def database(puts: list[tuple[bytes, bytes]], compacted: int = 0, *, member: bytes = b"1", lease: int = 0) -> Database:
    """The database of an etcd after these puts, which begin at revision 2. Without `member`, it is kvorum's."""
    surviving = {key: revision for revision, (key, _) in enumerate(puts, 2) if revision <= compacted}
    rows = [
        (position(revision), pb.KeyValue(key=key, value=value, lease=lease).SerializeToString())
        for revision, (key, value) in enumerate(puts, 2)
        if revision > compacted or surviving[key] == revision
    ]
    meta = [(b"finishedCompactRev", position(compacted)), (b"storageVersion", b"3.6.0")]
    buckets = {b"key": lambda: rows, b"meta": lambda: meta}
    if member:
        buckets |= {b"cluster": lambda: [(b"clusterVersion", b"3.7.0")], b"members": lambda: [(member, b"{}")]}
    return Database.from_bytes(b"".join(bolt.pages(buckets, bolt.plan(buckets))))


def test_only_the_same_or_a_later_state_continues_a_database() -> None:
    rng = random.Random(1)
    for _ in range(100):
        puts = [(rng.choice([b"a", b"b", b"c"]), rng.randbytes(4)) for _ in range(12)]
        own_count, count = rng.randint(0, 12), rng.randint(0, 12)
        own = database(puts[:own_count], rng.randint(0, own_count + 1))
        snapshot = database(puts[:count], rng.randint(0, count + 1), member=rng.choice([b"1", b""]), lease=7)
        difference = etcd_history.difference(snapshot, own)
        assert difference.startswith("is older") if count < own_count else not difference


def test_a_higher_revision_of_another_timeline_does_not_continue_it() -> None:
    own = database([(b"a", b"1"), (b"b", b"1")])
    for compacted in (0, 4):
        forked = database([(b"a", b"1"), (b"c", b"1"), (b"b", b"1")], compacted)
        assert etcd_history.difference(forked, own).endswith("differ at revision 3")


def test_the_members_decide_if_a_compaction_has_left_no_common_change() -> None:
    own = database([(b"a", b"1")])
    later = [(b"a", b"1"), (b"a", b"2")]
    assert not etcd_history.difference(database(later, 3), own)
    assert etcd_history.difference(database(later, 3, member=b"2"), own).startswith("is of another cluster")
    assert not etcd_history.difference(database(later, member=b"2"), own)
