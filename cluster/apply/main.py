"""Entry point of the apply process: opens the store and sockets, runs cluster/apply/applyd.py, picks the exit code."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.apply.applyd import Applyd, MemberOptions, Options, Superseded
from cluster.apply.auth.builder import AuthOptions
from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.apply.auth.passwords import Thread
from cluster.apply.calls.builder import CallOptions
from cluster.apply.calls.replies import Audit
from cluster.apply.link import ApplyLink
from cluster.apply.measurements import Measurements
from cluster.apply.membership import list_members
from cluster.apply.proposer.builder import SessionOptions
from cluster.apply.proposer.high_water import open_high_water
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.reporter import StoreWrites
from cluster.apply.snapshots.builder import SnapshotOptions
from cluster.apply.snapshots.catch_up import Replaced, Replayed
from cluster.apply.snapshots.exporter import Exporter
from cluster.apply.snapshots.fetcher import FetcherProcess
from cluster.apply.snapshots.store_repair import StoreRepair, Stranded
from cluster.apply.snapshots.transfers import Transfers
from cluster.apply.space.builder import SpaceOptions
from cluster.apply.space.reserve_file import ReserveFile
from cluster.apply.store_format import FormatLog
from cluster.config import compatibility, tokens
from cluster.config.identity import Node
from cluster.config.node import NodeConfig
from cluster.config.root_password import can_read_again
from cluster.datadir.epochs import new_nonce, next_epoch
from cluster.datadir.unusable import UnusableDataDir
from cluster.ipc.shared_clock import SharedClock
from cluster.ipc.shared_timeline import SharedTimeline
from cluster.runtime import log, memory_limit
from cluster.runtime.cost_clock import CostClock
from cluster.runtime.exits import Exit, exit_for_setting
from cluster.runtime.heap import Heap
from cluster.runtime.member_list import MemberListFile
from cluster.runtime.metrics import ApplyMetrics, metrics_directory
from cluster.runtime.process import Process, exit_for
from cluster.runtime.secret_file import SecretFile
from kvorum._shared.filesystem import free_bytes
from native import compile
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.sizes.measuring import disk_sizes
from storage.snapshot import damage, replacement
from storage.state.requests import Limits
from storage.store_state import UnknownFormat

if TYPE_CHECKING:
    from cluster.audit import AuditFile

LAST_RESPONSE_SECONDS = 0.2
"""The time in which a client can read its last response. libzmq drops what is unread when the connection closes."""
CHECK_MS = 500
"""How often the store is checked for errors from its background work or from an export, and monitoring is updated."""


def _replace(process: Process, engine: RocksEngine, store: Path, replace: Callable[[Path], None]) -> int:
    """Close the store and `replace` it. The next apply process opens the new one. Returns the exit code."""
    with suppress(StoreDamaged):  # a damaged store can refuse its last flush
        engine.close()
    try:
        replace(store)
    except OSError as error:
        return process.fatal(exit_for(error), f"cannot replace the store in {store}: {error}")
    return 0


def _audit_log(config: NodeConfig, metrics: ApplyMetrics) -> tuple[AuditFile | None, Audit | None]:
    if not config.audit_log:
        return None, None
    from cluster import audit  # imported late: it takes 3 MB, and most nodes have no audit log

    file = audit.AuditFile(config.audit_log, metrics.audit_lines_dropped.add)
    return file, audit.Audit(config.name, config.audit_log_reads, file.write)


def main(argv: Sequence[str]) -> int:
    """Run the apply process. `argv` is (NODE_JSON, EPOCH). Returns the exit code."""
    process = Process("apply")
    config = NodeConfig.load(argv[0])
    epoch = int(argv[1])
    memory_limit.fit(config)
    log.inherit(f"{config.name}/apply")
    metrics = ApplyMetrics()
    metrics.open(f"{metrics_directory(config.run_dir)}/apply")
    metrics.compiled.set(not compile.why_interpreted)
    repair = StoreRepair(config, metrics)
    reserve = ReserveFile(config.data_dir, config.wal_dir, disk_sizes(config.data_dir))
    keyspace: Keyspace | None = None
    try:
        engine, keyspace = repair.open()
        engine.on_write = StoreWrites(metrics, config.warning_apply_ms / 1000).written
        engine.on_flush = metrics.flush_seconds.observe
        try:
            return _serve(process, config, epoch, metrics, engine, keyspace, repair, reserve)
        except StoreDamaged as damaged:
            repair.interrupted(damaged)
            with suppress(OSError):  # a damaged store refuses its last flush, and the log has those entries
                engine.close()
            return 0
    except UnknownFormat as unknown:
        return process.fatal(Exit.DAMAGED, f"{config.data_dir}: {unknown}")
    except UnusableDataDir as unusable:
        return process.fatal(unusable.code, str(unusable))
    except Stranded as stranded:
        return process.fatal(Exit.DAMAGED, str(stranded))
    except OSError as error:
        if exit_for(error) == Exit.NO_SPACE:
            reserve.release()
        if keyspace is None:
            return process.fatal(exit_for(error), f"cannot open the store in {config.data_dir}: {error}")
        return process.fatal(exit_for(error), f"reading or writing the store in {config.data_dir} failed: {error}")


def _options(
    config: NodeConfig,
    epoch: int,
    metrics: ApplyMetrics,
    engine: RocksEngine,
    keyspace: Keyspace,
    link: ApplyLink,
    reserve: ReserveFile,
    exporter: Exporter,
    jwt: JwtTokens | None,
    audit: Audit | None,
    health: StoreHealth,
    measurements: Measurements,
) -> Options:
    transfers = Transfers(metrics, time.monotonic, keyspace)
    return Options(
        SessionOptions(
            epoch=epoch,
            nonce=new_nonce(),
            next_epoch=partial(next_epoch, config.data_dir),
            election_ticks=config.election_ms // config.heartbeat_ms,
            timeout_ticks=(5000 + 2 * config.election_ms) // config.heartbeat_ms,
            high_water=open_high_water(config.wal_dir),
            clock=time.monotonic,
            cost_clock=CostClock().seconds,
            wall_clock=SharedClock(config.run_dir).now,
            rng=random.SystemRandom(),
            feature_level=compatibility.feature_level(config.compatible_with),
        ),
        CallOptions(audit=audit, work_clock=time.thread_time),
        AuthOptions(
            secret=config.node_token.encode(),
            token_seconds=config.auth_token_seconds,
            jwt=jwt,
            bcrypt_cost=config.bcrypt_cost,
            root_password_hash=config.root_password_hash,
            root_password_file=config.root_password_file if can_read_again(config.root_password_file) else "",
            hasher=Thread(link.wake_on),
            file_checker=Thread(lambda fd, wakes: None),  # its results can wait for the next tick
            key_user=link.user,
            publish_secret=SecretFile(config.run_dir).write,
        ),
        SpaceOptions(
            quota_bytes=config.quota_backend_bytes,
            flush_entries=config.snapshot_count,
            auto_compaction=(config.auto_compaction_mode, config.auto_compaction_retention),
            reclaim_min_age=config.auto_reclaim_min_age_ms / 1000 if config.auto_reclaim else None,
            disk_free_bytes=partial(free_bytes, config.store_dir),
            rewriting_bytes=engine.rewriting_bytes,
            reserve=reserve,
            disk=engine.disk,
        ),
        SnapshotOptions(exporter.start, FetcherProcess(config, transfers), transfers, health),
        MemberOptions(
            limits=Limits(config.max_txn_ops, config.max_request_bytes),
            # 1.5 election timeouts, rounded up
            lease_seconds_min=-(-3 * config.election_ms // 2000),
            tick_seconds=config.heartbeat_ms / 1000,
            strict_reconfig=config.strict_reconfig_check,
            learners_max=config.max_learners,
            promotes_itself=config.auto_join,
            corruption_check=(config.corrupt_check_seconds, config.initial_corrupt_check),
            measure=measurements.read,
        ),
    )


def _serve(
    process: Process,
    config: NodeConfig,
    epoch: int,
    metrics: ApplyMetrics,
    engine: RocksEngine,
    keyspace: Keyspace,
    repair: StoreRepair,
    reserve: ReserveFile,
) -> int:
    """Run the loop on the open store until the process stops, or until a snapshot or a replay of the log must replace
    the store. Returns the exit code.

    Raises UnusableDataDir or OSError. Raises Stranded if the store cannot apply entries, and there is no other member
    from which to replace it.
    """
    try:
        link = ApplyLink(config, metrics)
    except OSError as error:
        return process.fatal(exit_for_setting(error), str(error))
    jwt_options = tokens.parse(config.auth_token)
    try:
        jwt = None if jwt_options is None else JwtTokens(jwt_options)
    except (OSError, ValueError) as unusable:
        return process.fatal(exit_for_setting(unusable), f"--auth-token: {unusable}")
    audit_file, audit = _audit_log(config, metrics)
    exporter = Exporter(config.store_dir, link.wake_on)
    measurements = Measurements(config, keyspace)
    member_list = MemberListFile(config.run_dir)
    shared_timeline = SharedTimeline(config.run_dir)
    shared_history = b""
    options = _options(
        config, epoch, metrics, engine, keyspace, link, reserve, exporter, jwt, audit, repair.health, measurements
    )
    applyd = Applyd(keyspace, link, Node(config), metrics, options)
    format_log = FormatLog(config.compatible_with)
    format_log.observe(keyspace.state.format)
    process.freeze_heap()
    heap = Heap()
    check_at = 0
    tick = -1
    opened_at = keyspace.applied[0]
    failed_compactions = log.RateLimited()
    try:
        while not applyd.shutdown.finished:
            if process.stopping and not applyd.shutdown.begun:
                applyd.shutdown.begin()
            link.wait(idle=applyd.idle, retry=applyd.retry)
            applyd.turn()
            metrics.last_turn.set_to_current_time()
            if exporter.children:
                exporter.reap()
            if applyd.raft.ticks != tick or keyspace.journal.history != shared_history:
                shared_history = keyspace.journal.history
                shared_timeline.set(applyd.maintenance.timeline())
            if applyd.raft.ticks != tick:  # once per tick
                tick = applyd.raft.ticks
                heap.turn()
                format_log.observe(keyspace.state.format)
                applyd.activity.tick(link.tracker)
                if repair.may_compact:
                    engine.fit_compactions(applyd.space.quota.disk_free_bytes)
            if applyd.raft.ticks >= check_at:  # every CHECK_MS
                check_at = applyd.raft.ticks + 1 + CHECK_MS // config.heartbeat_ms
                if engine.check():
                    failed_compactions.warn("the disk has no space for a compaction of the store's files")
                repair.check(keyspace, max(opened_at, engine.flushed()))
                measurements.tick()
                member_list.publish(list_members(keyspace.membership, keyspace.members))
        keyspace.save_counts()
        keyspace.engine.close()
        repair.check(keyspace, max(opened_at, engine.flushed()))
    except Superseded as superseded:
        return process.fatal(1, str(superseded))
    except Replaced as replaced:
        log.info(str(replaced))
        metrics.installing_snapshot.set(1)  # the supervisor resets it when this process has ended
        return _replace(process, engine, Path(config.store_dir), replacement.install)
    except Replayed as replayed:
        log.info(str(replayed))
        return _replace(process, engine, Path(config.store_dir), damage.set_aside)
    except Stranded:
        with suppress(OSError):  # the flush only brings the store closer to its log, for an export
            keyspace.engine.close()
        raise
    except OSError as error:
        if exit_for(error) == Exit.NO_SPACE:
            if applyd.report_full_disk():
                time.sleep(LAST_RESPONSE_SECONDS)
            link.close_to_clients()  # RocksDB delays the exit, and calls that were sent meanwhile would be lost
        raise
    if audit_file is not None:
        audit_file.close()
    return 0
