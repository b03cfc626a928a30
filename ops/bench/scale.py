"""One node with many watchers, connections and leases: time and memory.

Each experiment runs once on a new node. Every watcher must receive exactly the events of its key.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from kvorum import Client
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.watch import Watch
from kvorum.results import WatchResponse
from kvorum.wire import Method
from ops.bench import loads
from ops.bench.figures import Options, Row, Table
from ops.bench.nativeload import key, rank
from ops.bench.systems import BOTH, running
from ops.bench.watchers import WatchClients
from ops.bench.workloads import Plan, Workload

CONNECTIONS = 100
IDLE_CONNECTIONS, WATCHERS, LEASES = 1000, 100_000, 100_000
IN_FLIGHT = 1000

clock = time.perf_counter


class ExactWatchClients(WatchClients):
    """Counts the events of each watch and adds up their revisions, to check that they are the right ones."""

    def __init__(self) -> None:
        super().__init__()
        self.sums: dict[Watch, tuple[int, int]] = {}

    def _take(self, watch: Watch, response: WatchResponse, now: float) -> None:
        count, total = self.sums.get(watch, (0, 0))
        for event in response.events:
            if event.mod_revision <= self.last[watch]:
                self._failed(f"a watcher received revision {event.mod_revision} after {self.last[watch]}")
            self.last[watch] = event.mod_revision
            count, total = count + 1, total + event.mod_revision
        self.sums[watch] = count, total
        watch.read_bytes = watch.delivered_bytes


def watchers(under: Path, count: int, puts: int) -> float:
    """Open `count` watchers of one key each over CONNECTIONS connections, and check the events of `puts` puts. Returns
    the KB of memory for each watcher."""
    with running("kvorum", 1, under) as cluster:
        empty = cluster.member_memory_mb()
        clients = ExactWatchClients()
        for i in range(CONNECTIONS):
            clients.add(cluster.native[0], [Watch(key(n), None) for n in range(i, count, CONNECTIONS)])
        clients.wait_created(count)
        _pump_for(clients, 1.0)
        connected = cluster.member_memory_mb()
        written: list[tuple[bytes, int]] = []
        thread = threading.Thread(target=_put_some, args=(cluster.native[0], count, puts, written))
        thread.start()
        while thread.is_alive():
            clients.pump()
        until = clock() + 60
        while clock() < until and sum(n for n, _ in clients.sums.values()) < len(written):
            clients.pump()
        received = {watch.request.key: sums for watch, sums in clients.sums.items() if sums[0]}
        if clients.errors or len(written) < puts or received != {name: (1, revision) for name, revision in written}:
            raise RuntimeError(f"the watchers did not receive exactly the events of {puts} puts")
        return (connected - empty) / count * 1000


def _put_some(endpoint: str, count: int, puts: int, written: list[tuple[bytes, int]]) -> None:
    with Client(endpoint, discover=False) as client:
        for name in map(key, range(0, count, count // puts)):
            written.append((name, client.put(name, os.urandom(256)).header.revision))


def _pump_for(clients: WatchClients, seconds: float) -> None:
    until = clock() + seconds
    while clock() < until:
        clients.pump()


def idle(system: str, under: Path, count: int) -> float:
    """Open `count` connections of etcd's Go client with one watch each, and write nothing. Returns the KB of memory for
    each."""
    with running(system, 1, under) as cluster:
        found = [cluster.member_memory_mb()]
        plan = Plan(warmup_seconds=2.0, window_seconds=1.0)
        workload = Workload("put", 0, "", watchers=count)
        loads.measure(plan, workload, cluster, at_begin=lambda: found.append(cluster.member_memory_mb()))
        return (found[1] - found[0]) / count * 1000


# ---- leases


def leases(system: str, under: Path, count: int) -> tuple[float, float]:
    """Grant `count` leases with etcd's Go client. Returns the seconds that it took, and the KB of memory for each."""
    with running(system, 1, under) as cluster:
        empty = cluster.member_memory_mb()
        began = clock()
        loads.fill(Plan(keys=count), cluster, Workload("grant", IN_FLIGHT, ""))
        took = clock() - began
        cluster.wait_quiet()
        return took, (cluster.member_memory_mb() - empty) / count * 1000


def _grant(endpoint: str, count: int, ttl: Callable[[], int]) -> list[int]:
    """Grant `count` leases, IN_FLIGHT at a time. Returns their ids. Raises the first error."""
    granted: list[int] = []
    errors: list[Exception] = []
    with Client(endpoint, discover=False, timeout=60) as client:
        client.hello()
        left = count

        def ask() -> None:
            nonlocal left
            if left and not errors:
                left -= 1
                client.submit(Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl()).SerializeToString(), answered)

        def answered(call: Call) -> None:
            if call.error is not None:
                errors.append(call.error)
                return
            granted.append(pb.LeaseGrantResponse.FromString(call.reply).ID)
            ask()

        for _ in range(IN_FLIGHT):
            ask()
        while client.inflight:
            client.drive(1.0)
    if errors:
        raise errors[0]
    return granted


def expiry(under: Path, count: int, seconds: float) -> float:
    """Let all leases end within a second, `seconds` from now. Returns the p99 of one client's puts meanwhile, in ms."""
    with running("kvorum", 1, under) as cluster, Client(cluster.native[0], discover=False, timeout=60) as client:
        end = clock() + seconds
        granted = _grant(cluster.native[0], count, lambda: max(2, round(end - clock())))
        if end - clock() < 2:
            raise RuntimeError(
                f"granting {count} leases took too long for all to end {seconds} s after the first grant"
            )
        sample = granted[:: max(1, count // 200)]
        meanwhile: list[float] = []
        time.sleep(end - 0.5 - clock())
        look_at = end
        while sample:
            started = clock()
            client.put(b"meanwhile", os.urandom(256))
            now = clock()
            meanwhile.append(now - started)
            if now >= look_at:
                look_at = now + 0.5
                while sample and _is_gone(client, sample[-1]):
                    sample.pop()
            time.sleep(0.005)
        return rank(sorted(meanwhile), 0.99)


def _is_gone(client: Client, id: int) -> bool:
    return client.get_lease_info(id).TTL == -1


def table(options: Options) -> Table:
    print("connections, watchers and leases")
    under, divisor = options.directory, 100 if options.quick else 1
    connections, watches, count = IDLE_CONNECTIONS // divisor, WATCHERS // divisor, LEASES // divisor
    idle_kb = [[idle(system, under, connections)] for system in BOTH]
    watcher_kb = watchers(under, watches, puts=200)
    etcd, kvorum = leases("etcd", under, count), leases("kvorum", under, count)
    p99 = expiry(under, count, seconds=4 + 2 * kvorum[0])
    rows = [
        Row(f"memory per idle connection with one watch, of {connections:,}", "KB", *idle_kb),
        Row(f"memory per single-key watcher, of {watches:,}", "KB", kvorum=[watcher_kb]),
        Row(f"grant {count:,} leases", "s", [etcd[0]], [kvorum[0]]),
        Row("memory per lease", "KB", [etcd[1]], [kvorum[1]]),
        Row("put while all of them expire within a second, p99", "ms", kvorum=[p99]),
    ]
    return Table("one member, one round", "", rows)
