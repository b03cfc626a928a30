"""The arguments of `kvorum export`."""

from __future__ import annotations

from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    export = commands.add_parser(
        "export",
        help="export a stopped node's data as an etcd snapshot",
        description="Write the keys, revisions and leases of a stopped node to a snapshot file in etcd's format, "
        "which `etcdutl snapshot restore FILE` accepts.",
        allow_abbrev=False,
    )
    export.add_argument("data_dir", metavar="DATA-DIR", help="the node's data directory")
    export.add_argument("file", metavar="FILE", help="the snapshot file to create; it must not exist")
    export.add_argument("--wal-dir", metavar="DIR", help="the node's --wal-dir (default: DATA-DIR/wal)")
    kinds = export.add_mutually_exclusive_group()
    kinds.add_argument(
        "--whole-log",
        action="store_true",
        help="include every entry of the log, committed or not, as --force-new-cluster would; this also works after "
        "a kill, and does not change the node's data",
    )
    kinds.add_argument(
        "--salvage",
        action="store_true",
        help="save the latest state of the keys that are readable in a damaged store and its WAL, and list the others; "
        "exits with 1 if the list is not empty",
    )
    export.set_defaults(run=_run)


def _run(arguments: dict[str, object]) -> int:
    from cluster.cli import export, export_whole_log, salvage
    from kvorum._shared.cli import progress

    if arguments["salvage"]:
        run = salvage.main
    elif arguments["whole_log"]:
        run = export_whole_log.main
    else:
        run = export.main
    with progress.task("Salvaging the data" if arguments["salvage"] else "Reading the member's data"):
        return run(str(arguments["data_dir"]), str(arguments["file"]), str(arguments["wal_dir"] or ""))
