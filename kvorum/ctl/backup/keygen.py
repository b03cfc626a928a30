"""`kvorumctl backup keygen`: a key pair for encrypted archives."""

from __future__ import annotations

import sys

import click

from kvorum._shared.backup.encryption import generate_key
from kvorum._shared.backup.objects import MissingExtra
from kvorum._shared.filesystem import atomic_write
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command


@click.command("keygen", cls=Command, short_help="Creates a key pair for encrypted archives")
@click.argument("file")
def keygen(file: str) -> None:
    """Writes a new private key in the age format to FILE, which must not exist, and prints its public key.

    Give the public key to `backup run` with --age-recipient. A restore needs FILE as --age-identity, so keep copies of
    it away from the cluster and the archive.
    """
    try:
        text, recipient = generate_key()
        # The file is durable before the public key is printed, so no archive is encrypted to a key that a crash lost.
        with atomic_write(file, replace=False) as output:
            output.write(text.encode("ascii"))
    except MissingExtra as error:
        raise Failure(Exit.ERROR, str(error)) from error
    except OSError as error:
        raise Failure(Exit.IO, f"cannot create {file}: {error.strerror}") from error
    print(f"The private key is in {file}. Without it, the archive cannot be restored.", file=sys.stderr)
    print(recipient)
