"""The section `failover`: a leader that is killed, a leader with a slow disk, and a snapshot for a distant member.

`python -m ops.bench.failover [ROW ...]` runs rows on kvorum alone, with a few kills, and records nothing.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench import loads, noisy, section
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.programs import program
from ops.bench.relays import relayed
from ops.bench.rounds import NODES, QUOTA_GIB
from ops.bench.systems import BOTH, Cluster, Member, created, kill, running, stop
from ops.bench.workloads import Plan

NAMES = ("kill", "kill-raft", "lease", "snapshot")
PUT_INTERVAL_SECONDS, ANSWER_SECONDS_MAX = 0.01, 30.0
SETTLE_SECONDS = 0.3
"""From the return of a killed member to the next kill."""
MEDIAN_MS_MAX, WORST_MS_MAX = 150, 500
SYNC_SECONDS, SLOW_SECONDS = 1.8, 12.0
ROUND_TRIP_MS, SNAPSHOT_VALUE_BYTES = 50, 100_000


class Size(NamedTuple):
    kills: int
    etcd_kills: int
    snapshot_mb: int


FULL, BRIEF, QUICK = Size(30, 5, 500), Size(3, 3, 500), Size(1, 1, 20)


def run(options: Options) -> list[Table]:
    size, seconds = (QUICK, 2.0) if options.quick else (FULL, SLOW_SECONDS)
    method = (
        f"Three members. kvorum's leader gets `kill -9` {size.kills} times for each pair of rows, and etcd's "
        f"{size.etcd_kills} times. A client then begins a put at another member every {PUT_INTERVAL_SECONDS * 1000:g} "
        f"ms, without waiting for the earlier ones. The leader's syncs are slow for {seconds:g} s, while its client "
        f"writes and renews three leases. The snapshot has {size.snapshot_mb} MB, and its rate "
        "is measured after the first tenth; a TCP relay adds the round trip."
    )
    return [Table("failover", method, measure_all(NAMES, BOTH, seconds, options.directory, size))]


def measure_all(
    names: Sequence[str], systems: Sequence[str], seconds: float, under: Path, size: Size = BRIEF
) -> list[Row]:
    rows = []
    if "kill" in names:
        etcd = _kill_leaders("etcd", size.etcd_kills, under) if "etcd" in systems else []
        rows += _kill_rows("the leader is killed", etcd, _kill_leaders("kvorum", size.kills, under))
    if "kill-raft" in names:
        rows += _kill_rows("only its raft process is killed", [], _kill_leaders("kvorum", size.kills, under, "raft"))
    if "lease" in names:
        rows += _slow_leader_rows(systems, seconds, under)
    if "snapshot" in names:
        rows += _snapshot_rows(size.snapshot_mb, under)
    return rows


# ---- a killed leader


def _kill_rows(title: str, etcd: list[float], kvorum: list[float]) -> list[Row]:
    def row(what: str, pick: Callable[[list[float]], float], bound: float) -> Row:
        return Row(f"{title}: {what}", "ms", [pick(etcd)] if etcd else [], [pick(kvorum)], goal=Goal(bound, True))

    return [
        row("until the next successful put, median", statistics.median, MEDIAN_MS_MAX),
        row("the same, worst", max, WORST_MS_MAX),
    ]


def _kill_leaders(system: str, kills: int, under: Path, process: str = "") -> list[float]:
    """Kill each leader in turn, or only one of its processes. Returns the milliseconds until a put succeeds."""
    times = []
    with running(system, NODES, under) as cluster:
        for number in range(kills):
            time.sleep(SETTLE_SECONDS)
            leader = cluster.leader()
            survivor = [member for member in cluster.members if member is not leader][number % 2]
            survivor.call("KV/Put", pb.PutRequest(key=b"before", value=b"%d" % number))
            pids = leader.pids()[::-1]  # the supervisor last, so that no child is asked to stop in good order
            victims = [leader.pid(process)] if process else pids
            began = time.perf_counter()
            kill(victims)
            times.append(1000 * (_first_success(survivor) - began))
            if [kv.value for kv in survivor.get(b"before").kvs] != [b"%d" % number]:
                raise RuntimeError(f"{system} has lost a write with its leader")
            # Also after the death of one process, because a supervisor delays the restarts of one that dies often.
            kill(leader.pids()[::-1])
            stop(leader)
            leader.start(cluster.members)
            leader.wait_for_revision(survivor.revision())
        kill(cluster.pids())
    print(f"  {system:<6} {process or 'leader'} killed: {' '.join(f'{ms:.0f}' for ms in times)} ms", flush=True)
    return times


def _first_success(member: Member) -> float:
    """The time of the first successful put. A put that went to the dead leader does not hold up the next ones."""
    put, request = member.channel.unary_unary("/etcdserverpb.KV/Put"), pb.PutRequest(key=b"after").SerializeToString()
    calls, successes, succeeded = [], [], threading.Event()

    def ended(call: Any) -> None:
        if call.code() == grpc.StatusCode.OK:
            successes.append(time.perf_counter())
            succeeded.set()

    try:
        for _ in range(int(ANSWER_SECONDS_MAX / PUT_INTERVAL_SECONDS)):
            calls.append(put.future(request, timeout=ANSWER_SECONDS_MAX))
            calls[-1].add_done_callback(ended)
            if succeeded.wait(PUT_INTERVAL_SECONDS):
                return successes[0]
    finally:
        for call in calls:
            call.cancel()
    raise RuntimeError(f"no put has succeeded within {ANSWER_SECONDS_MAX:.0f} s after the leader's death")


# ---- a leader with a slow disk


def _slow_leader_rows(systems: Sequence[str], seconds: float, under: Path) -> list[Row]:
    """The clusters wait for the disk and not for the CPUs, so they run at the same time."""
    with ExitStack() as stack:
        clusters = []
        for system in systems:
            clusters.append(stack.enter_context(created(system, NODES, under)))
            clusters[-1].start([str(program("delay")), "later-syncs", f"{SYNC_SECONDS}s"])
        with ThreadPoolExecutor() as pool:
            seen = dict(zip(systems, pool.map(lambda each: _slow_down_leader(each, seconds), clusters), strict=True))

    def row(title: str, field: str, goal: Goal | None = None) -> Row:
        etcd, kvorum = ([seen[system][field]] if system in seen else [] for system in BOTH)
        return Row(f"{SYNC_SECONDS} s for each sync of the leader: {title}", "", etcd, kvorum, goal=goal)

    return [row("lost leases of 5 s", "lost_leases", Goal(0, absolute=True)), row("leader changes", "elections")]


def _slow_down_leader(cluster: Cluster, seconds: float) -> dict[str, Any]:
    leader = cluster.leader()
    with noisy.bystander(leader) as finish:
        os.kill(leader.pids()[0], signal.SIGUSR1)
        time.sleep(seconds)
        seen = finish()
    kill(cluster.pids())  # a slow disk makes a member slow to stop
    print(
        f"  {cluster.system:<6} slow leader: {seen['lost_leases']} leases lost, {seen['elections']} elections, "
        f"{seen['errors']} failed calls, p99 of puts {seen['p99_ms']['put']:,.0f} ms",
        flush=True,
    )
    return seen


# ---- a snapshot


def _snapshot_rows(megabytes: int, under: Path) -> list[Row]:
    """The rate through a relay without a delay shows what the relay itself costs."""
    with created("kvorum", 2, under, QUOTA_GIB) as cluster:
        source, joiner = cluster.members
        source.settings["snapshot-catchup-entries"] = 1
        joiner.settings["initial-cluster-state"] = "existing"
        alone = Cluster("kvorum", [source])
        alone.start()
        loads.fill(Plan(keys=megabytes * 10**6 // SNAPSHOT_VALUE_BYTES, value_bytes=SNAPSHOT_VALUE_BYTES), alone)
        source.restart()  # after a flush, the log no longer has the first entries
        alone.wait_quiet()
        direct, undelayed, distant = (
            _join(source, joiner, round_trip_ms) for round_trip_ms in (None, 0, ROUND_TRIP_MS)
        )
    title = "a snapshot for a new member"
    return [
        Row(title, "MB/s", kvorum=[direct], more_is_better=True),
        Row(f"{title}, through the relay without a delay", "MB/s", kvorum=[undelayed], more_is_better=True),
        Row(
            f"{title}, {ROUND_TRIP_MS} ms of round trip",
            "MB/s",
            kvorum=[distant],
            more_is_better=True,
            goal=Goal(direct / 2, absolute=True),
        ),
    ]


def _join(source: Member, joiner: Member, round_trip_ms: int | None) -> float:
    """Add a learner and remove it again. Returns the MB/s of its snapshot."""
    with ExitStack() as stack:
        if round_trip_ms is not None:
            stack.enter_context(relayed([source], round_trip_ms / 2))
            update = pb.MemberUpdateRequest(ID=source.status().header.member_id, peerURLs=[source.peer_url])
            source.call("Cluster/MemberUpdate", update)
        request = pb.MemberAddRequest(peerURLs=[joiner.peer_url], isLearner=True)
        added = pb.MemberAddResponse.FromString(source.call("Cluster/MemberAdd", request)).member
        joiner.log.unlink(missing_ok=True)
        joiner.start([source, joiner])
        joiner.wait_for_revision(source.revision(), serializable=True)
        last = source.get(b"key-", range_end=b"key.", limit=1, sort_order=pb.RangeRequest.DESCEND).kvs
        if joiner.get(last[0].key, serializable=True).kvs != last:
            raise RuntimeError("the new member has other data")
        stop(joiner)
    shutil.rmtree(joiner.data)
    source.call("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=added.ID))
    rate = _logged_rate(joiner, source.peer_url.removeprefix("http://"))
    print(
        f"  kvorum snapshot, {'direct' if round_trip_ms is None else f'{round_trip_ms} ms'}: {rate:.0f} MB/s",
        flush=True,
    )
    return rate


def _logged_rate(joiner: Member, address: str) -> float:
    """The MB/s after the first tenth, which includes the source's preparation."""
    pattern = rf"^(\S+) .* snapshot from tcp://{address}: (\d+) % of (\d+) bytes"
    tenths = re.findall(pattern, joiner.log.read_text(errors="replace"), re.MULTILINE)
    if [int(percent) for _, percent, _ in tenths] != [*range(10, 101, 10)]:
        raise RuntimeError(f"the new member has not received exactly one snapshot from {address}")
    took = datetime.fromisoformat(tenths[-1][0]) - datetime.fromisoformat(tenths[0][0])
    return 0.9 * int(tenths[0][2]) / 1e6 / took.total_seconds()


if __name__ == "__main__":
    section.run_parts("failover", "row", NAMES, SLOW_SECONDS, measure_all)
