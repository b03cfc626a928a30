"""`kvorumctl backup keygen`: a key pair for encrypted archives."""

from __future__ import annotations

import os
import sys

import click

from kvorum._shared.filesystem import sync_dir
from kvorum.backup.encryption import generate_key
from kvorum.backup.objects import MissingExtra
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.options import Command


@click.command("keygen", cls=Command, short_help="Creates a key pair for encrypted archives")
@click.argument("file")
def keygen(file: str) -> None:
    """Writes a new private key in the age format to FILE, which must not exist, and prints its public key.

    Give the public key to `backup run` with --age-recipient. A restore needs FILE as --age-identity, so keep copies of
    it away from the cluster and the archive.
    """
    try:
        text, recipient = generate_key()
        _write_private(file, text)
    except MissingExtra as error:
        raise Failure(Exit.ERROR, str(error)) from error
    except OSError as error:
        raise Failure(Exit.IO, f"cannot create {file}: {error.strerror}") from error
    print(f"The private key is in {file}. Without it, the archive cannot be restored.", file=sys.stderr)
    print(recipient)


def _write_private(path: str, text: str) -> None:
    """Create the key file, readable only by its owner.

    It is synced, so that no archive is encrypted to a key that a crash has lost.
    """
    with open(path, "x", encoding="ascii", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        try:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        except OSError:
            os.unlink(path)
            raise
    sync_dir(os.path.dirname(path))
