"""Entry point of the raft process: builds its parts, runs the loop, and picks the exit code."""

from __future__ import annotations

import errno
import random
import time
from collections.abc import Sequence

from cluster.config.node import NodeConfig
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.epochs import new_nonce
from cluster.datadir.files import is_vacant
from cluster.datadir.own_log import OwnLog
from cluster.ipc.join import RestoreCheck
from cluster.ipc.message_types import Applied, Attach, Fenced
from cluster.raft.core import Config, Raft
from cluster.raft.log import Log
from cluster.replica.health.monitor import Health
from cluster.replica.identity.guard import IdentityGuard
from cluster.replica.identity.log_check import MembersFound
from cluster.replica.identity.member_changes import MemberRemoved
from cluster.replica.identity.opening import OpenedLog, after_listening
from cluster.replica.identity.refusals import LogLost
from cluster.replica.links.raft_link import RaftLink
from cluster.replica.loop.apply_feed import SLICE_BYTES
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.loop.log_retention import LogRetention
from cluster.replica.loop.raftd import REACH_TICKS, Parts, Raftd
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime import memory_limit
from cluster.runtime.exits import Exit, exit_for_setting
from cluster.runtime.heap import Heap
from cluster.runtime.metrics import RaftMetrics, metrics_directory
from cluster.runtime.process import Process, exit_for
from storage.log.configuration import Configuration, decode
from storage.log.entry import Entry, EntryKind
from storage.log.wal import Damaged, NoSpace, Recovered, WalFailed, WriteAheadLog
from storage.sizes.disk import WAL_RESERVE_BYTES
from storage.sizes.memory import SIZES


def _first_attach(process: Process, link: RaftLink) -> Attach | None:
    """Wait for the apply process to attach, and return its Attach message. The core cannot be built earlier, because it
    needs the membership, which only apply's store has. Returns None if the process is stopping."""
    while not process.stopping:
        link.wait(idle=True, disk=False)
        for item in link.receive():
            if isinstance(item, Attach):
                return item
            if isinstance(item, Applied):  # from a session with the previous raft process
                link.reply(Fenced(0))
    return None


def _core(node: NodeConfig, wal: WriteAheadLog, found: Recovered, attach: Attach) -> Raft:
    """Build the consensus core from the recovered log and the attached store."""
    configuration, _ = decode(attach.data, joins=True)
    first = found.prev[0] + 1
    if attach.applied < first - 1 and configuration.voters == (node.member_id,):
        # The store ends before the log begins, so its membership may be outdated, and the cluster may have grown. A
        # core that takes itself for the only voter times out at every tick, and would keep forgetting the real leader.
        # So start without a configuration. The process restarts with the real one once the store has caught up.
        configuration = Configuration()
    log = Log(
        wal,
        prev=found.prev,
        terms=found.terms,
        last_index=found.last_index,
        configuration=configuration,
        configured_at=attach.base,
        changes=_changes(wal, max(first, attach.applied + 1), found.last_index),
        memory_bytes_max=SIZES.log_tail,
    )
    config = Config(
        id=node.member_id,
        election_ticks=node.election_ms // node.heartbeat_ms,
        inflight_bytes_max=SIZES.entry_window,
        uncommitted_bytes_max=SIZES.proposals,
        reserve_bytes=WAL_RESERVE_BYTES,
    )
    return Raft(config, log, found.hard_state, random.Random(new_nonce()))


def _changes(wal: WriteAheadLog, first: int, last: int) -> list[Entry]:
    """The log's entries of kind CONFIG (membership changes) from index `first` to `last`."""
    changes: list[Entry] = []
    while first <= last:
        entries = wal.read(first, last, SLICE_BYTES)
        changes += [entry for entry in entries if entry.kind == EntryKind.CONFIG]
        first = entries[-1].index + 1
    return changes


