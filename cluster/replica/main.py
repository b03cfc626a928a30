"""Entry point of the raft process: opens the log and sockets, runs cluster/replica/loop/raftd.py, picks the exit
code."""

from __future__ import annotations

import errno
import math
import random
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import attempts, contacts, provisional
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.epochs import new_nonce
from cluster.datadir.files import is_vacant
from cluster.datadir.member_file import Identity
from cluster.datadir.own_log import OwnLog
from cluster.datadir.peer_logs import PeerLogs
from cluster.ipc.join import RestoreCheck
from cluster.ipc.message_types import Applied, Attach, Fenced
from cluster.raft.core import Config, Raft
from cluster.raft.log import Log
from cluster.replica.identity import cluster_tokens
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.messages import token_digest
from cluster.replica.identity.auto_join.sponsor import Policy
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.identity.listening import LISTEN_SECONDS, Listening
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.member_changes import MemberRemoved
from cluster.replica.identity.participation import PATIENCE_ELECTIONS, REMEDY, LogLost, check_log
from cluster.replica.identity.peer_calls import PeerCalls
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.links.raft_link import RaftLink
from cluster.replica.loop.apply_feed import SLICE_BYTES
from cluster.replica.loop.raftd import MembersFound, Raftd
from cluster.runtime import last_quorum, memory_limit
from cluster.runtime import log as logger
from cluster.runtime.exits import Exit, exit_for_setting
from cluster.runtime.heap import Heap
from cluster.runtime.metrics import RaftMetrics, metrics_directory
from cluster.runtime.process import Process, exit_for
from kvorum._shared.filesystem import exists
from storage.log.configuration import Configuration, decode
from storage.log.entry import Entry, EntryKind
from storage.log.wal import Damaged, NoSpace, Recovered, WalFailed, WriteAheadLog
from storage.sizes.disk import WAL_RESERVE_BYTES
from storage.sizes.memory import SIZES
from storage.snapshot.damage import aside, reported


def _first_attach(process: Process, link: RaftLink) -> Attach | None:
    """Wait for the apply process, because only the store has the membership. Returns None if the process is
    stopping."""
    while not process.stopping:
        link.wait(idle=True, disk=False)
        for item in link.receive():
            if isinstance(item, Attach):
                return item
            if isinstance(item, Applied):  # from a session with the previous raft process
                link.reply(Fenced(0))
    return None


def build(
    node: NodeConfig,
    wal: WriteAheadLog,
    found: Recovered,
    link: RaftLink,
    metrics: RaftMetrics,
    peer_logs: PeerLogs,
    attach: Attach,
    epoch: int,
    listened_seconds: float,
    applicant: Applicant | None = None,
    may_found: bool = True,
    lookout: Lookout | None = None,
) -> Raftd:
    """Build Raftd from the recovered log and the attached store. The peer port has been open for `listened_seconds`.
    Raises LogLost or UnusableDataDir."""
    _, applied, _, base, data = attach
    configuration, _ = decode(data, joins=True)
    first = found.prev[0] + 1
    if applied < first - 1 and configuration.voters == (node.member_id,):
        configuration = Configuration()  # it may be outdated, and a sole voter would follow no leader
    log = Log(
        wal,
        prev=found.prev,
        terms=found.terms,
        last_index=found.last_index,
        configuration=configuration,
        configured_at=base,
        changes=_changes(wal, max(first, applied + 1), found.last_index),
        memory_bytes_max=SIZES.log_tail,
    )
    election_ticks = node.election_ms // node.heartbeat_ms
    listen_ticks = math.ceil((LISTEN_SECONDS - listened_seconds) * 1000 / node.heartbeat_ms)
    config = Config(
        id=node.member_id,
        election_ticks=election_ticks,
        inflight_bytes_max=SIZES.entry_window,
        uncommitted_bytes_max=SIZES.proposals,
        reserve_bytes=WAL_RESERVE_BYTES,
    )
    core = Raft(config, log, found.hard_state, random.Random(new_nonce()))
    led_ms, recorder = last_quorum.read(node.data_dir).time_ms, last_quorum.Recorder(node.data_dir, node.run_dir)
    raftd = Raftd(
        core,
        wal,
        link,
        metrics,
        peer_logs,
        membership=(base, data),
        election_ticks=election_ticks,
        session=epoch << 32,
        nonce=new_nonce(),
        catch_up_entries=node.snapshot_catchup_entries,
        clock=time.monotonic,
        strict_reconfig=node.strict_reconfig_check,
        members_unknown=applied < first - 1,
        has_damaged_store=bool(reported(Path(node.store_dir))) or exists(aside(Path(node.store_dir))),
        tick_seconds=node.heartbeat_ms / 1000,
        listening=Listening(listen_ticks, PATIENCE_ELECTIONS * election_ticks, link.connections),
        second_cluster=SecondCluster(logger, led_ms, last_quorum.now_ms, recorder.record),
        auto_join=Policy(
            node.auto_join,
            node.max_learners,
            token_digest(node.initial_cluster_token),
            node.cluster_id,
            node.snapshot_id,
        ),
        applicant=applicant,
        may_found=may_found,
        lookout=lookout,
        tokens=cluster_tokens.load(node),
    )
    raftd.handle(attach)
    return raftd


