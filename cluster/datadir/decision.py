"""Decides how a node starts, from the observation of its directories and from its settings.

docs/internals/startup.md shows the decision as a table, and tests/datadir/test_decision.py tries every combination
of the inputs. A start carries it out (cluster/startup/opening.py); the other commands only ask. Three things remain to
be found out afterwards, because they need other programs' data or other machines: whether etcd's files are complete
(etcd/etcd_data.py), whether a cluster runs (cluster/ipc/join.py), and whether the peers admit an empty log
(cluster/replica/identity/participation.py).

A member is *provisional* from its first start until its peers have admitted it and its cluster has begun. It has no
data of its own, so it can be discarded if the settings change (provisional.py). Pure.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from cluster.config.initial_cluster import Member, cluster_id
from cluster.config.node import NodeConfig
from cluster.datadir import files, ownership
from cluster.datadir.etcd.etcd_files import OWN_WAL_FILES
from cluster.datadir.files import Meaning
from cluster.datadir.member_file import Identity
from cluster.datadir.observation import Etcd, Observation, Stage, Wal
from cluster.datadir.ownership import Owner
from cluster.runtime.exits import Exit


class Action(Enum):
    FOUND = auto()
    """Begin with the identity that --initial-cluster gives."""
    JOIN = auto()
    """Get an identity from the running cluster."""
    IMPORT = auto()
    """Import etcd's data."""
    RESTORE = auto()
    """Restore --initial-backup, unless the cluster runs. This never founds an empty cluster."""
    CONTINUE = auto()
    """Run the member that the directory records."""
    REFUSE = auto()


class Discard(Enum):
    """Whether a provisional member is deleted before the node starts (discarding.py)."""

    NOTHING = auto()
    EVERYTHING = auto()
    IF_ADDED_AGAIN = auto()
    """Ask the running cluster, and replace the member if `member add` has since given its peer URL another identity, or
    `member update` has given its ID other peer URLs."""


class Decision(NamedTuple):
    action: Action
    reason: str
    code: Exit = Exit.USAGE
    """The exit code of a refusal."""
    owner: Owner | None = None
    """The member that the directory records, if the action is CONTINUE. None if `decide` got no settings."""
    discard: Discard = Discard.NOTHING


def decide(seen: Observation, config: NodeConfig | None) -> Decision:
    """How the node starts, and whether its provisional member is discarded first. `config` is None for a command that
    has no settings of a node; any member is then accepted."""
    may_be_replaced = seen.stage is Stage.COMPLETE and seen.is_provisional
    if may_be_replaced and config is not None and (replacement := _replacement(seen, config)):
        return replacement
    return decide_without_discarding(seen, config)


def decide_without_discarding(seen: Observation, config: NodeConfig | None) -> Decision:
    """How the node starts if no member is discarded: its provisional member stays, or has already been replaced."""
    if seen.failure is not None:
        return _refuse(seen.failure.code, str(seen.failure))
    if seen.stage is Stage.RESTORING:
        return _after_interrupted_restore(seen, config)
    if seen.identity is None:
        return _without_member(seen, config)
    return _with_member(seen, seen.identity, config)


def _refuse(code: Exit, reason: str) -> Decision:
    return Decision(Action.REFUSE, reason, code)


def _wants_backup(config: NodeConfig | None) -> bool:
    if config is None or config.address_conflict:
        return False
    return bool(config.initial_backup) and config.initial_cluster_state != "existing"


# ---- no member yet


def _after_interrupted_restore(seen: Observation, config: NodeConfig | None) -> Decision:
    """The decision for a directory with an interrupted restore.

    The node repeats a restore of --initial-backup by itself. It refuses to start after an operator's restore, which can
    be of another backup. If etcd's database is there, the decision is to import it, and the import checks that it may
    replace the interrupted restore.
    """
    if seen.etcd is Etcd.DATABASE:
        return Decision(Action.IMPORT, "the directory has etcd's database and an interrupted restore")
    # `has_mark`: the file `provisional` exists, which a node creates at its first start.
    if seen.has_mark and _wants_backup(config):
        return Decision(Action.RESTORE, "the restore of --initial-backup was interrupted")
    automatic = ", or start with the --initial-backup that began it" if seen.has_mark else ""
    return _refuse(Exit.DAMAGED, interrupted_restore(seen.data_dir) + automatic)


def interrupted_restore(data_dir: str) -> str:
    return f"a restore into {data_dir} was interrupted: repeat `kvorum snapshot restore`"


