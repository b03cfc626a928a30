"""Stores made from snapshots: row by row what they were, and damaged files refused."""

from __future__ import annotations

import random
import struct
from collections.abc import Iterable

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Entry
from storage import row_keys
from storage.engine.base import Engine
from storage.keyspace import Keyspace
from storage.log.entry import RESTORED
from storage.snapshot import bolt, export, restore
from storage.state.leases import Leases
from tests.storage.bolt_files import written
from tests.support.filled_stores import opened, random_writes
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, entry


def database(keyspace: Keyspace) -> bytes:
    size, pieces = export.snapshot(keyspace)
    return b"".join(pieces)[:size]


def rows(engine: Engine) -> list[tuple[bytes, bytes]]:
    """Changes, history, latest states, and which keys the leases have. The history names only leases that exist."""
    granted = Leases(engine).granted
    spans = ((b"a", b"b"), (b"k", b"l"), (b"lk", b"ll"), (b"r", b"s"), (b"malarm", b"malarn"))
    history = [
        (change, head[:-8] if row_keys.lease_in_history(head) not in (0, *granted) else head)
        for change, head in engine.scan(b"h", b"i")
    ]
    return history + [row for span in spans for row in engine.scan(*span)]


@pytest.mark.soak(except_every=9)
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("swept", [False, True])
def test_a_restored_store_has_the_same_rows(store: Store, seed: int, swept: bool) -> None:
    random_writes(store, seed)
    store.write(pb.LeaseRevokeRequest(ID=77))
    store.write(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1 << 63, alarm=pb.CORRUPT))
    store.write(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=1 << 63, alarm=pb.CORRUPT))
    store.write(pb.CompactionRequest(revision=store.keyspace.revision // 2))
    store.write(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1 << 63, alarm=pb.NOSPACE))
    if swept:
        store.sweep()
    engine = MemoryEngine()
    found = restore.restore(opened(database(store.keyspace)), engine)
    ours, theirs = store.keyspace, Keyspace(engine)
    assert rows(engine) == rows(store.engine)
    assert theirs.size_bytes == ours.size_bytes
    assert (theirs.revision, theirs.compacted, theirs.applied) == (ours.revision, ours.compacted, RESTORED)
    assert (theirs.leases.granted, theirs.leases.remaining) == (ours.leases.granted, ours.leases.remaining)
    assert theirs.alarms.listed() == ours.alarms.listed()
    assert (found.revision, found.leases) == (ours.revision, 2)
    for keyspace in (ours, theirs):
        while keyspace.sweep():
            pass
    assert rows(engine) == rows(store.engine), "compaction goes on where it was"
    assert theirs.size_bytes == ours.size_bytes
    for keyspace in (ours, theirs):
        turn = keyspace.begin()
        compaction = pb.CompactionRequest(revision=keyspace.revision)
        turn.apply(turn.index + 1, 1, entry(1, compaction, incarnation=9))
        keyspace.commit(turn)
        while keyspace.sweep():
            pass
    assert rows(engine) == rows(store.engine)
    assert theirs.size_bytes == ours.size_bytes


def test_the_revision_survives_when_compaction_left_no_change(store: Store) -> None:
    """etcd removes a deletion at the compacted revision, too."""
    place = struct.pack(">QcQ", 9, b"_", 0)
    data = written({b"key": [], b"meta": [(b"finishedCompactRev", place), (b"scheduledCompactRev", place)]})
    restore.restore(opened(data), store.engine)
    keyspace = Keyspace(store.engine)
    assert (keyspace.revision, keyspace.compacted, keyspace.swept) == (9, 9, 9)


def test_bumped_and_marked_compacted(store: Store) -> None:
    for _ in range(5):
        store.put(b"a")
    engine = MemoryEngine()
    restore.restore(opened(database(store.keyspace)), engine, bump=10**9, mark_compacted=True)
    again = Store(engine)
    assert (again.keyspace.revision, again.keyspace.compacted) == (10**9 + 6, 10**9 + 6)
    third = MemoryEngine()
    restore.restore(opened(database(again.keyspace)), third)
    assert Keyspace(third).revision == 10**9 + 6


def kv(main: int, **fields: object) -> bytes:
    return pb.KeyValue(key=b"a", create_revision=main, mod_revision=main, version=1, **fields).SerializeToString()  # type: ignore[arg-type]


PLACE = struct.pack(">QcQ", 2, b"_", 0)


@pytest.mark.parametrize(
    "buckets",
    [
        {b"other": []},
        {b"key": [(b"short", kv(2))]},
        {b"key": [(PLACE + b"x", kv(2))]},
        {b"key": [(PLACE, kv(3))]},
        {b"key": [(PLACE, kv(2) + b"\x0a\x01b")]},
        {b"key": [(PLACE, b"\xff")]},
        {b"key": [(struct.pack(">QcQ", 2, b"_", 1 << 40), kv(2))]},
        {b"key": [], b"lease": [(bytes(8), b"")]},
        {b"key": [], b"lease": [(struct.pack(">q", 7), pb.LeaseState(ID=7, TTL=-1).SerializeToString())]},
        {b"key": [], b"lease": [(struct.pack(">q", 7), b"\x08\x07\x10\x05\x18" + b"\xff" * 9 + b"\x01")]},
        {b"key": [], b"lease": [(struct.pack(">q", 7), b"\x08\x07")]},
        {b"key": [], b"lease": [(struct.pack(">q", 7), b"\x08\x07\x10\x80")]},
        {b"key": [], b"meta": [(b"finishedCompactRev", b"short")]},
        {b"key": [(struct.pack(">QcQ", (1 << 64) - 1, b"_", 0), b"")]},
    ],
)
def test_what_etcd_does_not_write_is_refused(buckets: dict[bytes, list[tuple[bytes, bytes]]]) -> None:
    with pytest.raises(Damaged):
        restore.restore(opened(written(buckets)), MemoryEngine())


def test_users_come_from_etcd_and_go_back() -> None:
    users: dict[bytes, list[Entry]] = {
        b"auth": [(b"authEnabled", b"\x01"), (b"authRevision", struct.pack(">Q", 7))],
        b"authRoles": [
            (name.encode(), pb.Role(name=name.encode()).SerializeToString()) for name in ("r", "\U0010ffff")
        ],
        b"authUsers": [(b"root", pb.User(name=b"root", password=b"hash", roles=["r"]).SerializeToString())],
    }
    engine = MemoryEngine()
    restore.restore(opened(written(users | {b"key": []})), engine)
    again = opened(database(Keyspace(engine)))
    assert {name: list(again.entries(name)) for name in users} == users
    assert Keyspace(engine).auth.users["root"].roles == ["r"]


@pytest.mark.parametrize("row", [(b"root", b"u"), (b"\xff", b"")])
def test_damaged_users_are_refused(row: Entry) -> None:
    with pytest.raises(Damaged):
        restore.restore(opened(written({b"key": [], b"authUsers": [row]})), MemoryEngine())


def small() -> bytes:
    store = Store()
    for number in range(80):
        store.put(b"%d" % (number % 7), bytes(50 * number))
    store.grant(7, 100)
    return database(store.keyspace)


def test_a_cut_file_is_refused() -> None:
    data = small()
    for size in (*range(200), *range(0, len(data), 509), len(data) - 1):
        with pytest.raises(Damaged):
            restore.restore(opened(data[:size]), MemoryEngine())


@pytest.mark.integration
@pytest.mark.parametrize("step", [7, pytest.param(1, marks=pytest.mark.soak)])
def test_a_flipped_bit_is_refused_or_changes_what_it_hit(step: int) -> None:
    """Without the checksum a changed value can't be seen. Only Damaged is raised, and no walk is endless."""
    data = small()
    rng, refused = random.Random(1), 0
    places: Iterable[int] = (page + at for page in range(0, len(data), bolt.PAGE_BYTES) for at in range(0, 200, 3))
    for at in (*places, *(rng.randrange(len(data)) for _ in range(500)))[::step]:
        flipped = bytearray(data)
        flipped[at] ^= 1 << rng.randrange(8)
        engine = MemoryEngine()
        try:
            restore.restore(opened(bytes(flipped)), engine)
        except Damaged:
            refused += 1
            assert engine.get(row_keys.STATE) is None
        else:
            Keyspace(engine)
    assert refused > 500 / step


def test_pages_in_a_circle_end_in_an_error() -> None:
    """Branches that name each other, without a key that could be out of order."""
    data = bytearray(written({b"key": [(b"%06d" % i, bytes(90)) for i in range(9000)]}))
    branches = [at for at in range(0, len(data), bolt.PAGE_BYTES) if bolt.PAGE.unpack_from(data, at)[1] == bolt.BRANCH]
    for at in branches:
        for i in range(bolt.PAGE.unpack_from(data, at)[2]):
            place = at + bolt.PAGE.size + i * bolt.BRANCH_ELEMENT.size
            offset, size, _ = bolt.BRANCH_ELEMENT.unpack_from(data, place)
            bolt.BRANCH_ELEMENT.pack_into(data, place, offset, size, branches[0] // bolt.PAGE_BYTES)
    with pytest.raises(Damaged, match="more than once"):
        list(opened(bytes(data)).entries(b"key"))


def test_a_database_is_read_as_it_was_written() -> None:
    content: dict[bytes, list[Entry]] = {
        b"large": [(b"%04d" % i + bytes(9000), b"") for i in range(20)],
        b"none": [],
        b"small": [(b"a", b"b")],
    }
    found = opened(written(content))
    assert {name: list(found.entries(name)) for name in found.buckets} == content
    assert list(found.entries(b"missing")) == []
