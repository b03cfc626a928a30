"""Observes a data directory and its WAL: all that decision.py needs to know. It writes nothing and takes no lock.

For an admitted member it reads only small files and one header, so an ordinary start loads neither the C library nor
RocksDB.

A new member is *provisional* until its peers have *admitted* it and its cluster has begun (provisional.py). They may
instead *refuse* it, for example because they know that it has lost an earlier log. The file `provisional` is called the
*mark*. The file log.json records the admission, with the random ID of the member's WAL.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from cluster.config.node import NodeConfig
from cluster.datadir import access, files, member_file, origin, wrong_path
from cluster.datadir.etcd import etcd_files
from cluster.datadir.files import Meaning
from cluster.datadir.member_file import Identity
from cluster.datadir.unusable import UnusableDataDir, cannot_use
from kvorum._shared.filesystem import exists, is_dir
from storage import proposal_format
from storage.log.entry import RESTORED, EntryKind
from storage.migrations import detection


class Stage(Enum):
    """How far the directory is set up, as the present name of its member.json shows."""

    NONE = auto()
    RESTORING = auto()
    MIGRATING = auto()
    COMPLETE = auto()


class Wal(Enum):
    """The state of the member's WAL."""

    VACANT = auto()
    """The WAL's directory is missing or empty, as it is before its file system is mounted."""
    NO_SEGMENTS = auto()
    UNUSED = auto()
    """The WAL exists, but the member has neither voted nor received an entry with it."""
    RESTORED = auto()
    """The WAL is as the restore of a backup created it: the member has neither voted nor received an entry since."""
    USED = auto()
    """The WAL has a vote or an entry. That is assumed without a search if log.json has the WAL's ID. It is also assumed
    if nothing marks the member as admitted, provisional or refused."""
    FOREIGN = auto()
    """The member has used the WAL, but not with this data directory."""


class Etcd(Enum):
    """Which files of etcd the node's directories have."""

    NONE = auto()
    WAL = auto()
    """Only the WAL's directory has files of etcd."""
    FILES = auto()
    """The data directory has files of etcd, but no database."""
    DATABASE = auto()


class Observation(NamedTuple):
    data_dir: str
    wal_dir: str
    stage: Stage = Stage.NONE
    identity: Identity | None = None
    """The content of member.json, under any of its names. None only in the stage NONE."""
    has_mark: bool = False
    """Whether the file `provisional` exists. A first start creates it, and it is removed once the member is admitted
    and its cluster has begun."""
    is_refused: bool = False
    is_admitted: bool = False
    has_store: bool = False
    wal: Wal = Wal.VACANT
    etcd: Etcd = Etcd.NONE
    was_contacted: bool = False
    """Whether a member with data has contacted this provisional one, and may still admit it
    (cluster/replica/identity/lookout.py)."""
    has_other_backup: bool = False
    """Whether the settings now name a different --initial-backup, or a different point in that backup, from the one
    that this provisional member has restored."""
    content: tuple[str, ...] = ()
    """The entries that keep the data directory from being empty, apart from etcd's. Set only if there is no member."""
    wal_content: tuple[str, ...] = ()
    """The entries that keep the WAL's directory from being empty, apart from etcd's. Set only if there is no member."""
    where_to_act: str = ""
    """The text to append to advice that moves files, which names the volume if the node runs in a container
    (access.py). Set only if there is no member."""
    wrong_path: str = ""
    """A hint at a nearby data directory that the operator may have meant (wrong_path.py). Set only with `content`."""
    failure: UnusableDataDir | None = None
    """The error if something could not be read. The other fields are then unknown."""

    def path_of(self, name: str) -> str:
        """The path of `name`, which is absolute or relative to the data directory."""
        return os.path.join(self.data_dir, name)

    @property
    def is_wal_separate(self) -> bool:
        return not Path(self.wal_dir).is_relative_to(self.data_dir)

    @property
    def has_segments(self) -> bool:
        return self.wal not in (Wal.VACANT, Wal.NO_SEGMENTS)

    @property
    def is_provisional(self) -> bool:
        """Whether the member has never participated. The file `provisional`, the absence of log.json and the WAL must
        all agree on that (provisional.py)."""
        is_marked = self.has_mark or self.is_refused
        return is_marked and not self.is_admitted and self.wal not in (Wal.USED, Wal.FOREIGN)


