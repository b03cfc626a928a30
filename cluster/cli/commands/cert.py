"""The arguments of `kvorum cert`."""

from __future__ import annotations

import argparse
from typing import Any


def add(commands: Any) -> None:
    """Add the command to the subparsers of `kvorum`."""
    cert = commands.add_parser("cert", help="create and renew TLS certificates", allow_abbrev=False)
    subcommands = cert.add_subparsers(required=True, metavar="COMMAND")

    def command(name: str, summary: str, details: str) -> argparse.ArgumentParser:
        description = f"{summary[0].upper()}{summary[1:]}. {details}"
        parser: argparse.ArgumentParser = subcommands.add_parser(
            name, help=summary, description=description, allow_abbrev=False
        )
        parser.set_defaults(run=_run, act=name)
        return parser

    pair = "Writes FILE.pem and the private key FILE.key. Existing files are never overwritten."
    ca = command("create-ca", "create a certificate authority (CA)", pair)
    ca.add_argument("file", metavar="FILE", help="path of the two files, without the extension")
    ca.add_argument("--name", metavar="NAME", help="the common name (default: a unique one)")
    _add_days(ca, 3650)

    issue = command("issue", "issue a certificate for a member or a client", pair)
    issue.add_argument("file", metavar="FILE", help="path of the two files, without the extension")
    _add_ca(issue)
    issue.add_argument(
        "--host",
        action="append",
        default=[],
        metavar="HOST,...",
        help="names and addresses of a member; can be repeated. Without any, the certificate is for a client only",
    )
    issue.add_argument(
        "--name", metavar="NAME", help="the common name, which is a client's user (default: the last part of FILE)"
    )
    issue.add_argument(
        "--owner", metavar="USER", help="owner of the key (default: kvorum if root writes to /etc/kvorum, else you)"
    )
    _add_days(issue, 365)

    renew = command("renew", "renew certificates", "Each keeps its names, its key, and its file's owner and mode.")
    renew.add_argument("file", nargs="+", metavar="FILE", help="a certificate; its key need not be present")
    _add_ca(renew)
    renew.add_argument("--if-due", action="store_true", help="renew only in the last third of the lifetime")
    renew.add_argument("--new-ca", action="store_true", help="allow a CA that has not signed the present certificate")
    renew.add_argument("--new-key", action="store_true", help="also replace the private key")
    _add_days(renew, 365)

    show = command("show", "show the certificates in files", "Prints the names, the issuer, the use and the dates.")
    show.add_argument("file", nargs="+", metavar="FILE", help="a certificate, a chain, or a file of trusted CAs")

    trust = command("trust", "add a CA to a file of trusted CAs", "This is the first step of a CA rotation.")
    distrust = command("distrust", "remove a CA from a file of trusted CAs", "This is the last step of a CA rotation.")
    for parser in (trust, distrust):
        parser.add_argument("bundle", metavar="FILE", help="the file of trusted CAs")
        parser.add_argument("ca", metavar="CA", help="the CA's certificate")
    distrust.add_argument("--force", action="store_true", help="even if a certificate beside FILE depends on the CA")

    secret = command(
        "secret",
        "print a Kubernetes Secret with a certificate and a new CA",
        "It has the keys tls.crt, tls.key, ca.crt and ca.key. Pipe it into `kubectl create -f -`.",
    )
    secret.add_argument("name", metavar="NAME", help="the name of the Secret")
    secret.add_argument(
        "--host",
        action="append",
        required=True,
        metavar="HOST,...",
        help="names of the members, such as *.kvorum-peers.default.svc.cluster.local; can be repeated",
    )
    renew_secret = command(
        "renew-secret",
        "renew the certificate in such a Secret",
        "Reads the Secret as JSON from standard input, and prints it. The CA, the names and the key stay.",
    )
    for parser in (secret, renew_secret):
        _add_days(parser, 1825)


def _add_ca(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--ca", required=True, metavar="CA", help="the CA's certificate; the extension may be omitted")
    parser.add_argument("--ca-key", metavar="FILE", help="the CA's private key (default: CA.key or CA-key.pem)")


def _add_days(parser: argparse.ArgumentParser, days: int) -> None:
    parser.add_argument("--days", type=int, default=days, metavar="N", help=f"validity, 1 to 36500 (default: {days})")


def _run(arguments: dict[str, object]) -> int:
    from cluster.cli import cert

    return cert.main(argparse.Namespace(**arguments))
