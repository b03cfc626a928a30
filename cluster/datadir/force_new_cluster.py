"""--force-new-cluster: after a loss of quorum, the surviving member continues as a single-member cluster.

The member appends an entry that removes all other members to its own log, and marks the log as committed up to that
entry. No quorum has agreed to this, so the flag is only for when the others are permanently lost. Entries in the log
that are not known to be committed become committed too, because a client may have received an acknowledgement.

The flag is a no-op only if this member's disk proves that it is already the only member. A change that is in the log
but not known to be committed proves nothing, even if it removes the last other member: its commit needs that member.
An uncommitted removal of this member is ignored likewise. So if a crash leaves the forced entry in the log but not
marked as committed, the next start appends another.

While another member is running, this one refuses to start: the cluster may still work, and there must not be two. As in
etcd, the flag applies to every start. If it was left in the settings, it acts again when all other members are down.

If a crash interrupted the installation of a snapshot, the installation is completed first. A damaged store
that opens is used as it is, and the node keeps reporting the damage.

The supervisor runs this module before the node's processes start, in a separate process because it opens the store.
It also does so without the flag if a revision bump was interrupted (cluster/datadir/revision_bump.py).

A *revision bump* (--force-new-cluster-bump-revision) makes the member continue above the revisions that the lost
members have given out. `found` is the state that was read from the WAL, and `found.prev` the (index, term) of the entry
before the log's first.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from cluster.config.identity import first_members
from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address
from cluster.datadir import access, revision_bump
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.own_log import OwnLog
from cluster.ipc.job_entry import enter
from cluster.ipc.join import is_running
from cluster.runtime import last_quorum, log
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from kvorum import etcd_pb2 as pb
from kvorum._shared.filesystem import exists
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.log.configuration import Configuration, encode
from storage.log.entry import Entry, EntryKind, HardState
from storage.log.wal import Damaged, Recovered, WriteAheadLog
from storage.snapshot import damage, replacement
from storage.snapshot.checkpoint import inspect
from storage.state.membership import Contents, Membership, after
from storage.store_state import UnknownFormat

SLICE_BYTES = 1 << 20


def _entries_after(wal: WriteAheadLog, index: int) -> Iterator[Entry]:
    while index < wal.last_index:
        entries = wal.read(index + 1, wal.last_index, SLICE_BYTES)
        yield from entries
        index = entries[-1].index


def open_memberships(wal: WriteAheadLog, found: Recovered, keyspace: Keyspace) -> list[Membership]:
    """The newest membership that is known to be committed, and the one after it in the log, if there is one.

    A leader appends a change only when the previous one is committed, so only the last change can be in doubt.
    """
    memberships = [keyspace.membership]
    for entry in _entries_after(wal, keyspace.applied[0]):
        if entry.kind == EntryKind.CONFIG:
            memberships = [memberships[-1], after(memberships[-1], entry.index, entry.data)]
    return memberships[-1:] if memberships[-1].index <= found.hard_state.commit else memberships


def forced_entry(
    own: pb.Member, memberships: Sequence[Membership], found: Recovered, time_ms: int
) -> tuple[HardState, Entry]:
    """The hard state and the log entry that make `own` the only member, and remove all others. Pure."""
    known = {
        member.ID: member
        for membership in memberships
        for member in [*membership.roster.removed, *membership.roster.members]
    }
    # The member keeps the peer URLs that the cluster has for it. All that remain in `known` count as removed.
    members = [pb.Member(ID=own.ID, peerURLs=known.pop(own.ID, own).peerURLs)]
    roster = pb.Membership(members=members, removed=[known[id] for id in sorted(known)])
    # The members that only this entry removes are recorded with the time, by which they later decide whether they may
    # start (cluster/startup/lost_member.py).
    lost = sorted(known.keys() - memberships[0].removed.keys())
    roster.forced.extend([*memberships[0].roster.forced, *(pb.ForcedRemoval(ID=id, time_ms=time_ms) for id in lost)])
    last_term = found.terms[-1][1] if found.terms else found.prev[1]
    term, index = max(found.hard_state.term, last_term) + 1, found.last_index + 1
    data = encode(Configuration((own.ID,)), roster.SerializeToString())
    return HardState(term, own.ID, index), Entry(term, index, EntryKind.CONFIG, data)


def open_store(store: Path, found: Recovered) -> RocksEngine:
    """Open the store from which the member continues alone. Raises OSError.

    A snapshot that was received from a peer is installed first, if the log needs it. Otherwise this is the member's own
    store, which is moved back if it was set aside as damaged.
    """
    replacement.recover(store)
    snapshot = replacement.ready(store)
    if snapshot is not None and _is_needed(store, snapshot, found):
        replacement.install(store)
    elif found.prev[0] and damage.put_back(store):
        log.warn(f"--force-new-cluster: {damage.aside(store)} is moved back to {store}, because nothing replaced it")
    damage.verify(store)
    return RocksEngine(store)


def _is_needed(store: Path, snapshot: Contents, found: Recovered) -> bool:
    """Whether the received snapshot must replace the store: the log continues from that snapshot, and the store is
    missing, damaged, or older than the log's first entry."""
    terms = [found.prev[1], *(term for first, term in found.terms if first <= snapshot.index)]
    if not found.prev[0] <= snapshot.index <= found.last_index or terms[-1] != snapshot.term:
        return False
    if snapshot.index == found.prev[0] or damage.reported(store) or not exists(store / "CURRENT"):
        return True
    try:
        return inspect(store)[0].index < found.prev[0]
    except StoreDamaged:
        return True