def _build(
    process: Process, node: NodeConfig, opened: OpenedLog, link: RaftLink, metrics: RaftMetrics, epoch: int
) -> Raftd | None:
    """Wait for the store, and build the loop from its parts. Returns None if the process is stopping.
    Raises LogLost or UnusableDataDir."""
    listening_since = time.monotonic()
    candidacy = opened.candidacy()
    attach = _first_attach(process, link)
    if attach is None:
        return None
    opened.check(attach)
    candidacy = after_listening(candidacy, node, time.monotonic() - listening_since)
    wal = opened.wal
    core = _core(node, wal, opened.found, attach)
    peers = Peers(node.member_id, attach.base, attach.data, reach_ticks=REACH_TICKS)
    identity = IdentityGuard(core, link, metrics, peers, candidacy, opened.options(attach))
    health = Health(core, wal, metrics, peers, identity, clock=time.monotonic, tick_seconds=node.heartbeat_ms / 1000)
    session = ApplySession(core, link, metrics, first=epoch << 32, nonce=new_nonce())
    retention = LogRetention(node.member_id, node.snapshot_catchup_entries)
    raftd = Raftd(core, wal, link, metrics, Parts(peers, identity, health, session, retention))
    raftd.handle(attach)
    return raftd


def _serve(process: Process, node: NodeConfig, opened: OpenedLog, link: RaftLink, raftd: Raftd) -> int:
    """Run the loop until the process is asked to stop, or a fault ends it. Returns the exit code. Raises NoSpace or
    WalFailed.

    Besides the turns, this records the member's admission to its cluster in the data directory, once. A member is
    admitted when its peers have accepted its log. While a restored member waits for that, this also checks that the
    peers have not formed a cluster without it.
    """
    process.freeze_heap()
    heap = Heap()
    restore_check = RestoreCheck(node)
    identity = raftd.identity
    is_recorded = False
    try:
        while not process.stopping:
            if not is_recorded and identity.has_begun:
                is_recorded = True
                opened.records.record_admission()
                # The member no longer applies for a new ID (--auto-join).
                link.is_applying = False
            link.wait(idle=raftd.idle, disk=raftd.core.waits_for_disk)
            raftd.turn()
            raftd.metrics.last_turn.set_to_current_time()
            heap.turn()
            if identity.waits_for_peers and not opened.is_provisional:
                restore_check.begin()
                if restore_check.conflict:
                    return process.fatal(Exit.USAGE, restore_check.conflict)
    except UnusableDataDir as failed_note:
        return process.fatal(failed_note.code, str(failed_note))
    except LogLost as lost:
        return _refuse(process, opened.records, lost)
    except MembersFound as found_members:
        # Exit without an error. The next raft process reads the membership from the store, which has caught up.
        logger.info(str(found_members))
    except MemberRemoved as removed:
        return process.fatal(Exit.REMOVED, str(removed))
    opened.wal.close()
    return 0


def _refuse(process: Process, own_log: OwnLog, lost: LogLost) -> int:
    """Report the lost log as a fatal error, and return the exit code. If only a peer could detect the loss, first
    record it in the data directory, so that later starts are refused too."""
    if lost.by_peers:
        try:
            own_log.record_refusal(str(lost), is_intact=lost.is_intact)
        except UnusableDataDir as failed:
            logger.error(str(failed))
    return process.fatal(Exit.USAGE if lost.blames_settings else Exit.DAMAGED, str(lost))


def main(argv: Sequence[str]) -> int:
    """Run the raft process with the arguments (NODE_JSON, EPOCH). Returns the exit code."""
    process = Process("raft")
    node = NodeConfig.load(argv[0])
    epoch = int(argv[1])
    memory_limit.fit(node)
    logger.inherit(f"{node.name}/raft")
    metrics = RaftMetrics()
    metrics.open(f"{metrics_directory(node.run_dir)}/raft")
    try:
        opened = OpenedLog(node)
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
        link = RaftLink(node, metrics, opened.wal.fileno())
    except OSError as error:
        return process.fatal(exit_for_setting(error), str(error))
    # With --auto-join, a member that is not admitted yet may apply to its cluster for a new ID.
    link.is_applying = opened.may_apply
    try:
        raftd = _build(process, node, opened, link, metrics, epoch)
        return 0 if raftd is None else _serve(process, node, opened, link, raftd)
    except (NoSpace, WalFailed) as failed:
        return process.fatal(exit_for(failed), f"writing the log in {node.wal_dir} failed: {failed}")
    except LogLost as lost:
        return process.fatal(Exit.DAMAGED, str(lost))
    except UnusableDataDir as unusable:
        return process.fatal(unusable.code, str(unusable))
