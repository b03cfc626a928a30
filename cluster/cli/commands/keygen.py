"""The arguments of `kvorum keygen`."""

from __future__ import annotations

from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    keygen = commands.add_parser(
        "keygen",
        help="generate a CURVE key pair for the native protocol",
        description="Generate a CURVE key pair for a cluster or a client: the public key in FILE.key and the secret "
        "key in FILE.key_secret. Existing files are never overwritten.",
        allow_abbrev=False,
    )
    keygen.add_argument("file", metavar="FILE", help="path of the two key files, without the extension")
    keygen.add_argument(
        "--user",
        metavar="NAME",
        help="authenticate a client with this key as user NAME, without a password",
    )
    keygen.add_argument(
        "--owner",
        metavar="ACCOUNT",
        help="give the secret key file to this account (default: kvorum, if root creates it in /etc/kvorum or "
        "/var/lib/kvorum)",
    )
    keygen.set_defaults(run=_run)


def _run(arguments: dict[str, object]) -> int:
    from cluster.cli.keygen import main as make_keys

    return make_keys(str(arguments["file"]), str(arguments["user"] or ""), str(arguments["owner"] or ""))
