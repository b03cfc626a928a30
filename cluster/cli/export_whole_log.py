"""`kvorum export --whole-log`: exports a stopped or killed member as --force-new-cluster would continue it.

The log's last entries may be uncommitted, so the member's own store must never apply them. They are applied to a copy
in a temporary directory beside the snapshot (cluster/datadir/whole_log.py). The data directory and the WAL are only
read, so a crash cannot harm them. Their locks keep the node from starting meanwhile.
"""

from __future__ import annotations

import os
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from cluster.cli import export
from cluster.datadir import whole_log
from cluster.datadir.data_dir import UnusableDataDir
from cluster.runtime.exits import Exit
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.log.readable import ReadableLog
from storage.migrations.detection import segments
from storage.snapshot import damage
from storage.snapshot.store_dir import auxiliary, forced
from storage.store_state import UnknownFormat


def main(data_dir: str, output: str, wal_dir: str = "") -> int:
    """Export the member in `data_dir`, with all entries of its log, to the file `output`. Returns the exit code.

    An empty `wal_dir` means DATA-DIR/wal.
    """
    where = Path(data_dir)
    target = Path(output)
    wal = Path(wal_dir) if wal_dir else where / "wal"
    try:
        if reason := export.obstacle(where, wal, target) or _wal_obstacle(where, wal):
            return export.refused(reason)
        with export.stopped(where, wal), TemporaryDirectory(".export", f"{target.name}.", target.parent) as scratch:
            return _export(where, ReadableLog(wal), Path(scratch), target)
    except BlockingIOError:
        return export.refused(f"the node of {where} is running: stop it first")
    except StoreDamaged as error:
        return _damaged(f"the store in {where} is damaged: {error}")
    except (OSError, UnknownFormat, UnusableDataDir) as error:
        return export.refused(str(error))


def _wal_obstacle(data_dir: Path, wal: Path) -> str:
    if not segments(wal):
        return f"{wal} contains no WAL, which --whole-log needs: give the node's --wal-dir"
    return export.wal_obstacle(data_dir, wal, is_given=True)  # a symbolic link can lead to another member's too


def _export(data_dir: Path, log: ReadableLog, scratch: Path, target: Path) -> int:
    """Apply the log to a copy of the store in `scratch`, and export the result to `target`. Returns the exit code.

    It uses the first store whose last applied entry the log continues from. The candidates are the member's own store,
    one that --force-new-cluster has prepared, a received snapshot, and a store that was set aside as damaged.
    """
    if not log.has_end:
        return _damaged(f"the WAL of {data_dir} is damaged")
    if not log.last:
        return export.refused(f"the member of {data_dir} has no data: it has never reached a quorum")
    own = data_dir / "store"
    # The newest run of consecutive entries in the WAL.
    stretch = log.stretches[-1]
    for store in (own, forced(own), auxiliary(own, "ready"), damage.aside(own)):
        whole_log.copy_store(store, scratch / store.name, os.symlink)
        with closing(RocksEngine(scratch / store.name)) as engine:
            keyspace = Keyspace(engine)
            if stretch.continues(*keyspace.applied):
                whole_log.apply(keyspace, log.entries(stretch, keyspace.applied[0]))
                print(export.write(keyspace, target))
                return 0
    return _damaged(f"the log of {data_dir}, with entries {stretch.prev + 1} to {log.last}, doesn't continue its store")


def _damaged(text: str) -> int:
    print(f"kvorum: {text}. {export.SALVAGE}", file=sys.stderr)
    return Exit.DAMAGED
