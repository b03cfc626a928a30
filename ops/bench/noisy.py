"""The section `noisy`: a well-behaved client (etcdload/bystander.go) beside one noisy client (etcdload/noise.go, or
`nativenoise`). Both are processes of their own and call the leader of three members.

The systems take turns at each scenario. A cluster serves one scenario after another, and is replaced if it does not
come to rest in between. Failed calls are results here. Only a load generator that fails keeps the section from being
recorded, and the other scenarios still run.

`python -m ops.bench.noisy [SCENARIO ...]` runs scenarios on kvorum alone, prints a line for each, and records nothing.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench import loads, section
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.programs import program
from ops.bench.rounds import NODES, QUOTA_GIB
from ops.bench.systems import BOTH, ROOT, Cluster, Member, kill, memory_mb, running
from ops.bench.workloads import Plan

KEYS, VALUE_BYTES = 30_000, 100
NOISE_SECONDS, AFTER_SECONDS, TIMEOUT_SECONDS = 7.0, 0.5, 3.0
SAMPLE_SECONDS, REST_SECONDS_MAX, OVERTIME_SECONDS_MAX = 0.5, 5.0, 15.0
P99_MS_MAX, MEMORY_MB_MAX = 100.0, 500.0


@dataclass(frozen=True)
class Scenario:
    workload: str
    """Its name in the load generators."""
    title: str
    counted: str
    """What the noisy client's rate counts. Empty if it has no rate."""
    clients: int = 0
    connections: int = 1
    watchers: int = 0
    keys: int = KEYS
    value_bytes: int = VALUE_BYTES
    rate: float = 0.0
    timeout_seconds: float = 60.0
    native: bool = False
    spoils: bool = False
    """The cluster is of no use to another scenario afterwards."""

    @property
    def name(self) -> str:
        return f"{self.workload}-native" if self.native else self.workload

    @property
    def serves_watchers(self) -> bool:
        return self.workload in ("burst", "resume")


def _also_native(scenario: Scenario) -> tuple[Scenario, Scenario]:
    return scenario, replace(scenario, title=f"{scenario.title}, native client", native=True)


SCENARIOS = (
    *_also_native(Scenario("abandoned", "16 workers abandon sorted reads", "reads", 16, timeout_seconds=0.3)),
    *_also_native(Scenario("oldest", "1,000 workers read the oldest key", "reads", 1000, 10, keys=1500)),
    *_also_native(Scenario("lists", "32 lists", "lists", 32, 32)),
    Scenario("counts", "32 transactions with a count", "transactions", 32),
    Scenario("txn-lists", "4 transactions with three lists", "transactions", 4),
    Scenario("json-lists", "16 JSON lists", "lists", 16),
    Scenario("resume", "5,000 watchers resume", "", watchers=5000, keys=35_000),
    Scenario("burst", "5,000 watchers get bursts", "events", 0, 10, watchers=5000, keys=5000, value_bytes=1000),
    Scenario("stalled", "200 watchers read nothing", "puts", 16, watchers=200, keys=100, value_bytes=10_000, rate=400),
    Scenario("json-watchers", "500 JSON watchers", "events", 16, watchers=500, keys=1, rate=100),
    Scenario("json-watchers-200", "500 JSON watchers, 200 puts a second", "events", 16, watchers=500, keys=1, rate=200),
    Scenario("mutex", "1,000 sessions contend for a mutex", "locks", 1000, 10),
    Scenario("reconnects", "64 workers reconnect", "connections", 64),
    Scenario("small-puts", "1,000 small puts", "puts", 1000, 4),
    Scenario("large-puts", "16 puts of 1 MB", "puts", 16, 4, keys=100, value_bytes=1_000_000, spoils=True),
    Scenario("leases", "256 lease grants", "grants", 256, 4, spoils=True),
    Scenario("logins", "64 logins", "logins", 64, 4, spoils=True),
)
"""Those that read the filled keys come before those that overwrite them."""


@dataclass(frozen=True)
class Outcome:
    p99_ms: float
    slowest_kind: str
    failed_calls: int
    lost_leases: int
    elections: int
    memory_mb: float
    per_second: float
    served_seconds: float | None = None
    """None if a watcher was not served, or if the scenario does not measure this."""
    errors: str = ""
    """Examples of both clients' errors."""


Outcomes = dict[tuple[str, str], Outcome]
"""By the names of the system and the scenario."""


def run(options: Options) -> list[Table]:
    return tables(measure_all(SCENARIOS, BOTH, 0.5 if options.quick else NOISE_SECONDS, options.directory))


