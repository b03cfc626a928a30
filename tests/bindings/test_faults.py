"""All bindings at once while leaders and followers are killed and cut off. No call is applied twice.

On the native route, none may fail. Through a client URL, a write in doubt is ambiguous.

Each fault makes sure that it hits writes in flight, and returns how many for each language.
"""

from __future__ import annotations

import time
import uuid
from collections import Counter
from collections.abc import Callable
from random import Random

import pytest

import kvorum
from tests.bindings.driver import Connect, Handle
from tests.bindings.faults import await_other_leader, isolated, member, network_of, unable_to_commit
from tests.bindings.locks import await_queue
from tests.bindings.routes import Route
from tests.bindings.workload import Worker, Workload
from tests.seeds import fixed_or_new
from tests.system.harness.cluster import ELECTION_MS, Cluster, eventually
from tests.system.harness.network import PartitionedCluster
from tests.timing import upper_bound

Fault = Callable[[Cluster, Workload, int], Counter[str]]
ATTEMPTS = 3
"""On a stalled machine, a client can leave a member before the fault."""
REQUEST_SECONDS = 5 + 2 * ELECTION_MS / 1000
"""After this time, a member that is cut off fails a request."""


def unanswered(workers: list[Worker]) -> Counter[str]:
    return Counter(worker.client.language for worker in workers for put in worker.increments if not put.done())


def kill(cluster: Cluster, workload: Workload, victim: int) -> Counter[str]:
    """Kill a member that has received writes and cannot commit them."""
    workers = workload.join(victim)
    with unable_to_commit(workload.route, cluster, victim):
        for worker in workers:
            worker.increment()
            worker.client("get", key=worker.counter, serializable=True)  # the put has arrived too
        hit = unanswered(workers)
    try:
        workload.await_progress()
    finally:
        cluster.start(victim, wait=False)
    return hit


def kill_after_commit(cluster: Cluster, workload: Workload, victim: int) -> Counter[str]:
    """Kill a member that has applied writes whose responses were lost. A plain retry would apply them twice."""
    network, mark = network_of(cluster), uuid.uuid4().bytes
    with kvorum.client(cluster.endpoint((victim + 1) % 3), discover=False, timeout=60) as witness:
        workers = workload.join(victim)
        watches = [witness.watch(worker.counter)[0] for worker in workers]
        network.mute(victim)
        try:
            puts = [worker.increment(mark) for worker in workers]
            for events, put in zip(watches, puts, strict=True):
                next(event for event in events if event.value == mark or put.done())
            hit = Counter(worker.client.language for worker, put in zip(workers, puts, strict=True) if not put.done())
            cluster.destroy(victim)
        finally:
            network.heal()
    try:
        workload.await_progress()
    finally:
        cluster.start(victim, wait=False)
    return hit


def partition(cluster: Cluster, workload: Workload, victim: int) -> Counter[str]:
    """Cut a member off from the others. Its clients still reach it, and must leave it."""
    workers = workload.join(victim)
    with isolated(cluster, victim):
        for worker in workers:
            worker.increment()
        hit = unanswered(workers)
        workload.await_progress()
    return hit


def strike(cluster: Cluster, workload: Workload, fault: Fault, role: str) -> int:
    """Repeat a fault until it has hit writes in every language. Returns their number."""
    hit: Counter[str] = Counter()
    for _ in range(ATTEMPTS):
        hit += fault(cluster, workload, member(cluster, role))
        if hit.keys() == set(workload.route.languages):
            return hit.total()
    raise AssertionError(f"{fault.__name__} hit only these writes: {hit}")


@pytest.mark.soak(except_for=["kill_after_commit-leader", "partition-leader"])
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", [kill, kill_after_commit, partition])
def test_calls_watches_and_locks_survive(
    route: Route,
    cluster: Cluster,
    connect: Connect,
    prefix: bytes,
    fault: Fault,
    role: str,
    request: pytest.FixtureRequest,
) -> None:
    bystander = (member(cluster, role) + 1) % 3
    with Workload(route, cluster, connect, prefix, seed=1) as workload:
        workload.join(bystander)
        hit = strike(cluster, workload, fault, role)
    workload.check()
    request.node.user_properties.append(("writes hit in flight", hit))


@pytest.mark.alone
@pytest.mark.soak(except_for=["follower"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_idle_watches_and_lock_waiters_leave_a_member_that_is_cut_off(
    route: Route, cluster: Cluster, connect: Connect, prefix: bytes, role: str
) -> None:
    """These clients make no call that could reveal the partition."""
    victim = member(cluster, role)
    other = connect("python", [cluster.endpoint((victim + 1) % 3)])
    watches, holders, waiters = [], [], []
    endpoints = route.starting_at(cluster, victim)
    for language in route.languages:
        name = prefix + language.encode()
        watches.append(connect(language, endpoints).create("watch", key=prefix))
        holders.append(other.create("lock", name=name, ttl=3600))
        waiters.append(Handle(connect(language, endpoints), "lock", name=name, ttl=3600))
        await_queue(other, name, 2)
    watchers = "etcd_debugging_mvcc_watcher_total"
    eventually(lambda: cluster.metric(victim, watchers) >= 2 * len(watches), what="all watches at the victim")
    with isolated(cluster, victim):
        if not route.is_native:
            await_other_leader(cluster, victim)
        revisions = [other("put", key=prefix, value=b"")["revision"] for _ in range(3)]
        for holder in holders:
            holder.end()
        released = time.monotonic()
        for holder, waiter in zip(holders, waiters, strict=True):
            assert waiter["token"] > holder["token"]
            assert time.monotonic() - released < upper_bound(REQUEST_SECONDS - 0.5), (
                f"{waiter.client.language} read at the victim"
            )
        for watch in watches:
            assert [event["pair"]["mod"] for event in watch.events(3)] == revisions
    cluster.await_ready()


def test_without_exactly_once_a_write_in_doubt_is_ambiguous(
    route: Route, cluster: Cluster, connect: Connect, prefix: bytes
) -> None:
    """Through a client URL, `exactly_once` does not change that."""
    victim = member(cluster, "follower")
    endpoints = route.starting_at(cluster, victim)
    clients = [connect(language, endpoints, exactly_once=not route.is_native) for language in route.languages]
    for client in clients:
        client("put", key=prefix, value=b"")
    try:
        with unable_to_commit(route, cluster, victim):
            puts = [client.start("put", key=prefix, value=b"") for client in clients]
            for client in clients:
                client("get", key=prefix, serializable=True)  # the put has arrived too
    finally:
        cluster.start(victim)
    assert [put.failure().kind for put in puts] == ["ambiguous"] * len(clients)
    forwarded = len(puts) if route.is_etcd else 0  # the kernel of a member that was cut off may still deliver them
    for client in clients:
        assert len(clients) <= client("get", key=prefix)["pairs"][0]["version"] <= len(clients) + forwarded


@fixed_or_new(range(3))
@pytest.mark.routes("native")
def test_random_faults(route: Route, cluster: Cluster, connect: Connect, prefix: bytes, seeds) -> None:
    faults = [kill, kill_after_commit, partition] if isinstance(cluster, PartitionedCluster) else [kill]
    for seed in seeds():
        print(f"seed {seed}")
        random = Random(seed)
        with Workload(route, cluster, connect, prefix + b"%d/" % seed, seed) as workload:
            for _ in range(3):
                strike(cluster, workload, random.choice(faults), random.choice(("leader", "follower")))
        workload.check()
        for worker in workload.workers:
            worker.client.close()
