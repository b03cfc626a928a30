"""Any point of an archive equals the original at that point: random requests, with scaled-down thresholds."""

from __future__ import annotations

import random
import shutil
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
from google.protobuf.message import Message

from cluster.datadir.restore import from_archive, verify_archive
from cluster.datadir.restore.from_snapshot import Options
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import past, point
from kvorum._shared.backup.point import ExactPoint, Reading, Target
from kvorum._shared.bbolt import Database
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.mvcc.reads import run_steps
from storage.snapshot import replay, restore
from storage.snapshot.export import DELETIONS
from tests.kvorum._shared.backup.archived import Archived, State, state_of
from tests.storage.trial import scale_down, swept
from tests.support.memory_engine import MemoryEngine
from tests.support.requests_at_random import mixed

REQUESTS, POINTS = 120, 8
COMMON = (
    "the changes have the tombstone of a range",
    "a compaction is replayed",
    "two chains lead to the point",
)
RARE = (
    *COMMON,
    "a revision is split between segments",
    "a snapshot has a range tombstone",
    "a snapshot is taken during a sweep",
    "a snapshot has an alarm",
    "the changes have the tombstone of a lease",
    "a lease from the snapshot ends",
    "a remaining TTL is replayed",
    "auth is switched",
    "a user is deleted",
)


def other_request(draw: random.Random, original: Archived) -> Message:
    user, role = draw.choice(["root", "é"]), draw.choice(["root", "root", "r"])
    leases = [pb.LeaseCheckpoint(ID=id, remaining_TTL=draw.choice([0, 1])) for id in original.keyspace.leases.granted]
    permission = pb.Permission(permType=pb.Permission.WRITE, key=draw.choice([b"a", b"b"]))
    return draw.choice(
        [
            pb.AuthUserAddRequest(name=user, options=pb.UserAddOptions(no_password=True)),
            pb.AuthUserDeleteRequest(name="é"),
            pb.AuthRoleAddRequest(name=role),
            pb.AuthRoleDeleteRequest(role="r"),
            pb.AuthUserGrantRoleRequest(user=user, role=role),
            pb.AuthRoleGrantPermissionRequest(name=role, perm=permission),
            pb.AuthEnableRequest(),
            pb.AuthDisableRequest(),
            pb.LeaseCheckpoints(term=1, checkpoints=leases, applied=original.keyspace.applied[0]),
        ]
    )


def record(directory: Path, seed: int, draw: random.Random, seen: Counter[str]) -> Archived:
    original, dice = Archived(directory), mixed(seed)
    keyspace = original.keyspace
    root = pb.AuthUserAddRequest(name="root", options=pb.UserAddOptions(no_password=True))
    original.write(pb.LeaseLead(term=1), root, pb.AuthRoleAddRequest(name="root"))
    for number in range(REQUESTS):
        if not number or draw.random() < 0.03:
            original.snapshot()
            seen["a snapshot is taken during a sweep"] += keyspace.sweeping
        dice.revision = keyspace.revision
        original.write(other_request(draw, original) if draw.random() < 0.25 else dice.write())
        if draw.random() < 0.1:
            original.record_hash()
        if draw.random() < 0.15 or number == REQUESTS - 1:
            original.segments(draw.choice([1, 0, 0, 0]))
            for _ in range(draw.choice([0, 2, 30])):
                keyspace.sweep()
    return original


def in_memory(reading: Reading, seen: Counter[str]) -> tuple[Keyspace, bytes]:
    """Like restore_archive.build, which takes longer for RocksDB than for the data."""
    engine = MemoryEngine()
    with reading.snapshot() as snapshot:
        note_snapshot(snapshot, seen)
        replaying = replay.Replay(engine, restore.restore(snapshot, engine, with_alarms=False))
    start = Keyspace(engine)
    for change in reading.changes():
        note_change(change, start, seen)
        replaying.apply(change)
    replaying.finish()
    return Keyspace(engine), replaying.fingerprint()


def note_snapshot(snapshot: Database, seen: Counter[str]) -> None:
    seen["a snapshot has a range tombstone"] += DELETIONS in snapshot.buckets
    seen["a snapshot has an alarm"] += bool(list(snapshot.entries(b"alarm")))


