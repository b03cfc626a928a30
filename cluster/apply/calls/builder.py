"""Builds the components that identify clients and send responses to them."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.calls.clients import Clients
from cluster.apply.calls.outbox import Connections, Outbox
from cluster.apply.calls.replies import Audit, Replies
from cluster.apply.calls.request_metrics import RequestMetrics
from cluster.apply.calls.routes import Routes
from cluster.apply.session.builder import Session
from cluster.apply.session.callers import Caller
from cluster.ipc.origins import Origins
from cluster.scheduler import Scheduler

MEMORY_BYTES = 64 << 20
"""The budget for queued requests and for responses."""


class CallOptions(NamedTuple):
    address: Callable[[bytes], str | None]
    """Returns the address of a connection: "" for a process of this node, None if the connection is closed."""
    audit: Audit | None
    work_clock: Callable[[], float]
    """See Scheduler."""


class Calls(NamedTuple):
    scheduler: Scheduler
    clients: Clients
    outbox: Outbox
    replies: Replies
    request_metrics: RequestMetrics
    origins: Origins
    routes: Routes
    """The method table. It is empty, so that every request is refused, until all handlers have been built."""


def build_calls(
    options: CallOptions,
    session: Session,
    connections: Connections,
    on_disconnect: Callable[[bytes], None],
    on_stream_failure: Callable[[Caller], None],
) -> Calls:
    metrics, origins, scheduler = session.metrics, Origins(options.address), Scheduler(options.work_clock, MEMORY_BYTES)
    outbox = Outbox(connections, scheduler, metrics.responses_dropped.add, on_disconnect, origins.is_local)
    request_metrics = RequestMetrics(metrics, session.keyspace.read_operations, session.clock)
    replies = Replies(session.node, session.raft, outbox, on_stream_failure, options.audit, request_metrics)
    return Calls(scheduler, Clients(scheduler, origins), outbox, replies, request_metrics, origins, routes={})