def _without_member(seen: Observation, config: NodeConfig | None) -> Decision:
    """The decision for a directory without member.json: refuse if it has content that suggests a mistake, import etcd's
    data if there is any, and otherwise join, restore or found a cluster, as the settings say."""
    if config is not None and config.initial_cluster_error and seen.etcd is not Etcd.DATABASE:
        return _refuse(Exit.USAGE, config.initial_cluster_error)  # deferred while the directory had a member
    # `wrong_path` is a hint at a nearby data directory that the operator may have meant.
    if refusal := _lost_member_file(seen):
        return refusal._replace(reason=f"{refusal.reason}. {seen.wrong_path}") if seen.wrong_path else refusal
    if seen.wrong_path:
        remedy = "Give the member's --data-dir. A new member needs an empty one, also without data that was set aside"
        return _refuse(Exit.USAGE, f"{seen.wrong_path}. {remedy}")
    if seen.etcd in (Etcd.WAL, Etcd.FILES):
        return Decision(Action.IMPORT, "there are files of etcd, but not its database")
    if seen.wal_content:
        return _refuse(
            Exit.DAMAGED,
            f"{seen.wal_dir} contains {seen.wal_content[0]!r}, but its member.json is missing in {seen.data_dir}",
        )
    if seen.content:
        problem = f"{seen.data_dir} is not empty and is not a data directory: it contains {seen.content[0]!r}"
        remedy = f"Move that away for the first start, unless it holds a member's data{seen.where_to_act}"
        return _refuse(Exit.USAGE, f"{problem}. {remedy}. Or give another --data-dir" if config else problem)
    if seen.etcd is Etcd.DATABASE:
        return Decision(Action.IMPORT, "the directory has etcd's database")
    if config is not None and config.initial_cluster_state == "existing":
        return Decision(Action.JOIN, "the directory is empty, and --initial-cluster-state is existing")
    if _wants_backup(config):
        return Decision(Action.RESTORE, "the directory is empty, and --initial-backup is set")
    return Decision(Action.FOUND, "the directory is empty")


def _lost_member_file(seen: Observation) -> Decision | None:
    """The refusal if the directories hold a member's data without its member.json; otherwise None."""
    if seen.has_segments and seen.is_wal_separate and not seen.content:
        problem = f"{seen.wal_dir} holds a member's WAL, but its member.json is missing: {seen.data_dir}"
        if seen.etcd in (Etcd.FILES, Etcd.DATABASE):
            return _refuse(
                Exit.UNAVAILABLE,
                f"{problem} has only etcd's data. To start from that, move {OWN_WAL_FILES.format(seen.wal_dir)}"
                f"{seen.where_to_act}. To keep the member's data, give the --data-dir that it had last",
            )
        return _refuse(
            Exit.UNAVAILABLE,
            f"{problem} is empty. Mount that file system, or give the --data-dir that the member had last",
        )
    if seen.has_segments or any(files.meaning(name) is Meaning.MEMBER_DATA for name in seen.content):
        problem = f"{seen.data_dir} holds a member's data, but its member.json is missing: its owner is unknown"
        remedy = (
            "If that file is lost and the other members serve, remove this one with `kvorumctl member remove` and add "
            "a new one with an empty directory"
        )
        return _refuse(Exit.DAMAGED, problem if seen.wrong_path else f"{problem}. {remedy}")
    return None


# ---- a member


def _with_member(seen: Observation, identity: Identity, config: NodeConfig | None) -> Decision:
    owner = None
    if config is not None:
        members = identity.members or _first_members(identity, config)
        if members is None:
            return _refuse(Exit.DAMAGED, _unknown_members(seen.data_dir, identity, config))
        owner = owner_of(identity, members, config)
        if reason := ownership.mismatch_reason(owner, config):
            return _refuse(Exit.DAMAGED, f"{seen.data_dir} {reason}")
    return _wrong_wal(seen, identity) or Decision(Action.CONTINUE, "the directory has a member", owner=owner)


def owner_of(identity: Identity, members: tuple[Member, ...], config: NodeConfig) -> Owner:
    return Owner(
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        name=identity.name,
        token=config.initial_cluster_token if identity.token is None else identity.token,
        joined=identity.joined,
        members=members,
        snapshot_id=identity.snapshot_id,
    )


def _first_members(identity: Identity, config: NodeConfig) -> tuple[Member, ...] | None:
    """The initial members for a directory of release 03e358d, which did not record them; None if the settings do not
    fit the directory.

    They are taken from the settings, once. With a wrong member list, this member could form a separate quorum. The
    recorded cluster ID is a hash of the members' IDs, so it can prove that the settings list the original members, or
    that this member was the only one.
    """
    if identity.cluster_id == config.cluster_id and identity.member_id in {member.id for member in config.members}:
        return config.members
    # The directory records no cluster token, so a token in the settings may belong to another cluster.
    has_token = ownership.is_explicit(config.initial_cluster_token)
    may_be_ours = not has_token and (config.name == identity.name or not config.peers)
    if identity.cluster_id == cluster_id([identity.member_id]) and may_be_ours:
        return (ownership.own_entry(config)._replace(id=identity.member_id),)
    return None


