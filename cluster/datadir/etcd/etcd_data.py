"""The rule for etcd's data in a node's directories: it is what the member has imported, or it is imported now, or the
node refuses to start and names the remedy.

    no member yet   a single member, or a restore of etcdutl, stopped and complete ──▶ imported (restore/from_etcd.py)
                    anything else                                                  ──▶ refused
    a member        the data in its receipt (etcd_receipt.py), or an empty etcd    ──▶ starts
                    anything else                                                  ──▶ refused

The *receipt* is a file in which a member records which data of etcd it has imported or replaced.

The databases of a larger cluster's members differ, and all must import the same one, so that takes an operator. An
explicit restore beside etcd's files replaces their data, and therefore enters it into the receipt too. It is refused
if its source lacks a write that this member of etcd may have acknowledged, or if those files cannot be read. So a
source that every member accepts has every acknowledged write.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address
from cluster.datadir import access, places
from cluster.datadir.etcd import etcd_files, etcd_receipt, import_command
from cluster.datadir.etcd.etcd_files import DATABASE, Files, Refused
from cluster.datadir.etcd.etcd_receipt import EMPTY, UNREADABLE, Data, Receipt
from cluster.datadir.files import database_may_exist
from cluster.datadir.ownership import Owner
from cluster.runtime import log
from storage.log.configuration import MEMBERS_MAX

if TYPE_CHECKING:
    from cluster.datadir.etcd.etcd_state import State
    from kvorum._shared.bbolt import Database


# ---- before an import


def adoptable(config: NodeConfig, state: State | None = None) -> Owner:
    """Check that etcd's files in the data directory can be imported automatically, and return the identity of their
    member. `state` is theirs, if it has been read already. Raises Refused, with the remedy, and OSError."""
    data = Path(config.data_dir)
    files = etcd_files.find(data / DATABASE, config.wal_dir)
    state = state or _stopped_state(files)
    if not import_command.has_peers(state):  # otherwise another member's database may have what this one lacks
        _check_complete(files, state)
    if not state.has_wal:
        reason = "its WAL is missing or incomplete. If etcd ran with --wal-dir, give the same"
    elif state.member_id not in state.members:  # its data is outdated, and must not become a second cluster
        raise Refused(
            f"{data} holds the data of a member that etcd has removed from its cluster, or had not added yet. Import "
            f"the data of another member instead. To start without this data, {_start_without(files, config)}"
        )
    elif obstacles := list(_obstacles(state)):
        reason = ", and ".join(obstacles)
    elif config.peers and not state.is_restore:  # it would serve old data beside the cluster that it is to join
        raise Refused(
            f"{data} holds the data of an etcd with a single member, but --initial-cluster has others. To import it, "
            f"list only this member. To start without it, {_start_without(files, config)}"
        )
    elif places.is_lost_with_container(data):
        raise Refused(f"only {data}/member is on a volume. Mount one at {data}, with `member` in it")
    else:
        try:
            return _owner(state, config)
        except ConfigError as error:
            reason = str(error)
    raise Refused(import_needed(data, reason, config, state))


def _obstacles(state: State) -> Iterator[str]:
    """Yield each reason in etcd's data why an import takes an operator."""
    if len(state.members) > 1 and not state.is_restore:
        yield "it is not the only member of its cluster"
    if state.has_v2_keys:
        yield "it has keys of the v2 API, which an import leaves behind"
    if len(state.members) > MEMBERS_MAX:
        yield f"it has {len(state.members)} members; a cluster has at most {MEMBERS_MAX}"


@contextlib.contextmanager
def checked_source(database: Path, wal_dir: str) -> Iterator[None]:
    """Guard an explicit import: if `database` is in a directory of etcd, check that it is complete, and lock etcd out
    for the block. Raises Refused and OSError."""
    database = database.resolve()
    if database.parts[-2:] != ("snap", "db"):
        yield
        return
    files = etcd_files.find(database, "")
    with files.locked():
        files = files if files.wal else etcd_files.find(database, wal_dir)
        state = _stopped_state(files)
        _check_complete(files, state)
        if not state.has_wal:
            log.warn(f"etcd's WAL for {database} was not found. If etcd was killed, its latest writes may be missing")
        yield


