"""The arguments of `kvorum reset-root-password`."""

from __future__ import annotations

from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    reset = commands.add_parser(
        "reset-root-password",
        help="give root a new password without the old one, on a member's machine",
        description="Give the user root a new password without the old one. Run it on the machine or in the container "
        "of a running member, as root or as the node's user. The cluster needs a quorum. By default the new password "
        "is the one in the member's root-password-file, and the member is the systemd unit's, or without a unit the "
        "only one that runs here.",
        allow_abbrev=False,
    )
    member = reset.add_mutually_exclusive_group()
    member.add_argument("--data-dir", metavar="DIR", help="the member's data directory")
    member.add_argument("--config-file", metavar="FILE", help="the member's configuration file")
    password = reset.add_mutually_exclusive_group()
    password.add_argument(
        "--password-file", metavar="FILE", help="read the new password from this file; - is standard input"
    )
    password.add_argument("--prompt", action="store_true", help="ask for the new password")
    reset.set_defaults(run=_run)


def _run(arguments: dict[str, Any]) -> int:
    from cluster.cli.reset_root_password import main as reset

    data_dir = arguments["data_dir"] or ""
    config_file = arguments["config_file"] or ""
    return reset(data_dir, config_file, arguments["password_file"] or "", prompt=arguments["prompt"])
