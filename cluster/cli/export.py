"""`kvorum export`: writes the store of a stopped node as a snapshot that etcd can restore.

The store holds only what the node has applied. After a kill the log has more entries, and a single node can't determine
which of them are committed. So a store that is behind its log is refused: start the node, let it catch up, and stop it
with SIGTERM. That check needs this member's WAL, so a missing, damaged or another member's WAL is refused too.

The node's data is only read, so it can be on a read-only mount. The snapshot gets its name only when it is complete and
synced, and never replaces a file.
"""

from __future__ import annotations

import fcntl
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from cluster.cli.wal import format_obstacle
from cluster.datadir import wrong_path
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.decision import decide
from cluster.datadir.observation import Stage, Wal, observe, recorded_identity
from cluster.runtime.exits import Exit
from kvorum._shared.cli import progress
from kvorum._shared.filesystem import atomic_write, exists, is_dir
from storage.engine import blob_files, copies
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.log import wal as journal
from storage.migrations.detection import segments
from storage.snapshot import damage, export, store_dir
from storage.store_state import UnknownFormat

SALVAGE = "`kvorum export --salvage` saves what is readable, and lists what is lost"


def main(data_dir: str, output: str, wal_dir: str = "") -> int:
    """Export the store in `data_dir` to the file `output`. Returns the exit code.

    An empty `wal_dir` means DATA-DIR/wal.
    """
    where = Path(data_dir)
    target = Path(output)
    wal = Path(wal_dir) if wal_dir else where / "wal"
    if reason := obstacle(where, wal, target):
        return refused(reason)
    if not exists(where / "store" / "CURRENT"):
        if copies.data_files(where / "store"):
            return _damaged(where, "its file CURRENT is missing")
        if exists(damage.aside(where / "store")):
            return _damaged(where, f"it was moved to {damage.aside(where / 'store')}")
        return refused(wrong_path.explain(where) or f"{where} contains no store")
    try:
        with stopped(where):
            damage.verify(where / "store")
            with closing(RocksEngine.view(where / "store", tries=1)) as engine:
                return _export(where, Keyspace(engine), wal, target, is_wal_given=bool(wal_dir))
    except BlockingIOError:
        return refused(f"the node of {where} is running: stop it first")
    except StoreDamaged as error:
        return _damaged(where, str(blob_files.located(where / "store", error)))
    except (OSError, UnknownFormat, UnusableDataDir) as error:
        return refused(f"cannot export {where}: {error}")


def _export(data_dir: Path, keyspace: Keyspace, wal: Path, target: Path, *, is_wal_given: bool) -> int:
    """Write the snapshot, unless the WAL shows that the store may lack writes. Returns the exit code."""
    if reason := wal_obstacle(data_dir, wal, is_given=is_wal_given):
        return refused(reason)
    last = last_index(wal)
    if keyspace.applied[0] < last:
        return refused(
            f"the store of {data_dir} has applied entry {keyspace.applied[0]} but its log ends at entry {last}: start "
            "the node and stop it with SIGTERM. Or add --whole-log, which can include unacknowledged writes"
        )
    if not keyspace.applied[0]:
        return refused(f"the member of {data_dir} has no data: it has never reached a quorum")
    if found := next((finding for finding in journal.verify(wal) if not finding.ok), None):
        return _damaged_wal(found.file, found.offset)
    print(write(keyspace, target))
    return 0


@contextmanager
def stopped(data_dir: Path, *others: Path) -> Iterator[None]:
    """Keep the node from starting, by sharing its locks and those on `others`. This writes nothing.

    Raises BlockingIOError if the node is running, or another OSError.
    """
    with ExitStack() as stack:
        for path in (*data_dir.glob("LOCK*"), *others):
            lock = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        yield