def observe(data_dir: str, wal_dir: str, named_entries: Collection[str] = ()) -> Observation:
    """Inspect the two directories. A read error is returned in `failure`. `named_entries` are the entries of the data
    directory that the settings refer to."""
    try:
        return _observe(Observation(data_dir, wal_dir), named_entries)
    except UnusableDataDir as unusable:
        return Observation(data_dir, wal_dir, failure=unusable)
    except OSError as error:
        failure = cannot_use(error.filename or data_dir, error)
        failure.__cause__ = error
        return Observation(data_dir, wal_dir, failure=failure)


def observe_node(config: NodeConfig) -> Observation:
    seen = observe(config.data_dir, config.wal_dir, config.named_entries)
    if seen.is_provisional and seen.wal is Wal.RESTORED and config.initial_backup:
        return seen._replace(has_other_backup=not origin.matches(config))
    return seen


def _observe(seen: Observation, named_entries: Collection[str]) -> Observation:
    data = Path(seen.data_dir)
    wal = Path(seen.wal_dir)
    stage, identity = recorded_identity(seen.data_dir)
    seen = seen._replace(
        stage=stage,
        identity=identity,
        has_mark=os.path.exists(data / files.PROVISIONAL),
        is_refused=os.path.exists(data / files.REFUSED),
        is_admitted=os.path.exists(data / files.ADMITTED),
        has_store=os.path.exists(data / "store/CURRENT"),
    )
    seen = seen._replace(wal=_wal(seen), etcd=_etcd(data, wal))
    if identity is not None:
        return seen._replace(was_contacted=seen.is_provisional and _lists_itself(data, identity))
    wal_content = files.entries(wal) - etcd_files.entries(wal)
    content = _content(data, wal, named_entries)
    return seen._replace(
        content=content,
        wrong_path=wrong_path.explain(data) if content else "",
        wal_content=tuple(sorted(wal_content)),
        where_to_act=access.where_to_act(data, wal),
    )


def recorded_identity(data_dir: str) -> tuple[Stage, Identity | None]:
    """The directory's stage, and the identity in member.json under any of that file's names. Raises UnusableDataDir."""
    names = {
        Stage.MIGRATING: files.MEMBER_MIGRATING,
        Stage.COMPLETE: files.MEMBER,
        Stage.RESTORING: files.MEMBER_RESTORING,
    }
    for stage, name in names.items():
        if identity := member_file.read(data_dir, name):
            return stage, identity
    return Stage.NONE, None


def _lists_itself(data: Path, identity: Identity) -> bool:
    """Whether peers.json lists the member itself, which records that a member with data has contacted it. A damaged
    file counts, so that it stays for the raft process to report."""
    try:
        return f"{identity.member_id:x}" in json.loads((data / files.PEERS).read_bytes())
    except FileNotFoundError:
        return False
    except ValueError, TypeError:
        return True


def _etcd(data: Path, wal: Path) -> Etcd:
    if os.path.isdir(data / "member") and files.database_may_exist(data / files.ETCD_DATABASE):
        return Etcd.DATABASE
    if etcd_files.entries(data):
        return Etcd.FILES
    return Etcd.WAL if etcd_files.entries(wal) else Etcd.NONE


def _content(data: Path, wal: Path, named_entries: Collection[str]) -> tuple[str, ...]:
    """The names that keep a data directory without a member from counting as empty. Left out are etcd's files, the
    WAL's directory, an empty store, and what files.py tolerates."""
    if not is_dir(data):
        return ()
    names = set(os.listdir(data)) - etcd_files.entries(data)
    if os.path.isfile(data / files.ETCD_DATABASE):  # so it is no mistaken directory, whatever else it has
        named_entries = names
    if wal.is_relative_to(data):
        names = names.difference(wal.relative_to(data).parts[:1])
    for name in ("store", "wal"):
        if is_dir(data / name) and not files.entries(data / name):
            names = names - {name}
    if _has_no_epochs(data):  # a first start ended before member.json
        names = names - {files.EPOCH}
    return tuple(sorted(name for name in names if files.meaning(name, named_entries) is not Meaning.NOTHING))


