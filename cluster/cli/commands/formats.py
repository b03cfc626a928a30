"""The arguments of `kvorum formats`."""

from __future__ import annotations

from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    formats = commands.add_parser(
        "formats",
        help="print the format versions of a data directory as JSON",
        description="Print the format versions of a data directory, its WAL and its store as JSON. A release can open "
        "the directory if none of these version numbers is higher than in its release.json. The node may be running; "
        "run this as its user.",
        allow_abbrev=False,
    )
    formats.add_argument("data_dir", metavar="DATA-DIR", help="the node's data directory")
    formats.add_argument("--wal-dir", metavar="DIR", help="the node's --wal-dir (default: DATA-DIR/wal)")
    formats.set_defaults(run=_run)


def _run(arguments: dict[str, Any]) -> int:
    from cluster.cli.formats import main as print_formats

    return print_formats(arguments["data_dir"], arguments["wal_dir"] or "")
