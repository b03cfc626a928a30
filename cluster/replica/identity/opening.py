"""Opens the log, reads what the data directory records about it, and derives the inputs of guard.py from both.

The guard decides about the member's *admission*: whether it may take part in Raft with this log. A *founder* has its ID
from --initial-cluster. A member is *provisional* until it is admitted and its cluster has begun.

With --auto-join, a provisional member may *apply*: its `Applicant` asks the running cluster to add it.
"""

from __future__ import annotations

import math
from functools import partial
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import attempts, contacts, ownership, provisional
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.member_file import Identity
from cluster.datadir.own_log import OwnLog
from cluster.datadir.peer_logs import PeerLogs
from cluster.ipc.message_types import Attach
from cluster.replica.identity import cluster_tokens
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.sponsor import policy_of
from cluster.replica.identity.decision import LISTEN_SECONDS
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS, Evidence, Settings
from cluster.replica.identity.guard import GuardOptions
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.identity.log_check import StoreAtStart, check_log
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.participation import Candidacy
from cluster.replica.identity.peer_calls import PeerCalls
from cluster.replica.identity.refusals import REMEDY, LogLost
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.runtime import last_quorum, roster
from cluster.runtime import log as logger
from cluster.runtime.exits import Exit
from kvorum._shared.filesystem import exists
from storage.log.wal import Recovered, WriteAheadLog
from storage.snapshot.damage import aside, reported


class OpenedLog:
    """The member's WAL, and the records about it. Raises UnusableDataDir, Damaged or OSError."""

    def __init__(self, node: NodeConfig) -> None:
        self._node = node
        self.is_provisional = provisional.is_provisional(node.data_dir, node.wal_dir)
        self.may_apply = self.is_provisional and node.auto_join
        self._peer_logs = PeerLogs(node.data_dir)
        wal, found = _open_log(node, self._peer_logs, is_provisional=self.is_provisional)
        self.wal = wal
        self.found = found
        self.records = OwnLog(node.data_dir, wal.log_id, is_new=_is_new(found), may_apply=self.may_apply)
        if self.is_provisional and _is_late_founder(node, found):
            # Record that the cluster exists, so that a later start with --initial-cluster-state new founds no other.
            self._peer_logs.record(node.member_id, wal.log_id)

    def candidacy(self) -> Candidacy:
        """The inputs of the member's admission: its settings, and the evidence of earlier starts.
        Raises UnusableDataDir."""
        evidence = Evidence(is_barred=self.records.is_refused)
        settings = self._settings()
        applicant = self._applicant(evidence) if self.may_apply else None
        lookout = self._lookout(evidence, settings)
        return Candidacy(self.wal.log_id, self._peer_logs, settings, evidence, lookout, applicant)

    def _settings(self) -> Settings:
        node = self._node
        expects_cluster = node.initial_cluster_state == "existing" or bool(node.address_conflict)
        patience_ticks = PATIENCE_ELECTIONS * (node.election_ms // node.heartbeat_ms)
        return Settings(
            patience_ticks=patience_ticks,
            silence_ticks=PATIENCE_ELECTIONS * node.election_ms // node.heartbeat_ms,
            listen_ticks_max=patience_ticks,
            is_founder=not node.joined,
            expects_cluster=expects_cluster,
            # A restored member has data, and ignores --initial-cluster-state like every other such member.
            may_found=not expects_cluster or not self.is_provisional or not _is_new(self.found),
            auto_join=self.may_apply,
        )

    def _applicant(self, evidence: Evidence) -> Applicant:
        calls = PeerCalls(self._node.peer_tls, self._node.peer_network)
        new_id = self.wal.log_id or 1
        return Applicant(self._node, evidence, calls, self.records, logger, new_id=new_id, target=self.records.target)

    def _lookout(self, evidence: Evidence, settings: Settings) -> Lookout | None:
        """The `Lookout`, which watches for running clusters so that an empty founder does not begin a second one. None
        if the member has data of its own, or has got its ID from a running cluster."""
        node = self._node
        has_data = not self.is_provisional and not _is_new(self.found)
        if has_data or _is_late_founder(node, self.found) or node.joined:
            return None
        inquiries = PeerCalls(node.peer_tls, node.peer_network)
        known = KnownClusters(node, contacts.read(node.data_dir), partial(contacts.write, node.data_dir))
        return Lookout(
            node,
            evidence,
            inquiries,
            self._peer_logs,
            known,
            logger,
            silence_ticks=settings.silence_ticks,
            is_provisional=self.is_provisional,
        )

    def check(self, attach: Attach) -> None:
        """Raise LogLost if the store or the records show that the log was lost."""
        node = self._node
        found = self.found
        check_log(found.prev[0] + 1, found.last_index, attach.applied, attach.snapshot, alone=False)
        # Release 89e0005 has no log.json, so the recorded peers of a single founder are the only sign of a lost log.
        has_grown = not node.peers and len(self._peer_logs) > 0 and node.member_id not in self._peer_logs
        if self.records.replaces_another or (_is_new(found) and has_grown):
            raise LogLost(
                f"member {node.member_id:x} has already been bootstrapped: {node.wal_dir} is empty, and "
                f"{node.data_dir} knows another log of it. {REMEDY}"
            )

    def options(self, attach: Attach) -> GuardOptions:
        """The options of the guard, for the first store that has attached."""
        node = self._node
        store_dir = Path(node.store_dir)
        is_damaged = bool(reported(store_dir)) or exists(aside(store_dir))
        store = StoreAtStart(has_gap=attach.applied < self.found.prev[0], is_damaged=is_damaged)
        led_ms = last_quorum.read(node.data_dir).time_ms
        recorder = last_quorum.Recorder(node.data_dir, node.run_dir)
        remedy = ownership.rejoining(node, roster.read(node.data_dir))
        second_cluster = SecondCluster(logger, led_ms, last_quorum.now_ms, recorder.record, remedy)
        tokens = cluster_tokens.load(node)
        policy = policy_of(node)
        return GuardOptions(store, policy, second_cluster, node.strict_reconfig_check, tokens, recorder.record_members)


def after_listening(candidacy: Candidacy, node: NodeConfig, seconds: float) -> Candidacy:
    """`candidacy`, with the ticks for which a founder must still listen for a running cluster before it founds one. The
    peer port has been open for `seconds` before the first tick, which counts toward that time."""
    ticks = math.ceil((LISTEN_SECONDS - seconds) * 1000 / node.heartbeat_ms)
    return candidacy._replace(settings=candidacy.settings._replace(listen_ticks_min=ticks))


def _open_log(node: NodeConfig, peer_logs: PeerLogs, *, is_provisional: bool) -> tuple[WriteAheadLog, Recovered]:
    """Open or create the WAL. A provisional member that has run with the same identity before, and was then discarded,
    gets back the log ID and the peers' log IDs that it had then (cluster/datadir/attempts.py)."""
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


def _is_late_founder(node: NodeConfig, found: Recovered) -> bool:
    """Whether this empty member is a founder that starts after the others: it has asked to join an existing cluster,
    and a running member has responded that it is among the first members (cluster/ipc/join.py).

    The settings suffice to tell, because the start discards any other provisional founder that has
    --initial-cluster-state existing and a valid --initial-cluster.
    """
    has_list = bool(node.initial_cluster_text) and not node.initial_cluster_error
    has_asked = node.initial_cluster_state == "existing" and has_list and not node.auto_join
    return has_asked and _is_new(found) and not node.joined
