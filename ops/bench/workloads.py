"""A workload and the size of a run. A name means the same in both load generators; etcdload knows more names.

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
    """Watchers of all keys, each over its own connection. The result then counts their events, not the calls."""
    rate: float = 0.0
    """Calls a second, with at most `clients` under way; 0: as many as possible."""
    compaction_seconds: float = 0.0
    """All history is compacted at this interval, counted from the start of the warm-up; 0: never. Only in etcdload."""
    shuffled: bool = False
    """The workload "fill" writes the keys in random order. Only in etcdload."""
    revision: int = 0
    """The revision that a workload of etcdload/coordination.go refers to."""
    connections_per_node: int = 0
    """0: as loads.py decides."""
    broadcasts: bool = True
    """Whether native watchers accept broadcasts."""
    pause_seconds: float = 0.0
    """The mean of a random pause before each call. Only in etcdload."""


IN_FLIGHT = 256


@dataclass(frozen=True)
class Plan:
    """The size of a run."""

    rounds: int = 3
    warmup_seconds: float = 1.0
    window_seconds: float = 3.0
    keys: int = 100_000
    value_bytes: int = 256
    timeout_seconds: float = 10.0
    seed: int = 1
