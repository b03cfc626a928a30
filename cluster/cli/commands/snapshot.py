"""The arguments of `kvorum snapshot`."""

from __future__ import annotations

import argparse
import os
from typing import Any

from cluster.cli.commands.settings import add_settings, gathered_settings, given_settings
from cluster.cli.parser import Parser
from cluster.config.settings import BY_NAME, ConfigError
from cluster.runtime import log

_RESTORE_SETTINGS = (
    "name",
    "data-dir",
    "wal-dir",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "compatible-with",
)
_ARCHIVE_BUMP = int(BY_NAME["initial-backup-bump-revision"].default)


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    snapshot = commands.add_parser(
        "snapshot",
        help="work with snapshot files and backup archives",
        epilog="To save a snapshot or to see its status, use `kvorumctl snapshot`.",
        allow_abbrev=False,
    )
    snapshot_commands = snapshot.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)
    restore = snapshot_commands.add_parser(
        "restore",
        help="create a member's data directory from a snapshot or a backup archive",
        description="Create the data directory of a new member from a snapshot of kvorum or etcd (3.4 and later), "
        "or from an archive of `kvorumctl backup run`, by default at its newest state. For an archive, the cluster "
        "keeps its ID, and --bump-revision, --mark-compacted and --new-lease-ids are on. Restore every member of the "
        "new cluster from the same file or point and with the same --initial-cluster, each with "
        "its own name and peer URL, and then start them. Settings are also read from the environment and the "
        "configuration file, but a member list from those sources is rejected if the cluster's membership has "
        "changed since it was written.",
        allow_abbrev=False,
    )
    restore.add_argument(
        "file",
        metavar="SOURCE",
        help="a snapshot file, also as .gz or .zip, member/snap/db from an etcd data directory, or an archive: a "
        "directory or s3://BUCKET/PREFIX",
    )
    points = restore.add_mutually_exclusive_group()
    points.add_argument("--to-revision", type=_count, metavar="N", help="restore an archive as it was at revision N")
    points.add_argument(
        "--to-time",
        metavar="TIME",
        help="restore an archive as it was at this time, such as '2026-12-26 14:05 UTC', 09:14:39, @1798286400 or "
        "'10m ago'",
    )
    points.add_argument(
        "--to-point", metavar="POINT", help="restore exactly the point that the restore of another member has printed"
    )
    restore.add_argument(
        "--history",
        metavar="N",
        help="restore from this timeline of an archive, as `kvorumctl backup list` numbers them; each restore of the "
        "cluster begins a new timeline",
    )
    _add_identity(restore)
    restore.add_argument("--config-file", metavar="FILE", help="the node's configuration file (TOML or YAML)")
    add_settings(restore, (BY_NAME[name] for name in _RESTORE_SETTINGS))
    restore.add_argument(
        "--skip-hash-check",
        action="store_true",
        help="ignore the checksum at the end of the file (needed for member/snap/db, which has none)",
    )
    restore.add_argument(
        "--keep-history",
        action="store_true",
        help="restore an archive with the revisions, history and lease IDs that it had, as for inspecting a copy; "
        "running clients can then miss changes",
    )
    restore.add_argument(
        "--bump-revision",
        type=_count,
        metavar="N",
        help="add N to the latest revision, which for an archive is the highest of all its timelines, rounded up to a "
        f"multiple of N (default: {_ARCHIVE_BUMP} for an archive, 0 for a file)",
    )
    restore.add_argument(
        "--mark-compacted",
        action="store_true",
        default=None,
        help="mark all earlier revisions as compacted, so that watchers have to list again; for a file, it must be "
        "used together with --bump-revision",
    )
    restore.add_argument(
        "--new-lease-ids",
        action="store_true",
        default=None,
        help="give every lease a new ID, so that its former holder cannot renew it and its keys expire after one TTL",
    )
    restore.add_argument(
        "--cluster-id",
        type=_cluster_id,
        default=0,
        metavar="HEX",
        help="the new cluster's ID, the same on all members; running clients accept only that of the cluster that it "
        "replaces (default: the archive's, or for a file derived from --initial-cluster and its token)",
    )
    restore.add_argument(
        "--initial-memory-map-size",
        type=_count,
        metavar="N",
        help="accepted for compatibility with etcdutl; has no effect",
    )
    restore.set_defaults(run=_restore)

    verify = snapshot_commands.add_parser(
        "verify",
        help="check a backup archive, with a report in JSON",
        description="Restore a backup archive into a temporary directory, compare its hashes, and print a report in "
        "JSON. `kvorumctl backup verify` runs this command.",
        allow_abbrev=False,
    )
    verify.add_argument("archive", metavar="ARCHIVE", help="a directory or s3://BUCKET/PREFIX")
    _add_identity(verify)
    verify.add_argument("--temp-dir", metavar="DIR", help="where to restore (default: $TMPDIR or /tmp)")
    verify.set_defaults(run=_verify)


def _count(text: str) -> int:
    number = int(text)
    if number < 0:
        raise ValueError
    return number


def _cluster_id(text: str) -> int:
    number = int(text, 16)
    if not 0 < number < 1 << 64:
        raise ValueError
    return number


def _add_identity(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--age-identity",
        action="append",
        metavar="FILE",
        help="decrypt an archive with the private key in this file; can be repeated",
    )


def _restore(arguments: dict[str, Any]) -> int:
    from native import compile

    compile.prefer()
    from cluster.datadir.restore import from_snapshot as restore
    from cluster.datadir.restore.initial_members import inherits_members
    from kvorum._shared.backup.store import is_bucket

    if arguments["initial_memory_map_size"] is not None:
        log.warn("--initial-memory-map-size has no effect: it tunes etcd's storage engine")
    settings = gathered_settings(arguments)
    given = arguments | {"inherits_members": inherits_members(settings, given_settings(arguments))}
    source = arguments["file"]
    is_archive = is_bucket(source) or os.path.isdir(source)
    bump = _bump(arguments)
    defaults = restore.Options().with_bump(bump if is_archive else 0)
    options = defaults._replace(**{name: given[name] for name in defaults._fields if given.get(name) is not None})
    if is_archive:
        from cluster.datadir.restore import from_archive

        flags = from_archive.PointFlags(*(arguments[name] for name in from_archive.PointFlags._fields))
        return from_archive.main(settings, source, arguments["age_identity"] or (), flags, options)
    for name in ("to_revision", "to_time", "to_point", "history", "age_identity"):
        if arguments[name] is not None and os.path.exists(source):
            raise ConfigError(f"--{name.replace('_', '-')} needs a backup archive, but {source} is a file")
    return restore.main(settings, source, options)


def _bump(arguments: dict[str, Any]) -> int:
    """How far the restore of an archive raises the revision. Raises ConfigError if the flags contradict each other."""
    if not arguments["keep_history"]:
        return _ARCHIVE_BUMP if arguments["bump_revision"] is None else int(arguments["bump_revision"])
    if arguments["bump_revision"] or arguments["mark_compacted"]:
        raise ConfigError("--keep-history cannot be used with --bump-revision or --mark-compacted")
    return 0


def _verify(arguments: dict[str, Any]) -> int:
    from native import compile

    compile.prefer()
    from cluster.datadir.restore.verify_archive import main as verify

    return verify(arguments["archive"], arguments["age_identity"] or (), arguments["temp_dir"])
