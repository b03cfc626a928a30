"""The process that imports etcd's data at a node's first start (cluster/datadir/etcd/etcd_data.py has the rule).

It is `kvorum snapshot restore` of member/snap/db, with the ids and members in etcd's files. Those are only read, so the
next start can repeat an interrupted import (cluster/datadir/restore/target_dirs.py). etcd is locked out from the check
of its files to the commit.

The members that etcdutl has restored must agree on a `snapshot_id`. Each has its own run of etcdutl, which does not lay
out the file in the same way every time. So the id is a checksum of the imported entries, not of the file.
"""

from __future__ import annotations

import sys
from pathlib import Path

from native import compile

if __name__ == "__main__":
    compile.prefer()  # before the imports that it applies to

from cluster.config.node import NodeConfig
from cluster.datadir import access, data_dir, files, member_file
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.decision import Action, decide, interrupted_restore
from cluster.datadir.etcd import etcd_files, etcd_state
from cluster.datadir.observation import Etcd, observe_node
from cluster.datadir.restore import from_snapshot, target_dirs
from cluster.datadir.restore.space import Shortage, Space
from cluster.ipc.job_entry import enter
from cluster.runtime import log
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged


def import_etcd(config: NodeConfig) -> None:
    """Import etcd's data, if that is due. Raises UnusableDataDir, Refused, Occupied, Shortage, Damaged or OSError."""
    seen = observe_node(config)
    if decide(seen, config).action is not Action.IMPORT or seen.etcd is not Etcd.DATABASE:
        data_dir.inspect(config)  # raises, unless there is nothing to import
        return
    path = Path(config.data_dir, etcd_files.DATABASE)
    with etcd_files.Files(path, ()).locked() as file:
        config = data_dir.inspect(config)
        space = Space(config)
        space.expect(snapshot_file.database(file))
        log.info(f"importing etcd's {path}. The member starts when this is done")
        snapshot_id = etcd_state.content_id(snapshot_file.database(file))
        _check_interrupted(config.data_dir, snapshot_id)
        with space.explained(), target_dirs.restoring(config, snapshot_id, adopts=True):
            found = from_snapshot.fill(
                Path(config.store_dir),
                snapshot_file.database(file),
                from_snapshot.Options(),
                saves_space=space.is_tight(),
            )
            space.confirm()
            from_snapshot.create_log(config)
    log.info(
        f"imported {from_snapshot.summary(found)} as member {config.member_id:x} of cluster {config.cluster_id:x}. "
        "etcd's files are unchanged, and are not used any more"
    )


def _check_interrupted(directory: str, snapshot_id: int) -> None:
    """Raise UnusableDataDir if the import must not replace an interrupted restore. It may only if that restore was an
    automatic import too, or of the same data."""
    interrupted = member_file.read(directory, files.MEMBER_RESTORING)
    if interrupted is not None and not interrupted.adopted and interrupted.snapshot_id != snapshot_id:
        raise UnusableDataDir(Exit.DAMAGED, interrupted_restore(directory))


def main(argv: list[str]) -> int:
    """Run the import process with the arguments (NODE_JSON). Returns the exit code."""
    config = enter(argv, "import")
    try:
        import_etcd(config)
    except UnusableDataDir as unusable:
        code = unusable.code
        cause = str(unusable)
    except (target_dirs.Occupied, etcd_files.Refused) as refused:
        code = Exit.USAGE
        cause = str(refused)
    except Shortage as shortage:
        code = Exit.NO_SPACE
        cause = str(shortage)
    except Damaged as damage:
        code = Exit.DAMAGED
        cause = f"member/snap/db is damaged: {damage}"
    except OSError as error:
        code = Exit.USAGE if isinstance(error, PermissionError) else exit_for(error)
        cause = str(error)
        cause += access.explain(error)
    else:
        return 0
    log.final_error(f"cannot import etcd's data in {config.data_dir}: {cause}")
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
