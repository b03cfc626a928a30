"""Builds the components that identify clients and send responses to them."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.calls.clients import Clients
from cluster.apply.calls.replies import Audit, Replies
from cluster.apply.calls.request_metrics import RequestMetrics
from cluster.apply.calls.routes import Routes
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.ipc.origins import Origins
from cluster.scheduler import Scheduler
from cluster.serving.budget import Budget
from cluster.serving.connection import Connection, Connections, Sockets
from cluster.serving.outbox import Outbox


class CallOptions(NamedTuple):
    audit: Audit | None
    work_clock: Callable[[], float]
    """The clock by which the Scheduler measures the work of jobs, in seconds."""


class Calls(NamedTuple):
    scheduler: Scheduler
    budget: Budget
    connections: Connections
    outbox: Outbox
    clients: Clients
    replies: Replies
    request_metrics: RequestMetrics
    origins: Origins
    routes: Routes
    """The method table. It is empty, so that every request is refused, until all handlers have been built."""


def build_calls(
    options: CallOptions, session: Session, sockets: Sockets, on_stream_failure: Callable[[Caller], None]
) -> Calls:
    metrics = session.metrics
    origins = Origins(sockets.address)
    scheduler = Scheduler(options.work_clock)
    budget = Budget(scheduler, metrics.clients_dropped.add)
    connections = Connections(sockets, budget, Connection, lambda gone: clients.disconnected(gone.identity))
    outbox = Outbox(connections, scheduler, budget)
    clients: Clients = Clients(scheduler, budget, connections, outbox, origins)
    request_metrics = RequestMetrics(metrics, session.keyspace.read_operations, session.clock)
    replies = Replies(session.node, session.raft, outbox, on_stream_failure, options.audit, request_metrics)
    return Calls(scheduler, budget, connections, outbox, clients, replies, request_metrics, origins, routes={})
