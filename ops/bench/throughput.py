"""The section `throughput`: requests with small values, through gRPC and the native protocol.

etcd and kvorum run at the same time and take turns at each workload. One kvorum cluster serves both of its clients,
because two would share the pages of their libraries and seem smaller.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from ops.bench import loads, scale
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import running
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

ROUNDS, KEYS, WARMUP_SECONDS = 3, 100_000, 0.3
WRITE_SECONDS = 4.0
SEQUENTIAL_TURNS, SEQUENTIAL_SECONDS = 7, 0.5
"""The systems' sequential latencies differ by less than the machine's speed does from one second to the next, so these
loads take several short turns in each round."""
COLUMNS = ("etcd", "gRPC", "native")


class Load(NamedTuple):
    workload: Workload
    seconds: float
    rows: dict[str, str]
    """The title of the row for each field of loads.Measured that is shown."""
    on_one_member: bool = False
    goal: Goal | None = None
    columns: tuple[str, ...] = COLUMNS

    @property
    def turns(self) -> int:
        """The number of measurements of each system in a round."""
        return SEQUENTIAL_TURNS if self.workload.clients == 1 else 1


RATE, CPU, P50, P99 = "operations_per_second", "server_cpu_us", "p50_ms", "p99_ms"
UNITS = {RATE: "/s", CPU: "µs", P50: "ms", P99: "ms"}
READS = ("get", "get-serializable", "keep-alive")
LOADS = (
    Load(Workload("put", IN_FLIGHT, ""), WRITE_SECONDS, {RATE: "puts/s", CPU: "server CPU time per put"}, True),
    Load(Workload("txn", IN_FLIGHT, ""), WRITE_SECONDS, {RATE: "transactions/s (compare, put, get)"}, goal=Goal(2)),
    Load(Workload("get", IN_FLIGHT, ""), 1.0, {RATE: "linearizable gets/s"}, True),
    Load(Workload("get-serializable", IN_FLIGHT, ""), 1.0, {RATE: "serializable gets/s"}),
    Load(Workload("mixed", IN_FLIGHT, ""), 1.0, {RATE: "requests/s, 90 % gets and 10 % puts"}),
    Load(Workload("keep-alive", IN_FLIGHT, ""), 1.0, {RATE: "lease keep-alives/s"}, True),
    Load(Workload("put", IN_FLIGHT, "", watchers=100), 1.0, {RATE: "events/s to 100 watchers"}),
    Load(Workload("put", 1, ""), SEQUENTIAL_SECONDS, {P50: "sequential put, p50", P99: "sequential put, p99"}, True),
    Load(Workload("get", 1, ""), SEQUENTIAL_SECONDS, {P50: "sequential linearizable get, p50"}),
    Load(
        Workload("put", 16, "", watchers=3, rate=200.0),
        2.0,
        {P50: "response to event, p50 (200 puts/s, 3 watchers)", P99: "response to event, p99 (3 watchers)"},
        True,
    ),
    Load(
        Workload("put", 16, "", watchers=100, rate=1000.0),
        1.0,
        {
            P50: "response to event, p50 (1,000 puts/s, 100 watchers)",
            P99: "response to event, p99 (100 watchers)",
            RATE: "events/s meanwhile (100,000 if the puts keep up)",
        },
        True,
        columns=("etcd", "gRPC"),  # 100 Python clients saturate their process, whose queue would be measured
    ),
)
METHOD = (
    f"{KEYS:,} keys, values of 256 bytes, {IN_FLIGHT} requests in flight. Puts and transactions are bursts of "
    f"{WRITE_SECONDS:g} s, which leave part of the stores' background work for the pause after them; the other loads "
    f"last a second or less. Each load is measured {ROUNDS} times, a sequential one {ROUNDS * SEQUENTIAL_TURNS} times. "
    "One kvorum cluster serves both clients."
)


def run(options: Options) -> list[Table]:
    return [
        Table("three members", METHOD, measure(3, options), COLUMNS),
        Table("one member", "", measure(1, options), COLUMNS),
        scale.table(options),
    ]


def measure(members: int, options: Options) -> list[Row]:
    plan = Plan(keys=2000, warmup_seconds=0.1) if options.quick else Plan(keys=KEYS, warmup_seconds=WARMUP_SECONDS)
    rounds = 1 if options.quick else ROUNDS
    chosen = [load for load in LOADS if members > 1 or load.on_one_member]
    found: dict[tuple[int, str], list[loads.Measured]] = {}
    with running("etcd", members, options.directory) as etcd, running("kvorum", members, options.directory) as kvorum:
        for cluster in etcd, kvorum:
            loads.fill(plan, cluster)
            cluster.wait_quiet()
        for round_ in range(rounds):
            print(f"members: {members}, round {round_ + 1}")
            for number, load in enumerate(chosen):
                timed = replace(plan, window_seconds=0.2 if options.quick else load.seconds)
                turns = 1 if options.quick else load.turns
                for turn in range(round_ * turns, (round_ + 1) * turns):
                    seeded = replace(timed, seed=2 + 100 * turn + number)
                    for column in in_turn(load.columns, turn):
                        cluster = etcd if column == "etcd" else kvorum
                        measured = loads.measure(seeded, load.workload, cluster, native=column == "native")
                        found.setdefault((number, column), []).append(measured)
                        if load.workload.name not in READS:
                            cluster.wait_quiet()
        memory = [etcd.member_memory_mb()], [kvorum.member_memory_mb()]
    rows = []
    for number, load in enumerate(chosen):
        series = [found.get((number, column), []) for column in COLUMNS]
        for field, title in load.rows.items():
            theirs, grpc, native = ([getattr(each, field) for each in measurements] for measurements in series)
            rows.append(Row(title, UNITS[field], theirs, grpc, native, more_is_better=field == RATE, goal=load.goal))
    return [*rows, Row("memory per member after the run (PSS)", "MB", memory[0], memory[1])]
