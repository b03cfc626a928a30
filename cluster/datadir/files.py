"""The one table of the files in a data directory. docs/internals/formats.md describes their content.

A new file needs a row here. The row says what the file means in a directory without a member, and which clean-up
removes it. An entry without a row suggests a wrong --data-dir, unless it is a *bystander*, such as a log or a
certificate, which is tolerated and never changed. etcd keeps its data in a subdirectory and ignores the rest, so
deployers put their own files there.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from cluster.config import data_names
from cluster.runtime import roster
from kvorum._shared.filesystem import is_dir, is_file
from storage.migrations import detection

MEMBER = detection.MEMBER
MEMBER_MIGRATING = detection.MEMBER_MIGRATING
MEMBER_RESTORING = "member.json.restoring"
PROVISIONAL = "provisional"
SUCCESSOR = "successor.json"
ADMITTED = "log.json"
REFUSED = "refused.json"
PEERS = "peers.json"
TOKENS = "tokens.json"
CONTACTS = "contacts.json"
ATTEMPTS = "attempts.json"
EPOCH = "epoch"
RECEIPT = "etcdutl.json"
ORIGIN = "origin.json"
FORCED = "forced.json"
RESERVE = "reserve"
ETCD_DATABASE = data_names.ETCD_DATABASE


class Meaning(Enum):
    """What a file says about a directory that has no member.json."""

    NOTHING = auto()
    """The file is ignored, so the directory still counts as empty."""
    NOT_EMPTY = auto()
    """The file keeps the directory from counting as empty, so no new member starts in it. A file of the table has this
    effect even if a setting, such as --log-outputs, names it."""
    MEMBER_DATA = auto()
    """The file is data of a member whose member.json is lost."""


class File(NamedTuple):
    """A row of the table of files.

    Attributes:
      is_record: the file is deleted when a member that has never participated is discarded (provisional.py).
      is_restored: the file is deleted when an incomplete restore is cleaned up (restore/target_dirs.py).

    Both clean-ups also empty the store and the WAL.
    """

    name: str
    meaning: Meaning
    is_record: bool = False
    is_restored: bool = False


FILES = (
    File("LOCK", Meaning.NOTHING),  # the supervisor's flock; LOCK.raft and so on are those of its processes
    File("lost+found", Meaning.NOTHING),
    # The identity (member_file.py). At most one of the first three counts, and a rename commits each step.
    File(MEMBER, Meaning.NOT_EMPTY),
    File(MEMBER_MIGRATING, Meaning.NOT_EMPTY),  # storage/migrations/driver.py
    File(MEMBER_RESTORING, Meaning.NOT_EMPTY),  # restore/target_dirs.py
    File(f"{MEMBER}.new", Meaning.NOTHING),
    File(f"{MEMBER_RESTORING}.new", Meaning.NOTHING),
    File(EPOCH, Meaning.MEMBER_DATA, is_restored=True),  # data_dir.py
    File(f"{EPOCH}.new", Meaning.NOTHING, is_restored=True),
    # Whether the member's peers have admitted it (provisional.py and own_log.py).
    File(PROVISIONAL, Meaning.NOTHING),
    File(SUCCESSOR, Meaning.NOTHING),
    File(ADMITTED, Meaning.NOT_EMPTY),
    # Kept when a member that was never admitted is discarded, until a later one is admitted.
    File(CONTACTS, Meaning.NOTHING),  # contacts.py
    File(ATTEMPTS, Meaning.NOTHING),  # attempts.py
    # What the member has recorded.
    File(TOKENS, Meaning.NOTHING, is_record=True),  # cluster/replica/identity/cluster_tokens.py
    File(PEERS, Meaning.MEMBER_DATA, is_record=True),  # peer_logs.py
    File("quorum.json", Meaning.NOTHING, is_record=True),  # cluster/runtime/last_quorum.py
    File(roster.FILE, Meaning.NOTHING, is_record=True),  # cluster/runtime/roster.py
    File(f"{roster.FILE}.new", Meaning.NOTHING),
    File(RESERVE, Meaning.NOT_EMPTY, is_record=True),  # cluster/apply/space/reserve_file.py
    File("pids.json", Meaning.NOT_EMPTY, is_record=True),
    File("kvorum-native.key", Meaning.NOTHING, is_record=True),  # cluster/startup/node_key.py
    File(REFUSED, Meaning.NOT_EMPTY, is_record=True),
    File(ORIGIN, Meaning.NOTHING, is_record=True, is_restored=True),  # origin.py
    File(FORCED, Meaning.NOTHING),  # cluster/startup/force_request.py
    File(f"{FORCED}.new", Meaning.NOTHING),
    File(RECEIPT, Meaning.NOTHING, is_restored=True),  # etcd/etcd_receipt.py
    # The data. An empty directory may be a mount point, and means nothing.
    File("wal", Meaning.MEMBER_DATA),
    File("store", Meaning.MEMBER_DATA),  # store.next and so on replace it (storage/snapshot/store_dir.py)
    File("member", Meaning.NOT_EMPTY),  # etcd's (etcd/etcd_files.py)
)
_BY_NAME = {file.name: file for file in FILES}

_OF_DEPLOYERS = frozenset(
    (
        *("config", "name", "reset-flag"),  # k3s and RKE2
        *("member_id", "new_member_envs"),  # Bitnami
        "fixtures",  # etcd's certificates for --auto-tls
        "nohup.out",
    )
)
_BYSTANDER_SUFFIXES = (
    ".conf",
    ".env",
    ".json",
    ".toml",
    ".yaml",
    ".yml",
    ".crt",
    ".key",
    ".pem",
    ".pub",
    ".log",
    ".pid",
)
_WITH_VARIANTS = tuple(f"{file.name}." for file in FILES if file.meaning is not Meaning.NOTHING or file.name == "LOCK")


def meaning(name: str, named_entries: Collection[str] = ()) -> Meaning:
    """What an entry with this name says about a directory without member.json. `named_entries` are the entries that the
    settings refer to, such as a log file.

    Hidden files are ignored, because the data directory can be a user's home directory.
    """
    if name in _BY_NAME:
        return _BY_NAME[name].meaning
    if name.startswith(_WITH_VARIANTS):
        return Meaning.NOT_EMPTY
    if name in _OF_DEPLOYERS or name in named_entries or name.startswith(".") or name.endswith(_BYSTANDER_SUFFIXES):
        return Meaning.NOTHING
    return Meaning.NOT_EMPTY


def entries(directory: Path) -> set[str]:
    """The names in the directory of a WAL or a store, without those that FILES marks as Meaning.NOTHING, such as
    lost+found. Empty if the directory is missing. Raises OSError."""
    if not is_dir(directory):
        return set()
    return set(os.listdir(directory)) - {file.name for file in FILES if file.meaning is Meaning.NOTHING}


def has_member(directory: str | Path) -> bool:
    """Whether a node or a restore has made this the directory of a member, or has begun to."""
    names = (MEMBER, MEMBER_MIGRATING, MEMBER_RESTORING)
    return any(os.path.exists(os.path.join(directory, name)) for name in names)


def database_may_exist(database: Path) -> bool:
    """Whether etcd's database file `database` exists, or may exist in a data directory that this user cannot search."""
    try:
        return is_file(database)
    except PermissionError:
        return os.path.isdir(database.parents[2])


def is_vacant(path: str) -> bool:
    """Whether `path` is missing or an empty directory, as it is before its file system is mounted."""
    try:
        return not os.listdir(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
