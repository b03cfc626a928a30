"""Sets up the watch process (cluster/watch/watchd.py) and runs its loop."""

from __future__ import annotations

import time
from collections.abc import Sequence

import zmq

from cluster.config.identity import Node
from cluster.config.node import NodeConfig
from cluster.ipc.message_types import AuditLines
from cluster.runtime import log, memory_limit
from cluster.runtime.cpu_wait import CpuWait
from cluster.runtime.exits import exit_for_setting
from cluster.runtime.heap import Heap
from cluster.runtime.metrics import WatchMetrics, metrics_directory
from cluster.runtime.process import Process
from cluster.runtime.stop_times import DISMISSAL_SECONDS
from cluster.watch.link import WatchLink
from cluster.watch.pacing import IDLE_SECONDS, Pacer
from cluster.watch.watchd import Watchd


def main(argv: Sequence[str]) -> int:
    """Run the watch process. `argv` is (NODE_JSON, EPOCH). Returns the exit code."""
    process = Process("watch")
    config = NodeConfig.load(argv[0])
    epoch = int(argv[1])
    memory_limit.fit(config)
    log.inherit(f"{config.name}/watch")
    metrics = WatchMetrics()
    metrics.open(f"{metrics_directory(config.run_dir)}/watch")
    try:
        link = WatchLink(zmq.Context(), config, metrics)
    except OSError as error:
        return process.fatal(exit_for_setting(error), str(error))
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
        audit=audit,
        key_user=link.user,
    )
    process.freeze_heap()
    process.wake_without_preempting()
    pacer = Pacer()
    cpu_wait = CpuWait()  # the link has started ZeroMQ's threads, which count too
    heap = Heap()
    # A *delivery* passes the new changes to their watchers. After one, the loop may pause, so that the next one covers
    # more changes.
    delivered = 0
    began_at = 0.0  # when this delivery began
    ended_at = 0.0  # when the last delivery and its pause ended
    metrics.serving.set(True)
    while not process.stopping:
        link.wait(unused=watchd.unused, busy=watchd.busy)
        if not delivered:
            began_at = time.monotonic()
        delivered += watchd.turn()
        metrics.last_turn.set_to_current_time()
        heap.turn()
        if delivered and not watchd.has_jobs:  # a delivery can take several turns
            delivered = 0
            # A pause can batch changes only if deliveries follow each other closely.
            if began_at - ended_at < IDLE_SECONDS:
                seconds = pacer.pause_after_delivery(time.monotonic(), time.process_time(), cpu_wait.seconds())
                if seconds and watchd.may_pause:
                    link.pause(seconds)
            ended_at = time.monotonic()
    # The process stops: end all streams, so that their clients can resume at another member.
    deadline = time.monotonic() + DISMISSAL_SECONDS
    while watchd.stop() and time.monotonic() < deadline:
        link.wait(unused=False, busy=True)
        watchd.turn()
    link.wait(unused=False, busy=True)  # sends what the sockets accept; a client that does not read is not awaited
    return 0
