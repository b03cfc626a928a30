"""Builds the session with the raft process, together with the objects that all other builders need.

`Session` bundles them: the apply process's client of the raft process, its keyspace, its metrics and its clocks. It is
unrelated to the sessions of clients.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.proposer.high_water import HighWater
from cluster.apply.proposer.raft_client import RaftClient
from cluster.config.identity import Node
from cluster.ipc.message_types import Message
from cluster.runtime.metrics import ApplyMetrics
from storage.keyspace import Keyspace


class SessionOptions(NamedTuple):
    epoch: int
    """The number of this apply process. It increases with every start."""
    nonce: int
    """A random number that tells this process from an earlier one with the same epoch (cluster/datadir/epochs.py)."""
    next_epoch: Callable[[int], int]
    """Durably allocates an epoch above the given one."""
    election_ticks: int
    timeout_ticks: int
    """The number of ticks after which a client's request times out."""
    high_water: HighWater
    clock: Callable[[], float]
    """Returns monotonic seconds."""
    cost_clock: Callable[[], float]
    """Returns the seconds of work so far, without the time spent waiting for a CPU (cluster/runtime/cost_clock.py)."""
    wall_clock: Callable[[], float]
    """Returns the Unix time in seconds, by the cluster's clock, which can go back."""
    rng: random.Random
    """Generates the IDs of leases and members, and the secret names of client sessions."""
    feature_level: int
    """The highest feature level (features.py) that this member's proposals may use. --compatible-with lowers it."""


class Session(NamedTuple):
    keyspace: Keyspace
    node: Node
    metrics: ApplyMetrics
    raft: RaftClient
    timeout_ticks: int
    clock: Callable[[], float]
    cost_clock: Callable[[], float]
    rng: random.Random


def build_session(
    options: SessionOptions, keyspace: Keyspace, node: Node, metrics: ApplyMetrics, to_raft: Callable[[Message], None]
) -> Session:
    raft = RaftClient(
        keyspace,
        node.member_id,
        options.epoch,
        options.nonce,
        options.next_epoch,
        to_raft,
        options.election_ticks,
        options.high_water,
        options.wall_clock,
        options.feature_level,
    )
    return Session(keyspace, node, metrics, raft, options.timeout_ticks, options.clock, options.cost_clock, options.rng)
