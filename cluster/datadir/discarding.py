"""Replaces a provisional member at a node's start, if decision.py says so.

Such a member has never participated in its cluster, and has no data of its own (provisional.py). Two records outlast
it: the running clusters that it has seen (contacts.py), and the log IDs that it has exchanged with its peers
(attempts.py). Both are durable before the member is deleted, and harmless if it stays after a crash.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import attempts, contacts, data_dir, ownership, provisional
from cluster.datadir.data_dir import DataDir
from cluster.datadir.decision import Discard, decide
from cluster.datadir.member_file import Identity
from cluster.datadir.observation import Observation, observe_node
from cluster.datadir.peer_logs import PeerLogs
from cluster.ipc.sighting import Relation, Sighting, token_fingerprint
from cluster.runtime import log
from storage.migrations import detection


def settle(config: NodeConfig) -> None:
    """Complete an interrupted replacement of a provisional member, and replace the present one if that is due. The data
    directory must not be locked. Raises UnusableDataDir."""
    if not provisional.has_successor(config.data_dir) and not observe_node(config).is_provisional:
        return
    with contextlib.closing(DataDir.locked(config)) as data:
        data.await_predecessors()
        data.discard_provisional()
        seen = observe_node(config)
        discard = decide(seen, config).discard
        if seen.identity is None or discard is Discard.NOTHING:
            return
        successor = None
        if discard is Discard.IF_ADDED_AGAIN:  # replace it only if the running cluster has changed its ID or URL
            successor = _assigned(config)
            if successor is None or _is_same_member(successor, seen.identity):
                return
        log.info(f"discarding member {seen.identity.member_id:x}, which has never participated and has no data")
        _keep_contact(seen, seen.identity)
        _keep_attempt(seen, seen.identity)
        data_dir.record_successor(config.data_dir, successor)
        data.discard_provisional()


def _is_same_member(config: NodeConfig, identity: Identity) -> bool:
    """Whether the running cluster has this node under the recorded ID and peer URLs. The URLs count because an empty
    member with --auto-join applies with the recorded ones, and `member update` may have changed the cluster's."""
    recorded = {(member.id, member.addresses) for member in identity.members or ()}
    has_same_ids = config.member_id == identity.member_id and config.history_id == identity.history_id
    return has_same_ids and (config.member_id, ownership.own_entry(config).addresses) in recorded


def _keep_contact(seen: Observation, identity: Identity) -> None:
    """Record the member's cluster in contacts.json, if that cluster has added, contacted or refused the member. The
    only other evidence may be in files that are deleted with the member."""
    token = token_fingerprint(identity.token or "").hex()
    known = contacts.read(seen.data_dir)
    # A refusal needs no further record if contacts.json already has the node's own cluster under this token.
    explains_refusal = any(contact.relation is Relation.OWN and contact.own_token == token for contact in known)
    if identity.joined or seen.was_contacted or (seen.is_refused and not explains_refusal):
        urls = {member.id: ",".join(member.peer_urls) for member in identity.members or ()}
        sighting = Sighting(0, identity.history_id, identity.member_id, urls, {})
        # With --initial-cluster-state existing, the member has taken its identity from a cluster with any token.
        has_token = any(ownership.derives_id(member, identity.token or "") for member in identity.members or ())
        contact = contacts.Contact(sighting, token, Relation.OWN if has_token else Relation.UNKNOWN, has_token)
        if contact not in known:
            contacts.write(seen.data_dir, [*known, contact], is_required=True)


def _keep_attempt(seen: Observation, identity: Identity) -> None:
    """Record the random ID of the member's log, if it has a WAL, and the log IDs that it knows of its peers."""
    log_id = detection.claimed_log_id(Path(seen.wal_dir)) if seen.has_segments else None
    if log_id is not None:
        attempts.keep(seen.data_dir, identity, attempts.Attempt(log_id, PeerLogs(seen.data_dir).as_dict()))


def _assigned(config: NodeConfig) -> NodeConfig | None:
    """The settings with the identity that the running cluster has for this node. None, after a warning, if the cluster
    does not respond or has no such member."""
    from cluster.ipc.join import CannotJoin, NoResponse, join  # loads ZeroMQ

    try:
        return join(config)
    except (CannotJoin, NoResponse) as error:
        log.warn(
            "this member has never participated, and cannot check whether it was added again or moved. If it was, "
            f"restart it once this is corrected: {error}"
        )
        return None