def note_change(change: pb.Change, start: Keyspace, seen: Counter[str]) -> None:
    for event in change.events:
        if event.startswith(b"\x08\x02"):
            seen[
                f"the changes have the tombstone of a {'lease' if pb.Event.FromString(event).kv.lease else 'range'}"
            ] += 1
    seen["a compaction is replayed"] += change.compacted > 0
    seen["a lease from the snapshot ends"] += change.lease_ended in start.leases.granted
    seen["a remaining TTL is replayed"] += change.lease.remaining_TTL > 0
    seen["auth is switched"] += change.HasField("auth") and change.auth.enabled != start.auth.on
    seen["a user is deleted"] += len(change.auth.deleted_users)


def check(original: Archived, target: Target, expected: State, draw: random.Random, seen: Counter[str]) -> None:
    archive = original.archive()

    def consume(reading: Reading) -> tuple[Keyspace, bytes, ExactPoint]:
        return *in_memory(reading, seen), reading.point

    restored, fingerprint, exact = point.read(archive, target, consume, pytest.fail)
    assert state_of(restored) == expected
    assert not restored.alarms.listed()

    chains = archive.catalogue().chains
    seen["two chains lead to the point"] += chains[1:] != [] and chains[1].snapshot.point.revision < exact.revision
    other, other_fingerprint = in_memory(Reading(archive, chains[0], Target.at(exact), pytest.fail), seen)
    assert (state_of(other), other_fingerprint) == (expected, fingerprint)
    assert run_steps(other.state_hashes()) == run_steps(restored.state_hashes())
    assert point.read(archive, Target.at(exact), consume, pytest.fail)[1:] == (fingerprint, exact)
    assert state_of(swept(restored)) == expected

    start, end = draw.choice([(b"", None), (b"a", b"b\0"), (b"b", None)])
    with past.from_archive(archive, start, end, revision=target.revision, time=target.time) as state:
        assert state.revision == expected.revision
        assert list(state.kvs()) == [kv for kv in expected.kvs if start <= kv.key and (end is None or kv.key < end)]


@pytest.mark.integration
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 30), marks=pytest.mark.soak)], ids=["few", "many"])
def test_every_point_equals_the_original(seeds: range, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        try:
            trial(tmp_path / str(seed), seed, monkeypatch, seen)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        shutil.rmtree(tmp_path / str(seed))
    print(seen)
    assert [state for state in (RARE if seeds.start else COMMON) if not seen[state]] == []


def trial(directory: Path, seed: int, monkeypatch: pytest.MonkeyPatch, seen: Counter[str]) -> None:
    draw = random.Random(seed)
    scale_down(draw, monkeypatch)
    monkeypatch.setattr(replay, "SWEEP_BYTES", draw.choice([0, 500, 1 << 20]))
    monkeypatch.setattr("storage.snapshot.change_rows.BATCH_BYTES", draw.choice([0, 300, 1 << 20]))
    original = record(directory / "archive", seed, draw, seen)
    archive, newest = original.archive(), original.by_time[original.now]
    segments = archive.segments(archive.catalogue().chains[0])
    seen["a revision is split between segments"] += any(segment.after.sub_revision for segment in segments)
    check(original, Target(), newest, draw, seen)
    for _ in range(POINTS // 2):
        revision, time = draw.choice(list(original.by_revision)), draw.choice(list(original.by_time)[1:-1])
        check(original, Target(revision), original.by_revision[revision], draw, seen)
        check(original, Target(time=time + draw.choice([0, 0.5])), original.by_time[time], draw, seen)
    if seed % 6 == 0:
        reading = Reading(archive, archive.catalogue().chains[0], Target(), pytest.fail)
        from_archive.build(reading, directory / "store", directory, Options())
        with closing(RocksEngine(directory / "store")) as engine:
            assert state_of(Keyspace(engine)) == newest
            assert Keyspace(engine).size_bytes <= swept(original.keyspace).size_bytes + 1000
        report = verify_archive.verify(archive, str(directory))
        assert (report.faults, report.hashes_compared > 0) == ([], True)
