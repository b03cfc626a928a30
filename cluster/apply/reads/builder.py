"""Builds the components of the read path."""

from __future__ import annotations

from typing import NamedTuple

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.routes import CallHandler
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.reads.range_streams import RangeStreams
from cluster.apply.reads.read_index import PendingReads
from cluster.apply.reads.reader import Reader
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS, Recovery
from cluster.apply.reads.store_reads import StoreReads
from storage.keyspace import Keyspace


class Reads(NamedTuple):
    pending: PendingReads
    recovery: Recovery
    reader: Reader
    ranges: RangeStreams
    keyspace: Keyspace


def build_reads(session: Session, calls: Calls, guard: CallHandler, health: StoreHealth) -> Reads:
    """Build the components of the read path. `guard` raises an error if the caller may not perform a read."""
    keyspace = session.keyspace
    raft = session.raft
    pending = PendingReads(session.clock)
    recovery = Recovery(keyspace, raft, pending, RECOVERY_ELECTIONS * raft.election_ticks)
    reader = Reader(session, calls, pending, StoreReads(session, calls, guard, health))
    return Reads(pending, recovery, reader, RangeStreams(keyspace, reader, calls), keyspace)
