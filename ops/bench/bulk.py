"""The section `bulk`: the CPU time of filling a store and of the operations that walk all of it, on one member."""

from __future__ import annotations

import random
import resource
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import (
    BOTH,
    KVORUM,
    STEP_SECONDS_MAX,
    Cluster,
    Member,
    cpu_seconds_with_ended_children,
    created,
    run_command,
)
from tests import etcd_build

ROUNDS = 3
METHOD = (
    "One member with 300,000 keys of 200 bytes, or 50,000 of 4 KB. They are written in transactions of 100, in the "
    "order of the keys unless *shuffled*, and a third of them is then overwritten. Each number is the CPU time of the "
    f"member's processes until they are at rest again, or that of the restore command. Each of {ROUNDS} rounds has a "
    "new store."
)
LOAD, OVERWRITE = "write the new keys", "overwrite a third"
REPLAY, SAVE, RESTORE = "a watch replays the history with `prev_kv`", "`snapshot save`", "restore"
COMPACTION, HASH = "physical compaction", "`endpoint hashkv` after the compaction"
RECOVERY = "from the backup until a get is served"
RECOVERY_METHOD = (
    "The restore and the member's start. etcd builds its index at the start, and kvorum during the restore."
)
GOALS = {LOAD: 1.2, OVERWRITE: 1.7, REPLAY: 1.2, SAVE: 2.5, RESTORE: 8.0, COMPACTION: 1.0, HASH: 2.0}


class Size(NamedTuple):
    keys: int
    value_bytes: int
    is_shuffled: bool = False

    @property
    def overwritten(self) -> int:
        return self.keys // 3


SIZES = {
    "200 B": Size(300_000, 200),
    "200 B, shuffled": Size(300_000, 200, is_shuffled=True),
    "4 KB": Size(50_000, 4096),
}


def run(options: Options) -> list[Table]:
    etcd_build.program("etcdutl")  # its first build must not be timed
    rounds = 1 if options.quick else ROUNDS
    rows = []
    recoveries = []
    for name, full in SIZES.items():
        size = full._replace(keys=full.keys // 20) if options.quick else full
        seconds: dict[tuple[str, str], list[float]] = defaultdict(list)
        for number in range(rounds):
            for system in in_turn(BOTH, number):
                for operation, spent in _round(system, size, options.directory).items():
                    seconds[system, operation].append(spent)
                    print(f"  {system:<6} {name:<16} {operation:<44} {spent:6.2f} s", flush=True)
        for operation, goal in GOALS.items():
            etcd, kvorum = (seconds[system, operation] for system in BOTH)
            rows.append(Row(f"{name}: {operation}", "s", etcd, kvorum, goal=Goal(goal)))
        etcd, kvorum = (seconds[system, RECOVERY] for system in BOTH)
        recoveries.append(Row(f"{name}: {RECOVERY}", "s", etcd, kvorum))
    return [Table("CPU time", METHOD, rows), Table("elapsed time", RECOVERY_METHOD, recoveries)]


def _round(system: str, size: Size, under: Path) -> dict[str, float]:
    with created(system, 2, under) as both:
        member, restored = both.members
        cluster, file = Cluster(system, [member]), member.data.with_name("snapshot.db")
        cluster.start()
        keys, rng = [b"/keys/%08d" % number for number in range(size.keys)], random.Random(0)
        seconds = {}
        for operation, count in (LOAD, size.keys), (OVERWRITE, size.overwritten):
            written = rng.sample(keys, count) if size.is_shuffled else keys[:: size.keys // count][:count]
            puts = (pb.PutRequest(key=key, value=rng.randbytes(size.value_bytes)) for key in written)
            seconds[operation] = _server_seconds(cluster, partial(member.put_all, puts, in_flight=8))
        revision = member.revision()
        seconds |= {
            REPLAY: _server_seconds(cluster, partial(_replay, member, size)),
            SAVE: _server_seconds(cluster, partial(_save, member, file)),
        }
        began = time.monotonic()
        seconds[RESTORE] = _restore_seconds(restored, file)
        restored.start([restored])
        restored.wait_for_revision(revision)
        seconds[RECOVERY] = time.monotonic() - began
        Cluster(system, [restored]).wait_quiet()
        for operation, method, request in (
            (COMPACTION, "KV/Compact", pb.CompactionRequest(revision=revision, physical=True)),
            (HASH, "Maintenance/HashKV", pb.HashKVRequest()),
        ):
            seconds[operation] = _server_seconds(cluster, partial(member.call, method, request))
        for one in member, restored:
            found = one.get(b"/keys/", range_end=b"/keys0", count_only=True)
            if (found.count, found.header.revision) != (size.keys, revision):
                raise RuntimeError(f"{one.name} has {found.count} keys at revision {found.header.revision}")
    return seconds


def _server_seconds(cluster: Cluster, work: Callable[[], object]) -> float:
    """Includes the processes that end meanwhile, such as the one that exports a snapshot."""
    cluster.wait_quiet()
    before = cpu_seconds_with_ended_children(cluster.pids())
    work()
    cluster.wait_quiet()
    return cpu_seconds_with_ended_children(cluster.pids()) - before


def _replay(member: Member, size: Size) -> None:
    create = pb.WatchCreateRequest(key=b"/keys/", range_end=b"/keys0", start_revision=1, prev_kv=True)
    requests: Iterator[bytes] = iter([pb.WatchRequest(create_request=create).SerializeToString()])
    stream = member.channel.stream_stream("/etcdserverpb.Watch/Watch")(requests, timeout=STEP_SECONDS_MAX)
    events = replaced = 0
    for response in map(pb.WatchResponse.FromString, stream):
        events += len(response.events)
        replaced += sum(event.HasField("prev_kv") for event in response.events)
        if response.canceled or events >= size.keys + size.overwritten:
            break
    stream.cancel()
    if (events, replaced) != (size.keys + size.overwritten, size.overwritten):
        raise RuntimeError(f"{member.name} has replayed {events} events, {replaced} of them with prev_kv")


def _save(member: Member, file: Path) -> None:
    stream = member.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=STEP_SECONDS_MAX)
    with file.open("wb") as out:
        out.writelines(response.blob for response in map(pb.SnapshotResponse.FromString, stream))


def _restore_seconds(member: Member, file: Path) -> float:
    """The CPU time of restoring `file` into the member's data directory."""
    program = KVORUM if member.system == "kvorum" else [etcd_build.program("etcdutl")]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run_command([*program, "snapshot", "restore", str(file), *member.identity([member])], member.log)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