def check_not_older(source: Database, name: str, config: NodeConfig) -> None:
    """Guard an explicit import: check that `source`, the database in the file `name`, has every write of the etcd whose
    data it replaces. Raises Refused, OSError, and Damaged for the source."""
    from cluster.datadir.etcd import etcd_history
    from kvorum._shared.bbolt import Damaged

    for database in _databases(config, places.alternatives(Path(config.data_dir), config.name)):
        if database.resolve() == Path(name).resolve():
            continue
        try:
            files = etcd_files.find(database, config.wal_dir)
            shortfall = _shortfall(source, files)
        except PermissionError as error:
            raise Refused(
                f"cannot tell whether {name} has all writes of the etcd in {database.parents[1]}: {error}. Let this "
                f"user read etcd's files, or move {access.away(_unreadable(database))}{access.where_to_act(database)}"
            ) from error
        except Damaged as damage:
            etcd_history.revision(source)  # raises if the damage is the source's
            raise Refused(
                f"cannot tell whether {name} has all writes of the etcd in {database.parents[1]}, whose files are "
                f"damaged: {damage}. To restore it anyway, {_set_aside(name, files, config)}"
            ) from damage
        if shortfall:
            raise Refused(_not_replaceable(name, shortfall, files, config))


def _unreadable(database: Path) -> Path:
    """The directory to move away if this user cannot read etcd's database or WAL: `member`, or its parent if even that
    cannot be searched."""
    member = database.parents[1]
    return member if os.path.isdir(member) else member.parent


def _shortfall(source: Database, files: Files) -> str:
    """Why `source` lacks a write that the member with these files may have acknowledged, and which file to take
    instead; "" if it lacks none. Raises Refused while etcd runs, Damaged and OSError."""
    from cluster.datadir.etcd import etcd_history, etcd_state  # loads protobuf
    from kvorum._shared.backup import snapshot_file

    with files.locked() as file:
        own = snapshot_file.database(file)
        if difference := etcd_history.difference(source, own):
            return (
                f"{difference}. Take etcd's {DATABASE} instead, from the member whose node prints the highest index if "
                "there are several"
            )
        # Revisions do not show leases, users, or writes that only the WAL has.
        state = etcd_state.read(files, own)
        if etcd_state.is_empty(state, own):
            return ""
        if not state.has_wal:
            log.warn(f"etcd's WAL for {files.database} was not found, so only the keys were compared")
            return ""
        if etcd_history.shares_log(source, own):
            with_source = etcd_state.read(files, source)
        elif etcd_history.revision(source) == etcd_history.revision(own):
            with_source = state  # it lacks the same writes
        else:  # a cluster that has imported or restored this data has gone on from it
            return ""
        if not with_source.needed:
            if with_source.missing:
                log.warn(
                    f"{with_source.missing} in etcd's WAL is left out, because this member has not acknowledged it. "
                    "Start the nodes only when every member has accepted the same file"
                )
            return ""
        if not state.needed and etcd_state.content_id(source) == etcd_state.content_id(own):
            return ""  # only its index is lower, as after a restore
    catch_up = f". If there is none: {import_command.catch_up(state)}" if state.needed else ""
    return (
        f"is older: it lacks {with_source.missing}, which etcd may have acknowledged. Take the {DATABASE} of a member "
        f"whose node prints an index of at least {with_source.needed}{catch_up}"
    )


def _not_replaceable(name: str, shortfall: str, files: Files, config: NodeConfig) -> str:
    """The refusal for the file `name`, which has this `shortfall` against etcd's files."""
    member = files.database.parents[1]
    return (
        f"{name} cannot replace the data of the etcd in {member}, because it {shortfall}. All members need the same "
        f"file: where a restore has succeeded, move {_own_files(member, config)}, and repeat it. To restore this file "
        f"anyway, and lose etcd's other writes, {_set_aside(name, files, config)}"
    )


def _set_aside(name: str, files: Files, config: NodeConfig) -> str:
    """The advice that lets the file `name` be restored without a comparison with etcd's files."""
    is_among_them = Path(name).resolve().is_relative_to(files.database.parents[1].resolve())
    return f"{'keep it elsewhere, and ' if is_among_them else ''}{_start_without(files, config)}"


