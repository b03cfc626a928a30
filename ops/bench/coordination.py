"""The section `coordination`: queues, locks, and reads whose cost could follow dead or unneeded data.

etcdload/coordination.go has the workloads. One cluster of each system serves all rows, and the systems take turns.

`python -m ops.bench.coordination [ROW ...]` runs rows on kvorum alone, prints their results, and records nothing.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench import loads, page, rounds, runs, section
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import BOTH, PUTS_IN_TXN, Cluster, Member, kill
from ops.bench.workloads import Plan, Workload

VALUE_BYTES, VERSIONED_KEYS, CHANGES = 100, 50, 100
FILTERED_ONE_IN = 10
"""As in etcdload/coordination.go."""
ROUNDS, WARMUP_SECONDS, SECONDS = 2, 0.4, 1.5
WORKERS, LISTERS = 16, 6


class Size(NamedTuple):
    keys: int
    """Also the number of finished jobs."""
    versions: int
    sessions: int


FULL, QUICK = Size(30_000, 1000, 1000), Size(1000, 10, 20)


def _puts(keys: Sequence[bytes]) -> Iterator[pb.PutRequest]:
    return (pb.PutRequest(key=key, value=key + os.urandom(VALUE_BYTES - len(key))) for key in keys)


def _filled_keys(numbers: range) -> list[bytes]:
    return [b"key-%08d" % number for number in numbers]


def _compact(member: Member) -> None:
    member.call("KV/Put", pb.PutRequest(key=b"compacted"))  # a revision that is not compacted yet
    member.call("KV/Compact", pb.CompactionRequest(revision=member.revision(), physical=True))


# ---- Each of these prepares the data of a row, and returns the revision that its workload refers to.


def _nothing(member: Member, size: Size) -> int:
    return 0


def _finish_jobs(member: Member, size: Size) -> int:
    """Other writes follow the compaction, because a store can treat a flush of only deletions specially."""
    for start in range(0, size.keys, PUTS_IN_TXN):
        jobs = [b"queue/%020d" % number for number in range(start, start + PUTS_IN_TXN)]
        member.put_all(_puts(jobs), 1)
        deletes = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=job)) for job in jobs]
        member.call("KV/Txn", pb.TxnRequest(success=deletes))
    _compact(member)
    member.put_all(_puts([b"other/%08d" % number for number in range(size.keys // 2)]), WORKERS)
    return 0


def _write_versions(member: Member, size: Size) -> int:
    keys = [b"versioned/%02d" % number for number in range(VERSIONED_KEYS)]
    member.put_all(_puts(keys * size.versions), WORKERS, VERSIONED_KEYS)
    return member.revision() - 1


def _change_some(member: Member, size: Size) -> int:
    """Half of the changes overwrite a key, and half create one."""
    revision = member.revision()
    member.put_all(_puts(_filled_keys(range(size.keys - CHANGES // 2, size.keys + CHANGES // 2))), WORKERS, 1)
    return revision


def _first_creation(member: Member, size: Size) -> int:
    found = member.get(b"key-", range_end=b"key.", keys_only=True).kvs
    return min(kv.create_revision for kv in found)


def _overwrite_share(member: Member, size: Size) -> int:
    revision = member.revision()
    member.put_all(_puts(_filled_keys(range(0, size.keys, FILTERED_ONE_IN))), WORKERS)
    return revision + 1


class Load(NamedTuple):
    name: str
    title: str
    clients: int
    goal: float
    prepare: Callable[[Member, Size], int] = _nothing


LOADS = (
    Load("queue", "jobs/s of a queue, after 30,000 finished jobs and a compaction", WORKERS, 1.2, _finish_jobs),
    Load("txn-count", "transactions/s with a put and a count of 30,000 keys", WORKERS, 1),
    Load("sorted", "lists/s of 30,000 keys, the last modified first", LISTERS, 0.8),
    Load("sorted-limit", "lists/s of the 10 oldest of 30,000 keys", LISTERS, 0.8, _first_creation),
    Load("filtered", "lists/s of the 3,000 of 30,000 keys modified since a revision", LISTERS, 0.8, _overwrite_share),
    Load("json", "lists/s of 30,000 keys as JSON", LISTERS, 0.8),
    Load("past-count", f"counts/s of 30,000 keys, {CHANGES} revisions back", WORKERS, 1, _change_some),
    Load("past-list", "lists/s of 50 keys with 1,000 versions each, one revision back", WORKERS, 1, _write_versions),
    Load("mutex", "hand-overs/s of one mutex among 1,000 sessions", FULL.sessions, 1.2),
)
"""The queue is first, because the history of other rows would make RocksDB compact its deletion markers."""
NAMES = [load.name for load in LOADS]
METHOD = (
    f"Three members, values of {VALUE_BYTES} bytes, {ROUNDS} rounds of {SECONDS:g} s. Lists of 30,000 keys have "
    f"{LISTERS} clients, and the other rows but the mutex {WORKERS}. For a job, a client puts a key, reads the first "
    "key of the queue, and deletes its own. History is compacted before each round of the queue, and before "
    "the mutex, which has one longer round."
)


def run(options: Options) -> list[Table]:
    if options.quick:
        return measure_all(NAMES, BOTH, 0.3, options.directory, QUICK, 1)
    return measure_all(NAMES, BOTH, SECONDS, options.directory, FULL, ROUNDS)


def measure_all(
    names: Sequence[str], systems: Sequence[str], seconds: float, under: Path, size: Size, turns: int
) -> list[Table]:
    plan = Plan(turns, WARMUP_SECONDS, seconds, size.keys, VALUE_BYTES, timeout_seconds=60)
    with rounds.filled(plan, under, tuple(systems)) as clusters:
        rows = [_measure(load, plan, size, clusters) for load in LOADS if load.name in names]
        kill([pid for cluster in clusters.values() for pid in cluster.pids()])  # etcd is slow to stop
    return [Table("queues, locks and lists", METHOD, rows)]


def _measure(load: Load, plan: Plan, size: Size, clusters: dict[str, Cluster]) -> Row:
    workload = Workload(load.name, load.clients, load.name)
    if load.name == "mutex":
        workload = Workload("contended", size.sessions, load.name)
        plan = replace(plan, rounds=1, window_seconds=plan.rounds * plan.window_seconds)  # sessions are slow to join
    elif load.name == "past-list":
        plan = replace(plan, keys=VERSIONED_KEYS)
    revisions = {system: load.prepare(cluster.leader(), size) for system, cluster in clusters.items()}
    rates: dict[str, list[float]] = {system: [] for system in BOTH}
    for number in range(plan.rounds):
        for system in in_turn(clusters, number):
            cluster = clusters[system]
            if (number and load.name == "queue") or load.name == "mutex":
                _compact(cluster.leader())
            for each in clusters.values():
                each.wait_quiet()
            found = loads.measure(plan, replace(workload, revision=revisions[system]), cluster)
            # Little's law: few long calls end in a window, often together, so their number is too coarse.
            rate = found.operations_per_second if load.name == "mutex" else 1000 * load.clients / found.mean_ms
            rates[system].append(rate)
            print(f"  {system:<6} {load.name:<12} {rate:>9,.1f}/s  CPU {found.server_cpu_us:9,.0f} µs", flush=True)
    return Row(load.title, "/s", rates["etcd"], rates["kvorum"], more_is_better=True, goal=Goal(load.goal))


def main() -> None:
    def show(names: Sequence[str], systems: Sequence[str], seconds: float, under: Path) -> None:
        for table in measure_all(names, systems, seconds, under, FULL, 1):
            print("", page.render(table.name, [runs.summarize(replace(table, method=""))]), sep="\n")

    section.run_parts("coordination", "row", NAMES, SECONDS, show)


if __name__ == "__main__":
    main()