def force(config: NodeConfig, wal: WriteAheadLog, found: Recovered, engine: RocksEngine) -> int:
    """Make this member the only one, or log why it can't be. Returns the exit code.

    This checks that the store and the log fit together, that the member was not removed, and that no other member runs.
    Then it commits the entry that removes the others. With a revision bump, it closes `engine` and replaces the store.
    """
    keyspace = Keyspace(engine, first_members(config))
    own = config.member_id
    applied = keyspace.applied[0]
    if not found.prev[0] <= applied <= found.last_index:
        kept = damage.aside(Path(config.store_dir))
        remedy = f". Its earlier store is in {kept}: put that in its place{access.where_to_act(kept)}. Then try again"
        log.error(
            f"--force-new-cluster: the store has applied up to entry {applied}, and the log holds {found.prev[0] + 1} "
            f"to {found.last_index}: one of the two is incomplete, so this member can't continue alone"
            + (remedy if exists(kept) else "")
        )
        return Exit.DAMAGED
    memberships = open_memberships(wal, found, keyspace)
    if own in memberships[0].removed:
        log.error("--force-new-cluster: this member was removed from the cluster")
        return Exit.REMOVED
    if [membership.configuration for membership in memberships] == [Configuration((own,))]:
        return 0
    if not found.last_index:
        log.warn("--force-new-cluster has no effect: the log of this member is empty")
        return 0
    peers = [member for membership in memberships for member in membership.roster.members if own != member.ID]
    others = {peer_address(url) for member in peers for url in member.peerURLs}
    time_ms = last_quorum.now_ms()  # the others were not lost if they have a leader after this moment
    if others and is_running(config.cluster_id, sorted(others), config):
        log.error(
            "--force-new-cluster: another member of this cluster is running. Remove this flag, or stop the others"
        )
        return Exit.USAGE
    log.warn("--force-new-cluster: all other members are removed. Never start them again with their old data")
    hard_state, entry = forced_entry(first_members(config).members[own], memberships, found, time_ms)
    if peers and config.force_new_cluster_bump_revision:
        engine.close()
        store = Path(config.store_dir)
        bump = config.force_new_cluster_bump_revision
        revision = revision_bump.prepare(store, _entries_after(wal, applied), entry, bump)
        revision_bump.commit(wal, found.hard_state, hard_state)
        revision_bump.finish(store, (entry.index, entry.term))
        log.warn(f"--force-new-cluster: continuing at revision {revision}, without history and with new lease IDs")
    else:
        wal.append(hard_state, [entry])
    return 0


def main(argv: list[str]) -> int:
    """Run the recovery process with the arguments (NODE_JSON). Returns the exit code."""
    config = enter(argv, "recovery")
    try:
        wal, found = WriteAheadLog.open(Path(config.wal_dir), cluster_id=config.cluster_id, member_id=config.member_id)
        with closing(wal):
            revision_bump.finish(Path(config.store_dir), found.prev)
            if not config.force_new_cluster:
                return 0
            with closing(open_store(Path(config.store_dir), found)) as engine:
                # This raises if the log was refused, unless it is intact.
                own_log = OwnLog(config.data_dir, wal.log_id, is_new=not found.last_index, is_forced=True)
                code = force(config, wal, found, engine)
                if not code:
                    own_log.forget_refusal()
                return code
    except revision_bump.TooLarge as too_large:
        log.error(f"--force-new-cluster-bump-revision: {too_large}")
        return Exit.USAGE
    except (Damaged, UnknownFormat, UnusableDataDir) as unusable:
        log.error(str(unusable))
        return Exit.DAMAGED
    except StoreDamaged as found_damage:
        what = f"the store in {config.store_dir} is damaged: {found_damage}"
        log.error(f"--force-new-cluster: {what}. {damage.remedy(config.data_dir, config.wal_dir)}")
        return Exit.DAMAGED
    except OSError as error:
        log.error(f"--force-new-cluster: {error}{access.explain(error)}")
        return exit_for(error)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