def _stopped_state(files: Files) -> State:
    """Read the state of etcd's files. Raises Refused if they are in use or damaged."""
    from cluster.datadir.etcd import etcd_state  # loads protobuf
    from kvorum._shared.backup import snapshot_file
    from kvorum._shared.bbolt import Damaged

    try:
        with files.locked() as file:
            database = snapshot_file.database(file)
            try:
                return etcd_state.read(files, database)
            except Damaged as damage:
                raise Refused(f"{_holder(files)} that is damaged: {damage}. {_discard(files)}") from damage
    except Damaged as damage:
        remedy = f"Restore a snapshot, but first move `member` out of {files.database.parents[2]}"
        raise Refused(
            f"{_holder(files)} whose database is damaged: {damage}. {remedy}{access.where_to_act(files.database)}"
        ) from damage


def _check_complete(files: Files, state: State) -> None:
    """Raise Refused if the WAL has a change that the database lacks."""
    if state.missing:
        raise Refused(
            f"{_holder(files)} whose WAL is ahead of its database: {files.database} lacks {state.missing}, which etcd "
            f"may have acknowledged. {import_command.catch_up(state)}. Then try again. {_discard(files)}"
        )


def _holder(files: Files) -> str:
    return f"{files.database.parents[1]} holds the data of an etcd"


def _discard(files: Files) -> str:
    """The remedy that imports the database alone, without the writes that only the WAL has."""
    return (
        f"If etcd can no longer run, copy {files.database} to another directory, and move `member` out of "
        f"{files.database.parents[2]}{access.where_to_act(files.database)}. `kvorum snapshot restore "
        "--skip-hash-check` accepts that copy, which can lack the latest writes"
    )


def _owner(state: State, config: NodeConfig) -> Owner:
    """The identity that the imported member gets from etcd's state. Raises ConfigError for an unusable peer URL."""
    named = {id: (name or config.name, urls) for id, (name, urls) in state.members.items()}
    return Owner(
        cluster_id=state.cluster_id,
        member_id=state.member_id,
        name=named[state.member_id][0],
        token=config.initial_cluster_token,  # etcd does not record its own
        joined=False,
        members=tuple(sorted(Member.at(id, name, map(peer_address, urls)) for id, (name, urls) in named.items())),
        snapshot_id=1,  # a placeholder until the import; 0 would mean that the member was not restored
    )


def import_needed(directory: Path, reason: str, config: NodeConfig, state: State | None = None) -> str:
    """The error message for data of etcd that is not imported automatically because of `reason`. It ends with the
    command by which the operator can import it."""
    remedy = import_command.remedy(config, next(_databases(config), None), state)
    return f"{directory} holds the data of an etcd that is not imported automatically: {reason}. {remedy}"


def _start_without(files: Files, config: NodeConfig) -> str:
    """The advice on which of etcd's files to move away, so that the node starts empty instead of importing them."""
    data = files.database.parents[2]
    wal = Path(config.wal_dir)
    moved = f"`member` out of {data}"
    if not wal.is_relative_to(data / "member") and any(path.parent == wal for path in files.wal):
        moved += f", and etcd's files out of {wal}"
    return f"move {moved}{access.where_to_act(data, wal)}"


def record_replaced(config: NodeConfig) -> None:
    """Record in the receipt which data of etcd, if any, a restore replaces, so that later starts accept those files.
    Call this before the restore is committed. Raises OSError."""
    databases = _databases(config, places.alternatives(Path(config.data_dir), config.name))
    if present := [_identify(database, config, None) for database in databases]:
        etcd_receipt.save(config.data_dir, present)


# ---- beside a member


def check_known(config: NodeConfig, others: Sequence[Path] = (), *, may_lack_receipt: bool) -> None:
    """Check that the directories `others` have no unknown data of etcd. If `others` is empty, check the member's own
    directories instead. Raises Refused and OSError.

    Data is known if the member has imported or replaced it. An empty database is accepted too.

    `may_lack_receipt` says that an earlier release, which wrote no receipt, has restored the member.
    """
    databases = _in(others) if others else _databases(config)
    for database in databases:
        receipt = etcd_receipt.load(config.data_dir)
        data = _accepted(database, config, receipt, may_lack_receipt=may_lack_receipt)
        if data.content == UNREADABLE:
            log.warn(f"etcd's files in {database.parents[1]} are ignored: cannot read them")
        elif receipt is None and data.content != EMPTY:
            log.warn(f"etcd's files in {database.parents[1]} are ignored: this member was restored beside them")