def measure_all(scenarios: Sequence[Scenario], systems: Sequence[str], seconds: float, under: Path) -> Outcomes:
    """Raises RuntimeError, after the last scenario, if one could not be measured."""
    outcomes: Outcomes = {}
    clusters: dict[str, Cluster] = {}
    unmeasured = []
    with ExitStack() as outer:
        stacks = {system: outer.enter_context(ExitStack()) for system in systems}
        for scenario in scenarios:
            for system in systems:
                if scenario.native and system == "etcd":
                    continue
                try:
                    if system not in clusters:
                        clusters[system] = stacks[system].enter_context(_filled(system, under))
                    outcome = outcomes[system, scenario.name] = measure(scenario, clusters[system], seconds)
                    line, reusable = describe(scenario, outcome), not scenario.spoils and _at_rest(clusters[system])
                except (RuntimeError, grpc.RpcError) as error:
                    unmeasured.append(f"{scenario.name} on {system}")
                    line, reusable = f"NOT MEASURED: {error}", False
                print(f"  {system:<6} {scenario.name:<17} {line}", flush=True)
                if not reusable:
                    clusters.pop(system, None)
                    stacks[system].close()
    if unmeasured:
        raise RuntimeError(f"not measured: {', '.join(unmeasured)}")
    return outcomes


@contextmanager
def _filled(system: str, under: Path) -> Iterator[Cluster]:
    with running(system, NODES, under, QUOTA_GIB) as cluster:
        loads.fill(Plan(keys=KEYS, value_bytes=VALUE_BYTES), cluster)
        cluster.wait_quiet()
        yield cluster
        kill(cluster.pids())  # an overloaded member is slow to stop


def _at_rest(cluster: Cluster) -> bool:
    try:
        cluster.wait_quiet(REST_SECONDS_MAX)
        for member in cluster.members:
            member.get(b"any", TIMEOUT_SECONDS)
    except RuntimeError, grpc.RpcError:
        return False
    return True


def measure(scenario: Scenario, cluster: Cluster, seconds: float) -> Outcome:
    leader, revision, logins = cluster.leader(), 0, scenario.workload == "logins"
    if scenario.workload == "resume":
        revision = leader.revision() + 1
        loads.fill(Plan(keys=scenario.keys, value_bytes=scenario.value_bytes), cluster)
        cluster.wait_quiet()
    if logins:
        _enable_auth(leader, "root", "noisy")
    noisy = vars(scenario) | {
        "noisy": True,
        "endpoints": [leader.native if scenario.native else leader.endpoint],
        "window_seconds": seconds,
        "revision": revision,
        "user": "noisy" if logins else "",
    }
    with bystander(leader, "root" if logins else "") as finish:
        with _generator(noisy) as noise:
            deadline, peak = time.monotonic() + seconds + OVERTIME_SECONDS_MAX, _largest_mb(cluster)
            while noise.poll() is None and time.monotonic() < deadline:
                time.sleep(SAMPLE_SECONDS)
                peak = max(peak, _largest_mb(cluster))
            made = _result(noise, "noisy", SAMPLE_SECONDS)
        time.sleep(AFTER_SECONDS)
        peak = max(peak, _largest_mb(cluster))
        seen = finish()
    kind = max(seen["p99_ms"], key=seen["p99_ms"].get)
    errors = [f"; {seen['first_errors'][0]}"] if seen["errors"] else []
    errors += [f"; {made['errors']} noisy errors: {made['first_errors'][0]}"] if made["errors"] else []
    counts = seen["errors"], seen["lost_leases"], seen["elections"]
    served = made.get("served_seconds")
    return Outcome(seen["p99_ms"][kind], kind, *counts, peak, made["per_second"], served, "".join(errors))


@contextmanager
def bystander(member: Member, user: str = "") -> Iterator[Callable[[], dict[str, Any]]]:
    """Start the well-behaved client. Yields a function that ends it and returns its result."""
    spec = {"workload": "bystander", "endpoints": [member.endpoint], "connections": 1, "user": user}
    with _generator(spec | {"timeout_seconds": TIMEOUT_SECONDS}) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise RuntimeError("the well-behaved client has not started")
        yield lambda: _result(process, "well-behaved", OVERTIME_SECONDS_MAX)


def _enable_auth(member: Member, *users: str) -> None:
    """Each user's password is its name."""
    member.call("Auth/RoleAdd", pb.AuthRoleAddRequest(name="root"))
    for user in users:
        member.call("Auth/UserAdd", pb.AuthUserAddRequest(name=user, password=user))
        member.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=user, role="root"))
    member.call("Auth/AuthEnable", pb.AuthEnableRequest())


@contextmanager
def _generator(spec: dict[str, Any]) -> Iterator[subprocess.Popen[bytes]]:
    generator = [sys.executable, "-m", "ops.bench.nativenoise"] if spec.get("native") else [str(program("etcdload"))]
    command, pipe = [*generator, json.dumps(spec)], subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, start_new_session=True) as process:
        try:
            yield process
        finally:
            process.kill()