def _changes(wal: WriteAheadLog, first: int, last: int) -> list[Entry]:
    """The entries of kind CONFIG that the store has not applied yet."""
    found: list[Entry] = []
    while first <= last:
        entries = wal.read(first, last, SLICE_BYTES)
        found += [entry for entry in entries if entry.kind == EntryKind.CONFIG]
        first = entries[-1].index + 1
    return found


def _open_log(node: NodeConfig, peer_logs: PeerLogs, *, is_provisional: bool) -> tuple[WriteAheadLog, Recovered]:
    """Open or create the WAL, and resume an earlier attempt of this member (cluster/datadir/attempts.py)."""
    identity = Identity.of(node)
    attempt = attempts.find(node.data_dir, identity) if is_provisional else None
    log_id = attempt.log_id if attempt else None
    opened = WriteAheadLog.open(Path(node.wal_dir), cluster_id=node.cluster_id, member_id=node.member_id, log_id=log_id)
    if attempt:
        for peer, peer_log_id in attempt.peer_logs.items():
            if peer_logs.record(peer, peer_log_id) is None:
                raise UnusableDataDir(Exit.NO_SPACE, f"no space left in {node.data_dir}")
        attempts.forget(node.data_dir, identity)
    return opened


def _is_new(found: Recovered) -> bool:
    """Whether nothing has ever been written to this log."""
    return not found.last_index and not found.hard_state.term


def _check_data_dir(node: NodeConfig, found: Recovered, attach: Attach, own_log: OwnLog, peer_logs: PeerLogs) -> None:
    """Raises LogLost if the rest of the data directory shows that the log was lost."""
    check_log(found.prev[0] + 1, found.last_index, attach.applied, attach.snapshot, alone=False)
    # The only evidence: release 89e0005 has no log.json.
    has_grown = not node.peers and len(peer_logs) > 0 and node.member_id not in peer_logs
    if own_log.replaces_another or (_is_new(found) and has_grown):
        raise LogLost(
            f"member {node.member_id:x} has already been bootstrapped: {node.wal_dir} is empty, and {node.data_dir} "
            f"knows another log of it. {REMEDY}"
        )


def _is_late_founder(node: NodeConfig, found: Recovered) -> bool:
    """Whether a running member has told this empty one that it is among the founders (cluster/ipc/join.py).
    With a valid list, the start discards any other provisional founder that has these settings."""
    has_list = bool(node.initial_cluster_text) and not node.initial_cluster_error
    has_asked = node.initial_cluster_state == "existing" and has_list and not node.auto_join
    return has_asked and _is_new(found) and not node.joined


def _lookout(
    node: NodeConfig, found: Recovered, inquiries: PeerCalls, peer_logs: PeerLogs, *, is_provisional: bool
) -> Lookout | None:
    """None if the member has a history of its own, or has got its identity from its cluster."""
    has_history = not is_provisional and not _is_new(found)
    if has_history or _is_late_founder(node, found) or node.joined:
        return None
    silence_ticks = PATIENCE_ELECTIONS * node.election_ms // node.heartbeat_ms
    known = KnownClusters(node, contacts.read(node.data_dir), partial(contacts.write, node.data_dir))
    return Lookout(
        node, inquiries, peer_logs, known, logger, silence_ticks=silence_ticks, is_provisional=is_provisional
    )