def renew_receipt(config: NodeConfig, *, may_lack_receipt: bool) -> None:
    """Update the receipt with the present sizes and times of the etcd files that it accepts, so that the next start
    need not read their content again. Raises OSError.

    `may_lack_receipt` says that an earlier release, which wrote no receipt, has restored the member. Its receipt is
    then created.
    """
    receipt = etcd_receipt.load(config.data_dir)
    present = []
    for database in _databases(config, places.alternatives(Path(config.data_dir), config.name)):
        with contextlib.suppress(Refused):  # in a directory that the settings do not name
            present.append(_accepted(database, config, receipt, may_lack_receipt=may_lack_receipt))
    if receipt is None:
        if present:
            etcd_receipt.save(config.data_dir, present)
    elif not receipt.has_times or not set(present) <= set(receipt.known):
        # Keep the records of data that is not here now.
        absent = [known for known in receipt.known if known.content not in {data.content for data in present}]
        etcd_receipt.save(config.data_dir, present + absent)


def _accepted(database: Path, config: NodeConfig, receipt: Receipt | None, *, may_lack_receipt: bool) -> Data:
    """Identify the data in this etcd database, and check that the member may start beside it.

    An empty database is accepted, and so is data that the member has imported or replaced. Raises Refused for other
    data, and while etcd runs. Raises OSError.
    """
    with contextlib.suppress(PermissionError), Files(database, ()).locked():  # refuses while etcd runs
        pass
    data = _identify(database, config, receipt)
    if receipt is not None:
        is_known = receipt.covers(data)
    else:
        # Without a usable receipt, only a member that an earlier release has restored accepts etcd's data. It goes by
        # times instead of content, and gives unreadable files the benefit of the doubt.
        has_old_receipt = os.path.exists(os.path.join(config.data_dir, etcd_receipt.NAME))  # also after a rollback
        is_known = (may_lack_receipt or has_old_receipt) and (
            data.content == UNREADABLE
            or not etcd_receipt.is_newer_than_release(config.data_dir, etcd_files.find(database, config.wal_dir), data)
        )
    if not is_known and data.content != EMPTY:
        raise Refused(_two_stores(database.parents[1], data, config))
    return data


def _identify(database: Path, config: NodeConfig, receipt: Receipt | None) -> Data:
    try:
        return etcd_receipt.identify(etcd_files.find(database, config.wal_dir), receipt)
    except PermissionError:
        return Data(UNREADABLE)


def _two_stores(directory: Path, found: Data, config: NodeConfig) -> str:
    """The refusal for a member that has other data than etcd's files beside it.

    `directory` is etcd's folder `member`. The member's WAL can be in it, if --wal-dir names etcd's default.
    """
    data = Path(config.data_dir)
    wal = Path(config.wal_dir)
    own = _own_files(directory, config)
    etcds = access.away(directory / "snap" if wal.is_relative_to(directory) else directory)
    where = access.where_to_act(directory, data, wal)
    if found.content == UNREADABLE:
        return (
            f"cannot read etcd's files in {directory}, so they may be newer than this member's data in {data}. Let "
            f"this user read them, or move {etcds}{where}"
        )
    what = "etcdutl has restored a snapshot into" if found.restored_at else "etcd has written data to"
    return (
        f"{what} {directory}, but this member has other data in {data}. To start from etcd's data, move {own}. To "
        f"keep the member's data, move {etcds}{where}"
    )


def _own_files(directory: Path, config: NodeConfig) -> str:
    """The words that follow "move" in advice to take away the member's data, but not etcd's folder `directory`."""
    data = Path(config.data_dir)
    wal = Path(config.wal_dir)
    own = f"everything but `member` out of {data}" if directory.parent == data else access.away(data)
    if wal.is_relative_to(directory) or not wal.is_relative_to(data):
        own += f", and {etcd_files.OWN_WAL_FILES.format(wal)}"
    return own


def _databases(config: NodeConfig, others: Iterable[Path] = ()) -> Iterator[Path]:
    """The paths of etcd's databases in the node's directories and in `others`. --wal-dir is searched too, because it
    may name etcd's data directory, or the directory member/wal in it."""
    wal = Path(config.wal_dir)
    own = [directory for directory in (Path(config.data_dir), wal) if os.path.isdir(directory / "member")]
    above = [wal.parents[1]] if wal.parent.name == "member" else []
    return _in([*own, *above, *others])


def _in(directories: Iterable[Path]) -> Iterator[Path]:
    return filter(database_may_exist, (directory / DATABASE for directory in dict.fromkeys(directories)))