def _has_no_epochs(data: Path) -> bool:
    """Whether the file `epoch` shows that no process of a node has ever run here."""
    return exists(data / files.EPOCH) and (data / files.EPOCH).read_bytes() == b"0\n"


def _wal(seen: Observation) -> Wal:
    """The state of the WAL, judged by its segments and by the data directory's marker files, as `seen` has them."""
    wal = Path(seen.wal_dir)
    if files.is_vacant(seen.wal_dir):
        return Wal.VACANT
    if not detection.segments(wal):
        return Wal.NO_SEGMENTS
    if seen.is_admitted:
        return _admitted_wal(seen)
    # No node has run in this restored directory, so a WAL with further entries was written with another one.
    is_restored = seen.identity is not None and seen.identity.restored_wal_dir is not None
    if is_restored and _has_no_epochs(Path(seen.data_dir)) and _is_longer_than_restored(wal):
        return Wal.FOREIGN
    if not seen.has_mark and not seen.is_refused:
        return Wal.USED
    state = _use_of(wal)
    # The mark is removed in the turn after the admission, before the member can propose anything.
    if state is Wal.USED and seen.has_mark and seen.identity and _has_served(wal, seen.identity.member_id):
        return Wal.FOREIGN
    return state


def _admitted_wal(seen: Observation) -> Wal:
    """The state of an admitted member's WAL: USED if it has the ID that log.json records. A WAL with another ID is
    FOREIGN if it has a vote or an entry, and else UNUSED or RESTORED.

    A damaged log.json or WAL counts as USED, because the raft process reports either with its remedy.
    """
    wal = Path(seen.wal_dir)
    try:
        admitted_id = int(json.loads(Path(seen.data_dir, files.ADMITTED).read_bytes())["log_id"], 16)
    except ValueError, KeyError, TypeError:
        return Wal.USED
    if detection.claimed_log_id(wal) in (None, admitted_id):
        return Wal.USED
    from native.segments import Segment, walk

    if not all(isinstance(segment, Segment) for segment in walk(wal)):
        return Wal.USED
    state = _use_of(wal)
    return Wal.FOREIGN if state is Wal.USED else state


def _use_of(wal: Path) -> Wal:
    """Whether the WAL is UNUSED, RESTORED or USED, judged by its segments. A vote or an entry would have raised the
    term. A damaged WAL may have had either, and so counts as USED."""
    from native.segments import Segment, walk

    starts = set()
    for segment in walk(wal):
        if not isinstance(segment, Segment):
            return Wal.USED
        start = segment.header.prev
        term, vote, _ = segment.hard
        if start not in ((0, 0), RESTORED) or segment.last != start or term != start[1] or vote:
            return Wal.USED
        starts.add(start)
    return Wal.RESTORED if RESTORED in starts else Wal.UNUSED


def _is_longer_than_restored(wal: Path) -> bool:
    """Whether the WAL has more entries than a restore can leave. One entry is allowed, which --force-new-cluster adds
    before any process of the node runs."""
    from native.segments import Segment, walk

    return any(isinstance(segment, Segment) and segment.last[0] > RESTORED[0] + 1 for segment in walk(wal))


def _has_served(wal: Path, member_id: int) -> bool:
    """Whether the WAL shows that the member has served: it has a proposal of this member, or a snapshot or a compaction
    has removed its first entries."""
    from native.segments import dump

    for record in dump(wal):
        if record.type == "snapshot" or (record.type == "header" and record.fields["prev index"] > RESTORED[0]):
            return True
        is_proposal = record.type == "entry" and record.fields["kind"] == EntryKind.NORMAL and bool(record.data)
        if is_proposal and proposal_format.proposer_of(record.data) == member_id:
            return True
    return False