def _refuse(process: Process, own_log: OwnLog, lost: LogLost) -> int:
    """Refuse to run, and record the refusal if it came from a peer. Returns the exit code."""
    if lost.by_peers:
        try:
            own_log.record_refusal(str(lost))
        except UnusableDataDir as failed:
            logger.error(str(failed))
    return process.fatal(Exit.USAGE if lost.blames_settings else Exit.DAMAGED, str(lost))


def main(argv: Sequence[str]) -> int:
    """Run with (NODE_JSON, EPOCH). Returns the exit code."""
    process = Process("raft")
    node, epoch = NodeConfig.load(argv[0]), int(argv[1])
    memory_limit.fit(node)
    logger.inherit(f"{node.name}/raft")
    metrics = RaftMetrics()
    metrics.open(f"{metrics_directory(node.run_dir)}/raft")
    try:
        is_provisional = provisional.is_provisional(node.data_dir, node.wal_dir)
        may_apply = is_provisional and node.auto_join
        peer_logs = PeerLogs(node.data_dir)
        wal, found = _open_log(node, peer_logs, is_provisional=is_provisional)
        own_log = OwnLog(node.data_dir, wal.log_id, is_new=_is_new(found), may_apply=may_apply)
        if is_provisional and _is_late_founder(node, found):  # a contact, which a start as "new" must not forget
            peer_logs.record(node.member_id, wal.log_id)
    except UnusableDataDir as refused:
        return process.fatal(refused.code, str(refused))
    except Damaged as damage:
        return process.fatal(Exit.DAMAGED, str(damage))
    except OSError as error:
        code = exit_for(error)
        if code == Exit.DISK_FAILED and error.errno != errno.EIO and is_vacant(node.wal_dir):
            code = Exit.UNAVAILABLE  # its file system may not be mounted yet
        return process.fatal(code, f"cannot open the log in {node.wal_dir}: {error}")
    try:
        link = RaftLink(node, metrics, wal.fileno())
    except OSError as error:
        return process.fatal(exit_for_setting(error), str(error))
    opened = time.monotonic()
    link.is_applying = may_apply
    applicant = None
    if may_apply:
        calls = PeerCalls(node.peer_tls, node.peer_network)
        applicant = Applicant(node, calls, own_log, logger, new_id=wal.log_id or 1, is_barred=own_log.is_refused)
    inquiries = PeerCalls(node.peer_tls, node.peer_network)
    try:
        lookout = _lookout(node, found, inquiries, peer_logs, is_provisional=is_provisional)
        attach = _first_attach(process, link)
        if attach is None:
            return 0
        _check_data_dir(node, found, attach, own_log, peer_logs)
        # A restored member has data, and ignores --initial-cluster-state like every other such member.
        may_found = node.initial_cluster_state == "new" or not is_provisional or not _is_new(found)
        listened = time.monotonic() - opened
        raftd = build(
            node, wal, found, link, metrics, peer_logs, attach, epoch, listened, applicant, may_found, lookout
        )
    except LogLost as lost:
        return process.fatal(Exit.DAMAGED, str(lost))
    except UnusableDataDir as unusable:
        return process.fatal(unusable.code, str(unusable))
    process.freeze_heap()
    heap = Heap()
    restore_check = RestoreCheck(node)
    admitted = False
    try:
        while not process.stopping:
            if not admitted and raftd.has_begun:
                admitted = True
                own_log.record_admission()
                link.is_applying = False
            link.wait(idle=raftd.idle, disk=raftd.core.waits_for_disk)
            raftd.turn()
            metrics.last_turn.set_to_current_time()
            heap.turn()
            if raftd.waits_for_peers and not is_provisional:
                restore_check.begin()
                if restore_check.conflict:
                    return process.fatal(Exit.USAGE, restore_check.conflict)
    except NoSpace as full:
        return process.fatal(Exit.NO_SPACE, f"no space left for the log in {node.wal_dir}: {full}")
    except WalFailed as failed:
        return process.fatal(Exit.DISK_FAILED, f"writing the log in {node.wal_dir} failed: {failed}")
    except UnusableDataDir as failed_note:
        return process.fatal(failed_note.code, str(failed_note))
    except LogLost as lost:
        return _refuse(process, own_log, lost)
    except MembersFound as found_members:
        logger.info(str(found_members))
    except MemberRemoved as removed:
        return process.fatal(Exit.REMOVED, str(removed))
    wal.close()
    return 0
