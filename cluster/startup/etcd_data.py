"""Recognises etcd's data files, and builds the command that imports them.

    DATA-DIR/member/snap/db                the keyspace, which `kvorum snapshot restore` reads
    DATA-DIR/member/wal/SEQ-INDEX.wal      etcd's WAL; with --wal-dir, the files are directly in that directory

kvorum uses none of these names. So the import goes into the same directories, the node's settings stay as they
are, and etcd's files are never changed.

What `etcdutl snapshot restore` has written is imported without a command (cluster/cli/restore/from_etcdutl.py). A
restore script may later replace only DATA-DIR/member, and the node must not then serve its earlier data as if that were
the restored one. The snapshot can be the same, so the receipt DATA-DIR/etcdutl.json identifies the database that is
known by its modification time. The receipt has that time as its content and as its own modification time. If those two
differ, the directory was copied without its times, which then show nothing.
"""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address
from cluster.startup.ownership import Owner, own_entry
from kvorum._files import sync_dir
from storage.log.configuration import MEMBERS_MAX
from storage.migrations.detection import MEMBER

if TYPE_CHECKING:
    from cluster.startup.etcdutl import Restored

DATABASE = "member/snap/db"
RECEIPT = "etcdutl.json"
_WAL_FILE = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal(\.broken)?")
_PREALLOCATED = {"0.tmp", "1.tmp"}


def entries(directory: Path) -> set[str]:
    """The names in `directory` that are etcd's. Raises OSError."""
    names = os.listdir(directory) if directory.is_dir() else []
    found = set(filter(_WAL_FILE.fullmatch, names))
    if found:
        found |= _PREALLOCATED.intersection(names)
    if any(os.path.isdir(directory / "member" / part) for part in ("snap", "wal")):
        found.add("member")
    return found


def restored(data_dir: str, wal_dir: str) -> Restored | None:
    """What etcdutl has restored into these directories, unless etcd has continued from it. `wal_dir` can be "".
    Raises OSError."""
    data = Path(data_dir)
    if not (data / DATABASE).is_file():
        return None
    from cluster.startup import etcdutl  # loads protobuf

    separate = _wal_files(Path(wal_dir)) if wal_dir else []
    return etcdutl.read(data / DATABASE, separate or _wal_files(data / "member/wal"))


def _wal_files(directory: Path) -> list[Path]:
    return [directory / name for name in entries(directory) if _WAL_FILE.fullmatch(name)]


def owner(found: Restored, config: NodeConfig) -> Owner:
    """The member that etcdutl has restored. Raises ConfigError if kvorum cannot be that member."""
    if len(found.members) > MEMBERS_MAX:
        raise ConfigError(f"it has {len(found.members)} members; a cluster has at most {MEMBERS_MAX}")
    members = sorted(Member.at(id, name, map(peer_address, urls)) for id, (name, urls) in found.members.items())
    return Owner(
        cluster_id=found.cluster_id,
        member_id=found.member_id,
        name=found.members[found.member_id][0],
        token=config.initial_cluster_token,  # etcdutl does not record its own
        joined=False,
        members=tuple(members),
        snapshot_id=1,  # not known before the import, but not 0
    )


def write_receipt(config: NodeConfig) -> None:
    """Record durably that the member's data is not older than the restore in its directory, if there is one. Raises
    OSError."""
    data_dir = config.data_dir
    try:
        found = restored(data_dir, config.wal_dir)
    except PermissionError:
        return  # etcd's files belong to another user, so no start can compare them either
    if found is None:
        return
    modified, new = found.database.stat().st_mtime_ns, Path(data_dir, f".{RECEIPT}")
    with open(new, "w", encoding="ascii") as file:
        print(modified, file=file, flush=True)
        os.utime(file.fileno(), ns=(modified, modified))
        os.fsync(file.fileno())
    new.rename(Path(data_dir, RECEIPT))
    sync_dir(data_dir)


def is_newer_than_member(found: Restored, data_dir: str) -> bool:
    """Whether etcdutl has written this after the member in `data_dir` got its data. Raises OSError."""
    modified, receipt = found.database.stat().st_mtime_ns, Path(data_dir, RECEIPT)
    if not receipt.exists():
        member = Path(data_dir, MEMBER)  # missing during a migration
        return member.exists() and modified > member.stat().st_mtime_ns
    known, written = receipt.stat().st_mtime_ns, receipt.read_bytes().strip()
    has_times = written.isdigit() and 0 <= int(written) - known < 10**9  # tar keeps only whole seconds
    return has_times and modified != known


def second_restore_refusal(found: Restored, config: NodeConfig) -> str:
    """The error message for a restore beside a member that has older data."""
    directory, data, wal = found.database.parents[1], Path(config.data_dir), Path(config.wal_dir)
    own = f"everything but `member` out of {data}" if directory.parent == data else f"{data} away"
    own += "" if wal.is_relative_to(data) else f", and kvorum's files out of {wal}"
    return (
        f"etcdutl has restored a snapshot into {directory}, but this member has other data in {data}. To start from "
        f"the snapshot, move {own}. To keep the member's data, move {directory} away"
    )


def refusal(config: NodeConfig) -> str:
    """The error message if a new member's data or WAL directory contains etcd's data; otherwise "". Raises OSError."""
    for directory in (Path(config.data_dir), Path(config.wal_dir)):
        if entries(directory):
            return f"{directory} holds the data of an etcd, which kvorum cannot open. {_remedy(config)}"
    return ""


def default_dir_refusal(config: NodeConfig) -> str:
    """The error message if a new member has no --data-dir and etcd's default NAME.etcd has data; otherwise ""."""
    directory = _default_dir(config)
    if not os.path.isdir(directory / "member"):
        return ""
    return (
        f"{directory} holds the data of an etcd, and kvorum would begin empty in {config.data_dir}. If you want "
        f"that, give --data-dir. {_remedy(config)}"
    )


def _default_dir(config: NodeConfig) -> Path:
    return Path(f"{config.name}.etcd").absolute()


def _remedy(config: NodeConfig) -> str:
    """Instructions for the import. They end with the command, so that it is easy to copy."""
    data, wal = Path(config.data_dir), Path(config.wal_dir)
    directories = (data / "member", wal / "member", wal.parent, _default_dir(config) / "member")
    database = next((directory / "snap/db" for directory in directories if os.path.isfile(directory / "snap/db")), None)
    own = own_entry(config)
    members = ",".join(f"{member.name}={url}" for member in config.members for url in member.peer_urls)
    words = ["kvorum", "snapshot", "restore", str(database or "ETCD-DATA-DIR/member/snap/db"), "--skip-hash-check"]
    words += ["--data-dir", str(data), *(["--wal-dir", str(wal)] if wal != data / "wal" else [])]
    words += ["--name", config.name, "--initial-advertise-peer-urls", ",".join(own.peer_urls)]
    words += ["--initial-cluster", members, "--initial-cluster-token", config.initial_cluster_token]
    hints = ["To import it, stop etcd with SIGTERM, run the command below, and start this node again."]
    if config.peers:
        hints.append("All members must import the same file: copy the last leader's, and give the same member list.")
    if database is None:
        hints.append("Replace ETCD-DATA-DIR by etcd's data directory.")
    return f"{' '.join(hints)} etcd's files stay as they are. Command: {shlex.join(words)}"
