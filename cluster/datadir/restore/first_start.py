"""The process that restores --initial-backup at a node's first start (cluster/datadir/decision.py has the rule).

The restore is `kvorum snapshot restore`, and is as safe against crashes (cluster/datadir/restore/target_dirs.py). If a
cluster is running, the process also exits with 0, and leaves the data directory without a member.

All members must restore the same *point*, or state of the backup, but cannot tell each other their choice. A file or
a given point is the same for all. The newest state of an archive is the same only if no agent writes to it, so such an
archive is refused. Members that differ nevertheless ignore each other, because their `snapshot_id` differs.
"""

from __future__ import annotations

import os
import re
import sys
import time
from functools import partial

from native import compile

if __name__ == "__main__":
    compile.prefer()  # before the imports that it applies to

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir
from cluster.datadir.restore import from_archive, from_snapshot, target_dirs
from cluster.datadir.restore.from_snapshot import Options, Refused
from cluster.ipc import join
from cluster.ipc.job_entry import enter
from cluster.runtime import log
from cluster.runtime.exits import Exit
from kvorum._shared.backup import point
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.layout import Point
from kvorum._shared.backup.point import ExactPoint, Reading, Target
from kvorum._shared.cli import progress, times

QUIET_SECONDS = 12.0
"""How long an archive must stay unchanged to show that no agent writes to it. An agent records its progress every 5
seconds, also for an idle cluster."""
_ABSOLUTE_TIME = re.compile(r"@[0-9.]+|\d{4}-\d\d-\d\d[t ][\d:.,]+ ?(z|[+-][\d:]+|[a-z][-a-z/_]{2,})", re.IGNORECASE)
_CHOOSE = "Name the point to restore with --initial-backup-point HISTORY:REVISION"


def restore_or_join(config: NodeConfig) -> None:
    """Restore --initial-backup, unless a cluster is running that this node can join. In that case the directory stays
    without a member, and the node joins later in its start. Raises one of from_snapshot.ERRORS."""
    target_dirs.discard_interrupted(config)
    data_dir.inspect(config)  # a directory that only looks empty gets the same error as without the setting
    source = config.initial_backup
    running = join.running_cluster(config)
    # A node that cannot join goes on: only a member can record that its cluster runs
    # (cluster/replica/identity/lookout.py).
    if running is not None and (config.auto_join or join.lists_members(config, running)):
        log.info(f"{source} is not restored: a member in --initial-cluster runs a cluster, which this one joins")
        return
    log.info(f"restoring {source}. The member starts when this is done")
    options = Options(is_automatic=True).with_bump(config.initial_backup_bump_revision)
    if "://" in source or os.path.isdir(source):
        summary = _restore_archive(config, options)
    elif config.initial_backup_point and os.path.exists(source):
        raise Refused(f"--initial-backup-point needs a backup archive, but {source} is a file")
    else:
        summary = from_snapshot.restore_file(source, options, config)
    log.info(f"restored {source}: {summary}")


def _restore_archive(config: NodeConfig, options: Options) -> str:
    try:
        target, base = parse_point(config.initial_backup_point)
    except ValueError as error:
        raise Refused(f"--initial-backup-point: {error}") from error
    identities = [config.initial_backup_key_file] if config.initial_backup_key_file else []
    with from_archive.opened(config.initial_backup, identities) as archive:
        if archive.encrypted and not identities:
            raise Refused("the archive is encrypted: give its private key with --initial-backup-key-file")
        if target == Target() and config.peers and _is_being_written(archive):
            raise Refused(
                "a backup agent is still writing to the archive, so the members would restore different points. "
                f"{_CHOOSE}, or stop that agent",
                Exit.UNAVAILABLE,
            )
        restore = partial(_restore_reading, config, options, base)
        try:
            return point.read(archive, target, restore, log.warn)
        except point.Ambiguous as ambiguous:
            raise Refused(f"{ambiguous}\n{_CHOOSE}") from ambiguous
        except point.Broken as broken:
            offer = f" To restore it, use --initial-backup-point {broken.last_good}" if broken.last_good else ""
            raise Refused(f"{broken}{offer}", Exit.DAMAGED) from broken


def parse_point(text: str) -> tuple[Target, int | None]:
    """Parse --initial-backup-point. Returns the point to restore, and the revision to which
    --initial-backup-bump-revision is added, or None if the text names none.

    Raises ValueError, also for a time that depends on when or where it is read: each member reads the setting by
    itself.
    """
    text = text.strip()
    if not text:
        return Target(), None
    if re.fullmatch("[0-9]{1,19}", text):
        return Target(revision=int(text)), None
    if _ABSOLUTE_TIME.fullmatch(text):
        return Target(time=times.parse(text)), None
    if not re.fullmatch("[-0-9a-fA-F]+(:[0-9]+)+", text):
        raise ValueError(
            f"{text!r} is not a point: expected a revision, HISTORY:REVISION, or a time with its date and its zone, "
            "such as 2026-12-26T14:05:00Z"
        )
    exact = ExactPoint.parse(text)
    return Target.at(exact), exact.bump_base


def _is_being_written(archive: Archive) -> bool:
    """Whether a backup agent still adds to the archive. If the newest point is younger than QUIET_SECONDS, this sleeps
    until it is that old, and then checks whether the archive has grown."""
    before = _ends(archive)
    wait = min(QUIET_SECONDS, max((end.time for end in before), default=0) + QUIET_SECONDS - time.time())
    if wait <= 0:
        return False
    time.sleep(wait)
    return _ends(archive) != before


def _ends(archive: Archive) -> list[Point]:
    return [chain.end for chain in archive.catalogue(Target()).chains]


def _restore_reading(config: NodeConfig, options: Options, base: int | None, reading: Reading) -> str:
    """Restore the point that `reading` leads to, and return a summary."""
    summary, exact = from_archive.restore_reading(config, options, base, reading)
    return f"{summary}, from point {exact} of {point.show_time(reading.time)}"


def main(argv: list[str]) -> int:
    """Run the restore process with the arguments (NODE_JSON). Returns the exit code."""
    config = enter(argv, "restore")
    try:
        with progress.logged(log.info), progress.task("Creating the member"):
            restore_or_join(config)
    except from_snapshot.ERRORS as error:
        code, cause = from_snapshot.explain(error, config.initial_backup, config)
        log.final_error(f"cannot start from --initial-backup {config.initial_backup}: {cause}")
        return code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
