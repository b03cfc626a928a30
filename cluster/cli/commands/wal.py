"""The arguments of `kvorum wal`."""

from __future__ import annotations

from typing import Any

from cluster.cli.parser import Parser


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    wal = commands.add_parser("wal", help="inspect the write-ahead log (WAL) of a stopped node", allow_abbrev=False)
    wal_commands = wal.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)
    for name, text in (("verify", "verify every record"), ("dump", "print every record")):
        command = wal_commands.add_parser(name, help=text, description=f"{text.capitalize()} of the WAL in DIR.")
        command.add_argument("dir", metavar="DIR", help="the data directory, or its WAL directory")
        command.set_defaults(run=_run, act=name)


def _run(arguments: dict[str, object]) -> int:
    from cluster.cli.wal import main as read_log

    return read_log(str(arguments["act"]), str(arguments["dir"]))
