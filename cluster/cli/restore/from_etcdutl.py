"""The process that imports a directory of `etcdutl snapshot restore` at a node's first start
(cluster/supervisor/supervisor.py).

It is `kvorum snapshot restore` of member/snap/db, with the ids and members that etcdutl wrote. etcd's files are only
read, so the next start can repeat an interrupted import (cluster/cli/restore/target_dirs.py).

The members must agree on a `snapshot_id`. Each has its own run of etcdutl, which does not lay out the file in the same
way every time. So the id is a checksum of the imported entries, not of the file.
"""

from __future__ import annotations

import fcntl
import hashlib
import struct
import sys
from pathlib import Path

from cluster.cli.restore import from_snapshot, target_dirs
from cluster.config.node import NodeConfig
from cluster.runtime import log
from cluster.runtime.child import die_with_parent
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from cluster.startup import data_dir
from cluster.startup.data_dir import UnusableDataDir
from kvorum._bbolt import Damaged, Database
from kvorum.backup import snapshot_file
from storage import row_keys
from storage.snapshot.export import DELETIONS

_LENGTHS = struct.Struct("<BQQ")


def content_id(database: Database) -> int:
    """A checksum of all that storage/snapshot/restore.py reads."""
    checksum = hashlib.sha256()
    for number, bucket in enumerate((b"key", b"lease", b"alarm", b"meta", DELETIONS, *row_keys.AUTH)):
        for key, value in database.entries(bucket):
            if bucket != b"meta" or key.endswith(b"CompactRev"):
                checksum.update(_LENGTHS.pack(number, len(key), len(value)) + key + value)
    return int.from_bytes(checksum.digest()[:8], "big")


def import_restored(config: NodeConfig) -> None:
    """Import what etcdutl has restored, if that is due. Raises UnusableDataDir, Occupied, Damaged or OSError."""
    due = data_dir.due_import(config)
    if due is None:
        return
    path, config = due
    log.info(f"importing {path}, which etcdutl has restored. The member starts when this is done")
    with open(path, "rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)  # bbolt's lock
        except BlockingIOError:
            raise target_dirs.Occupied(f"{path} is in use by etcd or etcdutl. Stop it first") from None
        snapshot_id = content_id(snapshot_file.database(file.fileno()))
        data_dir.check_not_interrupted(config.data_dir, but=snapshot_id)
        with target_dirs.restoring(config, snapshot_id):
            found = from_snapshot.fill(
                Path(config.store_dir), snapshot_file.database(file.fileno()), from_snapshot.Options()
            )
            from_snapshot.create_log(config)
    log.info(
        f"imported {from_snapshot.summary(found)} as member {config.member_id:x} of cluster {config.cluster_id:x}. "
        "etcd's files are unchanged, and are not used any more"
    )


def main(argv: list[str]) -> int:
    """Run with the arguments (NODE_JSON). Returns the exit code."""
    die_with_parent()
    config = NodeConfig.load(argv[0])
    log.inherit(f"{config.name}/import")
    try:
        import_restored(config)
    except UnusableDataDir as unusable:
        code, cause = unusable.code, str(unusable)
    except target_dirs.Occupied as occupied:
        code, cause = Exit.USAGE, str(occupied)
    except Damaged as damage:
        code, cause = Exit.DAMAGED, f"member/snap/db is damaged: {damage}"
    except OSError as error:
        code, cause = Exit.USAGE if isinstance(error, PermissionError) else exit_for(error), str(error)
    else:
        return 0
    log.final_error(f"cannot import etcd's data in {config.data_dir}: {cause}")
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
