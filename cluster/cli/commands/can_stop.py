"""The arguments of `kvorum can-stop`."""

from __future__ import annotations

from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    can_stop = commands.add_parser(
        "can-stop",
        help="check whether the member on this machine can stop without a loss of quorum",
        description="Check whether the member on this machine can stop now without a loss of quorum. Run it as root "
        "or as the node's user; it needs no other credentials. Exits with 0 if the member can stop, with 10 if the "
        "quorum needs it, and with 11 if it is the only voter. Any other code means that the answer is unknown, or "
        "that COMMAND has failed.",
        allow_abbrev=False,
    )
    can_stop.add_argument(
        "--config-file", metavar="FILE", help="the node's configuration file (default: the systemd unit's)"
    )
    can_stop.add_argument(
        "command",
        nargs="*",
        type=str,
        metavar="COMMAND",
        help="after --: run this command if the member can stop, on one member of the cluster at a time",
    )
    can_stop.set_defaults(run=_run)


def _run(arguments: dict[str, Any]) -> int:
    from cluster.cli.can_stop import main as can_stop

    return can_stop(arguments["config_file"] or "", arguments["command"])
