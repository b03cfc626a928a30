"""The section `age`: a restart, a snapshot and a restore, each with a young and an aged copy of the same data.

Real ageing would take too long. So the flushes go straight to the engine of a stopped member, and the archive's older
objects are made up. All that is measured runs as it does for a user.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import layout
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.layout import Point, Position
from kvorum._shared.backup.store import open_store
from kvorum.ctl.backup import writer
from ops.bench import systems
from ops.bench.backup import peak_mb
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import KVORUM, STEP_SECONDS_MAX, Member, created, peak_memory, running, stop
from storage.engine import manifest
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine

DAY_SECONDS = 86_400
FLUSH_SECONDS, FLUSH_MANIFEST_BYTES = 30, 190
"""How often a member with few writes flushes, and what that adds to MANIFEST."""
LONG_KEY_BYTES, CYCLE_FLUSHES_MAX = 16_000, 20_000
SEGMENT_SECONDS, SNAPSHOT_SEGMENTS = 2, 10_800
"""The backup agent's defaults."""
JOB_KEYS = 5100
"""Enough for their deletion to be a range tombstone."""
IN_FLIGHT, SAMPLE_SECONDS = 8, 0.03
KEY, VALUE = b"key", b"value"
CONTROL = (sys.executable, "-m", "kvorum.ctl.main")
TWICE = Goal(2)


class Plan(NamedTuple):
    store_days: float
    deletions: int
    archive_days: float
    rounds: int


FULL, QUICK = Plan(365, 60, 7, 3), Plan(3, 3, 0.3, 1)


class Cost(NamedTuple):
    seconds: float
    peak_mb: float


def run(options: Options) -> list[Table]:
    plan, under = QUICK if options.quick else FULL, options.directory
    rows = _rows("restart", *restarts(plan, under))
    young, _ = snapshot(plan, under, "kvorum", repeated=False)
    aged, aged_mb = snapshot(plan, under, "kvorum", repeated=True)
    etcd, etcd_mb = snapshot(plan, under, "etcd", repeated=True)
    rows += _rows("snapshot", [young], [aged]) + _rows("restore", *restores(plan, under))
    method = (
        f"One member. **Restart,** until a get is served: the aged store has one key and has written as much to "
        f"RocksDB's MANIFEST as {plan.store_days:g} days of flushes do, and it stops when that file is at its largest. "
        f"Memory is the sum of the processes' peak RSS, and in the other rows the peak PSS. **Snapshot:** "
        f"{plan.deletions} jobs each put {JOB_KEYS:,} keys under one prefix, which is deleted once at the end (young) "
        f"or after each job (aged), without a compaction. **Restore** of one key from a directory: the aged archive "
        f"also has {plan.archive_days:g} days of older segments and snapshots, at the default intervals."
    )
    entries = 2 * plan.deletions * JOB_KEYS  # a put and a deletion of each key
    beside_etcd = [
        Row("time for each entry", "µs", [1e6 * etcd.seconds / entries], [1e6 * aged.seconds / entries]),
        Row("size", "MB", [etcd_mb], [aged_mb]),
        Row("peak memory of the member", "MB", [etcd.peak_mb], [aged.peak_mb]),
    ]
    return [
        Table("age", method, rows, ("young", "aged", "")),
        Table(f"snapshot after {plan.deletions} deletions", "The aged member's snapshot, through gRPC.", beside_etcd),
    ]


def _rows(title: str, young: Sequence[Cost], aged: Sequence[Cost]) -> list[Row]:
    seconds, memory = zip(zip(*young, strict=True), zip(*aged, strict=True), strict=True)
    return [Row(f"{title}: time", "s", *seconds, goal=TWICE), Row(f"{title}: peak memory", "MB", *memory, goal=TWICE)]


def _alternate(rounds: int, young: Callable[[], Cost], aged: Callable[[], Cost]) -> tuple[list[Cost], list[Cost]]:
    costs: tuple[list[Cost], list[Cost]] = [], []
    for number in range(rounds):
        for name, measure, measured in in_turn([("young", young, costs[0]), ("aged", aged, costs[1])], number):
            measured.append(measure())
            print(f"  {name:<5} {measured[-1].seconds:.2f} s, {measured[-1].peak_mb:.0f} MB")
    return costs


def _start(member: Member) -> None:
    """Start the only member of a cluster, and wait until it serves a get."""
    member.start([member])
    member.wait_for_revision(1)


def _put_key(member: Member) -> None:
    _start(member)
    member.call("KV/Put", pb.PutRequest(key=KEY, value=VALUE))


def _check_key(member: Member) -> None:
    if [kv.value for kv in member.get(KEY).kvs] != [VALUE]:
        raise RuntimeError(f"{member.name} has lost its key")


def restarts(plan: Plan, under: Path) -> tuple[list[Cost], list[Cost]]:
    print("restart")
    with created("kvorum", 2, under) as cluster:
        young, aged = cluster.members
        for member in young, aged:
            _put_key(member)
            stop(member)
        shutil.copytree(young.data / "store", young.data.with_suffix(".store"))
        with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:  # where the syncs of the flushes cost nothing
            store = shutil.copytree(aged.data / "store", Path(memory, "store"))
            _age_store(store, plan.store_days)
            shutil.copytree(store, aged.data.with_suffix(".store"))
        return _alternate(plan.rounds, partial(_restart, young), partial(_restart, aged))