def _result(process: subprocess.Popen[bytes], who: str, seconds: float) -> dict[str, Any]:
    """Close the generator's input, and wait for its result."""
    try:
        output, _ = process.communicate(timeout=seconds)
    except subprocess.TimeoutExpired:
        raise RuntimeError(f"the {who} client has not ended") from None
    if process.returncode:
        raise RuntimeError(f"the {who} client has failed with exit status {process.returncode}")
    result: dict[str, Any] = json.loads(output)
    return result


def _largest_mb(cluster: Cluster) -> float:
    totals = dict.fromkeys(cluster.members, 0.0)
    for member in totals:
        for pid in member.pids():
            with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                totals[member] += memory_mb([pid])
    if not all(member.alive for member in totals):
        raise RuntimeError("a member has ended")
    return max(totals.values())


def describe(scenario: Scenario, outcome: Outcome) -> str:
    line = (
        f"p99 {outcome.p99_ms:5,.0f} ms ({outcome.slowest_kind + '),':<7} {outcome.failed_calls} failed, "
        f"{outcome.lost_leases} leases lost, {outcome.elections} elections, {outcome.memory_mb:,.0f} MB"
    )
    if scenario.counted:
        line += f", {outcome.per_second:,.1f} {scenario.counted}/s"
    if scenario.serves_watchers:
        line += ", NOT SERVED" if outcome.served_seconds is None else f", served in {outcome.served_seconds:.2f} s"
    return line + outcome.errors


def tables(outcomes: Outcomes) -> list[Table]:
    def row(scenario: Scenario, title: str, unit: str, number: Callable[[Outcome], float | None]) -> Row:
        found = number(outcomes["etcd", scenario.workload]), number(outcomes["kvorum", scenario.name])
        etcd, kvorum = ([] if each is None else [each] for each in found)
        return Row(scenario.title + title, unit, etcd, kvorum, more_is_better=unit == "/s")

    def count(title: str, field: str) -> list[Row]:
        etcd, kvorum = (sum(getattr(outcomes[key], field) for key in outcomes if key[0] == system) for system in BOTH)
        rows = [row(each, f": {title}", "", lambda outcome: getattr(outcome, field)) for each in SCENARIOS]
        total = Row(f"all scenarios: {title}", "", [etcd], [kvorum], goal=Goal(0, absolute=True))
        return [total, *(each for each in rows if any((*each.etcd, *each.kvorum)))]

    latencies, memory, progress = [], [], []
    for scenario in SCENARIOS:
        p99 = row(scenario, "", "ms", lambda outcome: outcome.p99_ms)
        latencies.append(replace(p99, goal=Goal(max(P99_MS_MAX, p99.etcd[0] / 2), absolute=True)))
        peak = row(scenario, "", "MB", lambda outcome: outcome.memory_mb)
        memory.append(replace(peak, goal=Goal(max(MEMORY_MB_MAX, peak.etcd[0]), absolute=True)))
        if scenario.counted:
            progress.append(row(scenario, f": {scenario.counted}/s", "/s", lambda outcome: outcome.per_second))
        if scenario.serves_watchers:
            served = row(scenario, ": until all are served", "s", lambda outcome: outcome.served_seconds)
            progress.append(replace(served, goal=Goal(1)))
    failures = [
        *count("failed calls", "failed_calls"),
        *count("lost leases", "lost_leases"),
        *count("leader changes", "elections"),
    ]
    return [
        Table(
            "the well-behaved client's p99",
            f"Each scenario runs once, for {NOISE_SECONDS:g} s. The p99 is that of the slowest kind of call; a call "
            f"that fails or takes {TIMEOUT_SECONDS:g} s counts as {TIMEOUT_SECONDS:g} s.",
            latencies,
        ),
        Table("the well-behaved client's failures", "Scenarios without a failure are not listed.", failures),
        Table(
            "peak memory of the largest member",
            f"The PSS of all its processes, sampled every {SAMPLE_SECONDS:g} s. Scenarios share a cluster, so a figure "
            "includes the memory that a member has kept from those above it.",
            memory,
        ),
        Table(
            "the noisy client",
            "Only successful calls count. The time to serve watchers is that of the slowest burst, from its first "
            "write, or from the first request to resume.",
            progress,
        ),
    ]


def main() -> None:
    def measure_chosen(names: Sequence[str], systems: Sequence[str], seconds: float, under: Path) -> None:
        measure_all([scenario for scenario in SCENARIOS if scenario.name in names], systems, seconds, under)

    section.run_parts("noisy", "scenario", [scenario.name for scenario in SCENARIOS], NOISE_SECONDS, measure_chosen)


if __name__ == "__main__":
    main()