def _unknown_members(data_dir: str, identity: Identity, config: NodeConfig) -> str:
    reason = (
        f"{data_dir} belongs to cluster {identity.cluster_id:x} ({identity.name}), but the settings describe cluster "
        f"{config.cluster_id:x}. An older release wrote it and did not record the members. Give the --initial-cluster "
        "and the --initial-cluster-token that it ran with for one start, also with --force-new-cluster"
    )
    return f"{reason}. {config.initial_cluster_error}" if config.initial_cluster_error else reason


def _wrong_wal(seen: Observation, identity: Identity) -> Decision | None:
    """The refusal if the WAL is missing, or is not the one that the member has used with this directory; else None."""
    # FOREIGN: the member has used this WAL, but not with this data directory.
    if seen.wal is Wal.FOREIGN and identity.restored_wal_dir is not None and not (seen.is_admitted or seen.has_mark):
        return _refuse(
            Exit.DAMAGED,
            f"{seen.wal_dir} and {seen.data_dir} do not belong together: that WAL is older than the restore, which has "
            f"put its own into {seen.path_of(identity.restored_wal_dir)}. Give that --wal-dir, or restore "
            "again into two empty directories, with --data-dir and --wal-dir",
        )
    if seen.wal is Wal.FOREIGN:
        return _refuse(
            Exit.DAMAGED,
            f"{seen.wal_dir} and {seen.data_dir} do not belong together: that WAL was used with another data "
            "directory. Mount the file systems that this member had last, or give that --data-dir and --wal-dir. If "
            "one of the two is lost, remove the member with `kvorumctl member remove` and add a new one",
        )
    # The file system may be mounted late. Nothing may be created there: a new WAL would look like a lost one.
    if seen.wal is Wal.VACANT and seen.is_wal_separate and seen.is_admitted:
        return _refuse(
            Exit.UNAVAILABLE,
            f"member {identity.member_id:x} has already been bootstrapped, but {seen.wal_dir} is missing or empty. "
            "Mount its file system, or give the --wal-dir that the member had last. If the WAL is lost, remove the "
            "member with `kvorumctl member remove` and add a new one",
        )
    # Release 03e358d has neither log.json nor peers.json. If its store was never flushed, nothing else would notice a
    # missing WAL, and the member would serve without its data and its vote.
    if identity.members is None and seen.stage is Stage.COMPLETE and seen.has_store and not seen.has_segments:
        return _refuse(
            Exit.DAMAGED,
            f"{seen.wal_dir} contains no readable WAL, but an older release has run on {seen.data_dir}: start this "
            "member with the --wal-dir that it had last. If the WAL is lost, upgrade the other members, remove this "
            "one and add it again with an empty directory, or restore a snapshot",
        )
    return None


# ---- a provisional member


def _replacement(seen: Observation, config: NodeConfig) -> Decision | None:
    """The decision if the provisional member is to be discarded, because the settings no longer fit it or the cluster
    may have added the node again; None if the member stays."""
    identity = seen.identity
    if identity is None or identity.members is None or config.initial_cluster_error:
        return None
    if _is_outdated(seen, identity, config):
        emptied = Observation(seen.data_dir, seen.wal_dir, etcd=seen.etcd)
        return _without_member(emptied, config)._replace(discard=Discard.EVERYTHING)
    if config.initial_cluster_state == "existing":
        return Decision(Action.JOIN, "the member has never participated", discard=Discard.IF_ADDED_AGAIN)
    return None


def _is_outdated(seen: Observation, identity: Identity, config: NodeConfig) -> bool:
    """Whether the settings no longer fit the provisional member, so that the node starts as on an empty directory."""
    token = config.initial_cluster_token
    joins = config.initial_cluster_state == "existing"
    wants_new_cluster = ownership.is_explicit(token) and token != identity.token and not joins
    # Peers have refused or contacted the member, so its cluster is known to exist.
    knows_its_cluster = seen.is_refused or seen.was_contacted
    is_restored = seen.wal is Wal.RESTORED
    members = identity.members or ()
    if is_restored and not _wants_backup(config):  # the backup could not be restored again
        return wants_new_cluster and knows_its_cluster
    has_other_id = not joins and identity.member_id != config.member_id  # also after an attempt to join
    # The member began with peers, but the settings no longer have --initial-cluster.
    has_lost_its_list = len(members) > 1 and not config.peers and not config.initial_cluster_text
    if has_other_id and seen.is_refused and not has_lost_its_list:
        return True
    if identity.joined or has_lost_its_list:  # the settings do not say who the members are
        return wants_new_cluster
    own = next(member for member in members if member.id == identity.member_id)
    has_other_address = own.addresses != ownership.own_entry(config).addresses
    has_other_list = _addresses(members) != _addresses(config.members)
    if token != identity.token or has_other_id or has_other_address or has_other_list or seen.has_other_backup:
        return True
    # The identity is unchanged. An empty founder is still outdated if the settings now ask it to join or to restore.
    began_as_founder = not is_restored and not knows_its_cluster
    return began_as_founder and (joins or _wants_backup(config))


def _addresses(members: tuple[Member, ...]) -> set[tuple[str, ...]]:
    return {member.addresses for member in members}