def _age_store(store: Path, days: float) -> None:
    """A flush records the largest key of its table, so one with a long key stands for many. Ordinary flushes take
    longer to replay for their size, so they fill the last MANIFEST, almost to the size that the one before reached."""
    row = b"\xffage"
    with closing(RocksEngine(store)) as engine:

        def flush(key: bytes, value: bytes | None) -> None:
            batch = Batch()
            batch.delete(key) if value is None else batch.put(key, value)
            engine.write(batch)
            engine.flush()

        def manifest_sizes() -> Iterator[int]:
            for _ in range(CYCLE_FLUSHES_MAX):
                flush(row, os.urandom(1024))
                with suppress(FileNotFoundError):  # it is being rolled over
                    yield (store / manifest.current(store)).stat().st_size

        for _ in range(int(days * DAY_SECONDS / FLUSH_SECONDS * FLUSH_MANIFEST_BYTES / LONG_KEY_BYTES)):
            flush(row.ljust(LONG_KEY_BYTES, b"."), None)
        largest, is_new = 0, False
        for size in manifest_sizes():
            is_new, largest = is_new or size < largest, max(largest, size)
            if is_new and size > 0.98 * largest:
                break
        flush(row, None)
    print(f"  the aged MANIFEST has {(store / manifest.current(store)).stat().st_size:,} bytes")


def _restart(member: Member) -> Cost:
    """A start begins a new MANIFEST, so each one gets the saved store."""
    shutil.rmtree(member.data / "store")
    shutil.copytree(member.data.with_suffix(".store"), member.data / "store")
    os.sync()
    began = time.monotonic()
    _start(member)
    cost = Cost(time.monotonic() - began, sum(map(peak_mb, member.pids())))
    _check_key(member)
    stop(member)
    return cost


def snapshot(plan: Plan, under: Path, system: str, *, repeated: bool) -> tuple[Cost, float]:
    """Also returns its size in MB. Only a member's first snapshot counts, since a later one could reuse its work."""
    with running(system, 1, under) as cluster:
        [member] = cluster.members
        for job in range(plan.deletions):
            keys = (b"jobs/%04d/%04d" % (job, number) for number in range(JOB_KEYS))
            member.put_all((pb.PutRequest(key=key, value=b"done") for key in keys), IN_FLIGHT)
            if repeated or job == plan.deletions - 1:
                member.call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"jobs/", range_end=b"jobs0"))
        cluster.wait_quiet()
        call = member.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
        with peak_memory(member.process, SAMPLE_SECONDS) as memory:
            began = time.monotonic()
            size = sum(len(pb.SnapshotResponse.FromString(one).blob) for one in call(b"", timeout=STEP_SECONDS_MAX))
            seconds = time.monotonic() - began
    if size < 2 * plan.deletions * JOB_KEYS * len(b"jobs/0000/0000"):
        raise RuntimeError(f"the snapshot of {system} has only {size:,} bytes")
    print(f"snapshot of {system}, {'aged' if repeated else 'young'}: {size / 1e6:.1f} MB in {seconds:.2f} s")
    return Cost(seconds, max(memory)), size / 1e6


def restores(plan: Plan, under: Path) -> tuple[list[Cost], list[Cost]]:
    print("restore")
    segments = int(plan.archive_days * DAY_SECONDS / SEGMENT_SECONDS)
    with created("kvorum", 1, under) as cluster:
        [member] = cluster.members
        young, aged, file = (member.data.with_name(name) for name in ("young", "aged", "snapshot.db"))
        _put_key(member)
        _command(member, *CONTROL, "--endpoints", member.native, "snapshot", "save", str(file))
        _restore(member, file, f"--bump-revision={segments}", "--mark-compacted")  # a revision for each older segment
        _start(member)
        _back_up(member, young)
        shutil.copytree(young, aged)
        _age_archive(aged, segments)
        os.sync()
        return _alternate(plan.rounds, partial(_restore, member, young), partial(_restore, member, aged))


def _back_up(member: Member, archive: Path) -> None:
    """Run the agent until the archive has a snapshot and a head."""
    agent = systems.spawn([*CONTROL, "--endpoints", member.native, "backup", "run", str(archive)], member.log)
    try:
        deadline = time.monotonic() + systems.READY_SECONDS_MAX
        while not (any(archive.glob("heads/*")) and any(archive.glob("snapshots/*.json"))):
            if agent.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError("the backup agent has made no snapshot")
            time.sleep(0.1)
    finally:
        agent.terminate()
        agent.wait()


def _age_archive(archive: Path, segments: int) -> None:
    """Add empty segments, and placeholders of snapshots, that lead up to the real snapshot."""
    store = open_store(str(archive))
    [real] = Archive(store).index().snapshots
    body, after = layout.SegmentBody(b"", False, writer.gzipped(b"")), Position(real.point.revision - segments)
    for left in reversed(range(segments)):
        position = Position(real.point.revision - left) if left else real.point.position
        end = Point(position, real.point.time - SEGMENT_SECONDS * left)
        if (left + 1) % SNAPSHOT_SEGMENTS == 0:
            point = Point(after, end.time - SEGMENT_SECONDS)
            writer.Writer(store).snapshot(real.history, point, [b"old"], cluster_id=real.cluster_id)
        name, content = layout.encode_segment(real.history, after, end, False, body)
        (archive / name).parent.mkdir(parents=True, exist_ok=True)
        (archive / name).write_bytes(content)  # the store would sync each one
        after = position


def _restore(member: Member, source: Path, *flags: str) -> Cost:
    """Replace the member's data, and check the result. The member is stopped afterwards."""
    stop(member)
    shutil.rmtree(member.data)
    cost = _command(member, *KVORUM, "snapshot", "restore", str(source), *member.identity([member]), *flags)
    _start(member)
    _check_key(member)
    stop(member)
    return cost


def _command(member: Member, *words: str) -> Cost:
    return Cost(*systems.run_command(list(words), member.log, SAMPLE_SECONDS))
