"""The workloads. Both load generators know the names in WORKLOADS and do the same for each. etcdload has more, in
lists.go and transactions.go.

Keys are `key-%08d`, 12 bytes, chosen evenly from a key space that was filled before. A value begins with its key, so
that a wrong answer is noticed. The rest are random bytes that differ from call to call, so that they cannot be
compressed.

The load generator checks every answer. A failed call counts as an error and not as an operation. For every 64th key it
remembers the acknowledged write with the highest revision. After the window it reads up to 500 of these keys from the
nodes in turn, linearizably, and each must hold exactly that write.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Workload:
    name: str
    """Its name in the load generators."""
    clients: int
    """Calls under way at any moment (a closed loop)."""
    title: str
    watchers: int = 0
    """Watchers during the workload. Each watches all keys over its own connection or, with `own_keys`, one key."""
    own_keys: bool = False
    rate: float = 0.0
    """Calls a second, with at most `clients` under way; 0: as many as possible."""

    puts: int = 1
    """Puts in each transaction of the workload "puts"."""
    lag: int = 0
    """How many revisions the slowest watcher may be behind when a call begins; 0: any. A limit makes the workload
    measure how much can be delivered, not how much can be written."""

    compaction_seconds: float = 0.0
    """All history is compacted at this interval, counted from the start of the warm-up; 0: never. Only in etcdload."""
    shuffled: bool = False
    """The workload "fill" writes the keys in random order. Only in etcdload."""

    long: bool = False
    """It is measured for Plan.long_window_seconds."""

    @property
    def id(self) -> str:
        many = f"{self.name}*{self.puts}" if self.puts > 1 else self.name
        return f"{many}/{self.clients}" + (f"/{self.watchers}" if self.watchers else "")

    @property
    def counts_events(self) -> bool:
        """The result counts the events that the watchers receive, not the calls."""
        return self.watchers > 0 and not self.own_keys

    @property
    def by_latency(self) -> bool:
        """The result is a latency (one client, or a fixed rate), not a throughput."""
        return self.clients == 1 or self.rate > 0


IN_FLIGHT = 256

WORKLOADS = [
    Workload("put", IN_FLIGHT, "put", long=True),
    Workload("txn", IN_FLIGHT, "txn: compare, put, get", long=True),
    Workload("get", IN_FLIGHT, "get, linearizable"),
    Workload("get-serializable", IN_FLIGHT, "get, serializable"),
    Workload("mixed", IN_FLIGHT, "90 % get (linearizable), 10 % put"),
    Workload("put", IN_FLIGHT, "events to 100 watchers: puts", watchers=100),
    Workload("puts", 16, "events to 100 watchers: txns of 100 puts", watchers=100, puts=100, lag=50),
    Workload("put", IN_FLIGHT, "put, 1,000 watchers of a key each", watchers=1000, own_keys=True),
    Workload("keep-alive", IN_FLIGHT, "lease keep-alive"),
    Workload("put", 16, "from reply to event, 1,000 puts/s, 100 watchers", watchers=100, rate=1000.0),
    Workload("put", 1, "put, one client"),
    Workload("get", 1, "get linearizable, one client"),
]


@dataclass(frozen=True)
class Plan:
    """The size of a run."""

    rounds: int = 3
    nodes: tuple[int, ...] = (3, 1)
    warmup_seconds: float = 1.0
    window_seconds: float = 3.0
    long_window_seconds: float = 15.0
    """RocksDB compacts about every 150,000 writes. A shorter window pays for none of that, or for far too much."""
    keys: int = 100_000
    value_bytes: int = 256
    timeout_seconds: float = 10.0
    workloads: tuple[Workload, ...] = tuple(WORKLOADS)
    seed: int = 1


QUICK = Plan(rounds=2, warmup_seconds=0.5, window_seconds=1.5, long_window_seconds=1.5, keys=20_000)
