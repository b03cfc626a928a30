"""Members in different racks or sites: how many round trips a call takes at the leader and at a follower.

A run measures each load once on each system, and the rare gets in turns. Repeat the section for a range.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench import loads
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.relays import relayed
from ops.bench.systems import BOTH, Cluster, Member, created
from ops.bench.workloads import Plan, Workload

SITES_MS = 40
RACKS_MS = 2
PLANS = {
    SITES_MS: Plan(warmup_seconds=0.3, window_seconds=1.2, keys=64),
    RACKS_MS: Plan(warmup_seconds=0.1, window_seconds=0.5, keys=64),
}
RARE_PLAN = Plan(rounds=3, warmup_seconds=0, window_seconds=3.0, keys=64)
SETTLE_SECONDS = 2.5
"""The members open all their connections, and measure their distances."""
LEADER, FOLLOWER, OTHER_FOLLOWER = range(3)


class Load(NamedTuple):
    workload: Workload
    roles: list[int]
    goal: float
    """In round trips, for three members at SITES_MS."""
    windows: int = 1


FOLLOWER_GETS = (
    Load(Workload("get", 1, "get at a follower"), [FOLLOWER], 1.15),
    Load(Workload("get", 16, "get at a follower, 16 callers"), [FOLLOWER], 1.15),
)
"""Their goals hold for any number of members."""
LOADS = (
    Load(Workload("get", 16, "get at the leader, 16 callers"), [LEADER], 1.25),
    *FOLLOWER_GETS,
    Load(Workload("put", 1, "put at a follower"), [FOLLOWER], 1.25),
    Load(Workload("txn", 1, "transaction at a follower"), [FOLLOWER], 1.25),
    Load(Workload("event", 1, "put at the leader until its event at a follower"), [LEADER, FOLLOWER], 0.8),
    Load(Workload("event", 1, "put at a follower until its event at another"), [FOLLOWER, OTHER_FOLLOWER], 1.3),
    Load(Workload("handover", 3, "handover of Go's mutex at a follower"), [FOLLOWER], 3.5, windows=2),
)
RARE_GETS = Workload("get", 1, "rare gets at a leader with a near majority", pause_seconds=0.25)
"""Most pauses are longer than a heartbeat interval, after which all followers are equally up to date."""


def run(options: Options) -> list[Table]:
    if options.quick:
        return [_table(3, SITES_MS, options.directory)]
    tables = [_table(count, round_trip_ms, options.directory) for round_trip_ms in PLANS for count in (3, 5)]
    return [*tables, _table(7, SITES_MS, options.directory, only_follower_gets=True)]


def _table(count: int, round_trip_ms: int, under: Path, *, only_follower_gets: bool = False) -> Table:
    name = f"{count} members, round trips of {round_trip_ms} ms"
    print(name, flush=True)
    plan = PLANS[round_trip_ms]
    has_goals = count == 3 and round_trip_ms == SITES_MS
    chosen = FOLLOWER_GETS if only_follower_gets else LOADS
    rows = []
    with ExitStack() as relays, ExitStack() as members:
        clusters = []
        for system in BOTH:
            cluster = members.enter_context(created(system, count, under))
            relays.enter_context(relayed(cluster.members, round_trip_ms / 2))
            cluster.start()
            loads.fill(plan, cluster)
            clusters.append(cluster)
        time.sleep(SETTLE_SECONDS)
        for number, load in enumerate(chosen):
            workload = replace(load.workload, pause_seconds=round_trip_ms / 2000)
            timed = replace(plan, window_seconds=load.windows * plan.window_seconds)
            medians = {each.system: _median_ms(timed, workload, each, load.roles) for each in in_turn(clusters, number)}
            etcd, kvorum = (medians[system] / round_trip_ms for system in BOTH)
            if min(etcd, kvorum) < 0.5:
                raise RuntimeError(f"{workload.title}: the delay is not in effect")
            has_goal = has_goals or (round_trip_ms == SITES_MS and load in FOLLOWER_GETS)
            goal = Goal(load.goal, absolute=True) if has_goal else None
            rows.append(Row(workload.title, "", [etcd], [kvorum], goal=goal))
        if only_follower_gets:
            return Table(name, "", rows)
        relays.close()
        for cluster in clusters:
            relays.enter_context(_near_majority(cluster, round_trip_ms))
        time.sleep(SETTLE_SECONDS)
        rows.append(_rare_gets(clusters, Goal(1) if has_goals else None))
    return Table(name, "", rows)


def _rare_gets(clusters: list[Cluster], goal: Goal | None) -> Row:
    medians: dict[str, list[float]] = {system: [] for system in BOTH}
    for number in range(RARE_PLAN.rounds):
        for cluster in in_turn(clusters, number):
            medians[cluster.system].append(_median_ms(RARE_PLAN, RARE_GETS, cluster, [LEADER]))
    return Row(RARE_GETS.title, "ms", medians["etcd"], medians["kvorum"], goal=goal)


@contextmanager
def _near_majority(cluster: Cluster, round_trip_ms: int) -> Iterator[None]:
    """Only a minority is far from the leader. It has the lowest IDs, which must not decide whom the leader asks."""
    members = sorted(cluster.members, key=_id)
    far = members[: len(members) // 2]
    near = members[len(members) // 2 :]
    # In both systems, each direction between two members has its own connections, and only one passes the far relay.
    with relayed(far, round_trip_ms), relayed(near, 0):
        cluster.wait_healthy()
        leader = cluster.leader()
        if leader in far:
            leader.call("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=_id(near[0])))
        yield


def _id(member: Member) -> int:
    return member.status().header.member_id


def _median_ms(plan: Plan, workload: Workload, cluster: Cluster, roles: list[int]) -> float:
    leader = cluster.leader()
    by_role = [leader, *(member for member in cluster.members if member is not leader)]
    measured = loads.measure(plan, workload, Cluster(cluster.system, [by_role[role] for role in roles]))
    if cluster.leader() is not leader:
        raise RuntimeError(f"{cluster.system}, {workload.title}: the leader has changed")
    print(f"  {cluster.system:<6} {workload.title:<48} {measured.p50_ms:6.1f} ms", flush=True)
    return measured.p50_ms