def obstacle(data_dir: Path, wal: Path, target: Path) -> str:
    """The error message if these paths rule out every export, with --whole-log and --salvage too; otherwise ""."""
    store = data_dir / "store"
    for directory in (data_dir, target.parent):
        if not os.path.isdir(directory):
            return f"{directory}: no such directory"
    if not os.access(data_dir, os.R_OK | os.X_OK):
        return f"cannot read {data_dir}: run this command as the node's user"
    has_own_data = exists(store) or exists(damage.aside(store)) or (wal.is_relative_to(data_dir) and exists(wal))
    if not has_own_data and (mistake := wrong_path.explain(data_dir)):
        return f"{data_dir} contains no store. {mistake}"
    if reason := format_obstacle(data_dir, wal):
        return reason
    # A node refuses to start in more states than these two, but the others leave data that is worth saving.
    seen = observe(str(data_dir), str(wal))
    if seen.stage is Stage.RESTORING:
        return f"a restore into {data_dir} is incomplete"
    if seen.wal is Wal.FOREIGN:
        return wal_obstacle(data_dir, wal, is_given=True) or decide(seen, None).reason
    if not exists(store / "CURRENT") and (exists(data_dir / "store.old") or store_dir.is_being_replaced(store)):
        why = "the installation of a snapshot was interrupted: start the node and stop it with SIGTERM"
        return f"{data_dir} contains no store, because {why}"
    return f"{target} exists already" if exists(target) else ""


def write(keyspace: Keyspace, target: Path) -> str:
    """Write the snapshot, and return a summary. Raises StoreDamaged, or OSError."""
    with progress.clock("Measuring the store"):
        size, pieces = export.snapshot(keyspace)
    size += export.CHECKSUM_BYTES
    with atomic_write(target, replace=False) as file, progress.bar("Exporting") as show:
        for piece in pieces:
            file.write(piece)
            show(file.tell(), size, f"{file.tell() >> 20} MiB")
    return f"{target}: {size} bytes, revision {keyspace.revision}, {len(keyspace.leases.granted)} leases"


def last_index(wal_dir: Path) -> int:
    """The index of the last entry in the WAL, committed or not.

    If the newest segment has no entry yet, the index comes from its header, which names the entry before the segment.
    """
    last = 0
    for record in journal.dump(wal_dir):
        if record.type == "header":
            last = int(record.fields["prev index"])
        elif record.type in ("entry", "cut", "snapshot"):
            last = int(record.fields["index"])
    return last


def wal_obstacle(data_dir: Path, wal: Path, *, is_given: bool) -> str:
    """The error message if `wal` is missing or is another member's; otherwise "".

    Only with `is_given`, as when --wal-dir has named `wal`, is its owner checked. Only then may it be a directory
    without a WAL: the WAL is taken to be lost, and a warning is printed.
    """
    if not segments(wal):
        if not is_given:
            return f"{wal} contains no WAL: give the node's --wal-dir, or an empty directory if the WAL is lost"
        if not is_dir(wal):
            return f"--wal-dir {wal}: no such directory"
        print(f"kvorum: warning: {wal} contains no WAL, so the snapshot may lack the latest writes", file=sys.stderr)
    header = next((record.fields for record in journal.dump(wal) if record.type == "header"), None)
    if not is_given or header is None:
        return ""
    _, identity = recorded_identity(str(data_dir))
    if identity is not None and (identity.cluster_id, identity.member_id) != (header["cluster"], header["member"]):
        return f"{wal} is the WAL of another member, not of the one in {data_dir}"
    return ""


def _damaged_wal(file: str, offset: int) -> int:
    print(
        f"kvorum: {file} is damaged at offset {offset}, so the store may lack the latest writes. {SALVAGE}. To export "
        "the store as it is, give an empty directory as --wal-dir",
        file=sys.stderr,
    )
    return Exit.DAMAGED


def _damaged(data_dir: Path, reason: str) -> int:
    print(f"kvorum: the store in {data_dir} is damaged: {reason}. {SALVAGE}", file=sys.stderr)
    return Exit.DAMAGED


def refused(text: str) -> int:
    print(f"kvorum: {text}", file=sys.stderr)
    return Exit.USAGE
