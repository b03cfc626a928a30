"""Sets up the watch process (cluster/watchd.py) and runs its loop."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

import zmq

from cluster.config.identity import Node
from cluster.config.node import NodeConfig
from cluster.ipc.message_types import AuditLines
from cluster.ipc.transport import WatchLink
from cluster.runtime import log
from cluster.runtime.exits import Exit
from cluster.runtime.metrics import WatchMetrics, metrics_directory
from cluster.runtime.process import Process
from cluster.watchd import Watchd

PAUSE_FACTOR: Final = 20
"""After a delivery this process pauses for this multiple of the CPU time that it took, so it uses about a twentieth of
a CPU. Changes that arrive meanwhile are delivered together. Sending one event to a hundred watchers costs nearly as
much as sending them fifty, here and at the clients, so higher load leads to larger batches."""
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.001, 0.018


def main(argv: Sequence[str]) -> int:
    """Run with (NODE_JSON, EPOCH). Returns the exit code."""
    process = Process("watch")
    config, epoch = NodeConfig.load(argv[0]), int(argv[1])
    log.inherit(f"{config.name}/watch")
    metrics = WatchMetrics()
    metrics.open(f"{metrics_directory(config.run_dir)}/watch")
    try:
        link = WatchLink(zmq.Context(), config, metrics)
    except OSError as error:
        return process.fatal(Exit.USAGE, str(error))
    audit = None
    if config.audit_log:
        from cluster.audit import Audit  # imported late: it costs 3 MB, and most nodes have no audit log

        audit = Audit(
            config.name,
            config.audit_log_reads,
            lambda lines: link.to_apply(AuditLines(lines.count("\n"), lines.encode(errors="backslashreplace"))),
        )
    watchd = Watchd(
        link,
        Node(config),
        metrics,
        epoch=epoch,
        response_bytes_max=config.max_request_bytes + (512 << 10),
        progress_ticks=max(1, config.watch_progress_ms // config.heartbeat_ms),
        election_ticks=config.election_ms // config.heartbeat_ms,
        work_clock=time.thread_time,
        broadcast=config.advertise_broadcast,
        address=link.address,
        audit=audit,
        key_user=link.user,
    )
    process.freeze_heap()
    process.wake_without_preempting()
    used, busy_until, busy, delivered = time.process_time(), 0.0, False, 0
    while not process.stopping:
        link.wait(unused=watchd.unused, busy=watchd.busy)
        if not delivered:
            busy = time.monotonic() < busy_until
        delivered += watchd.turn()
        metrics.last_turn.set_to_current_time()
        if delivered and watchd.has_jobs:
            continue  # the delivery takes several turns
        before, used = used, time.process_time()  # over the whole loop: ZeroMQ's thread works between the turns, too
        if delivered and watchd.may_pause:
            seconds = min(PAUSE_SECONDS_MAX, max(PAUSE_SECONDS_MIN, PAUSE_FACTOR * (used - before)))
            if busy:  # when changes are rare, a pause would batch nothing and cost a wake-up
                link.pause(seconds)
            busy_until = time.monotonic() + (PAUSE_SECONDS_MIN if busy else seconds)
        delivered = 0
    return 0
