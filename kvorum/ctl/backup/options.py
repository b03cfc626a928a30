"""What the commands that read a backup archive share: the flag for private keys, and the conversion of errors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import click

from kvorum._shared.backup.archive import Archive, ArchiveError
from kvorum._shared.backup.encryption import EncryptionError, load_identities
from kvorum._shared.backup.objects import StoreError
from kvorum._shared.backup.store import open_store
from kvorum.ctl.base.errors import Exit, Failure

identity_option = click.option(
    "--age-identity",
    multiple=True,
    metavar="FILE",
    help="Decrypt the archive with the private key in this file. Can be repeated.",
)


@contextmanager
def archive_errors() -> Iterator[None]:
    """Convert the errors of an archive, its store and its keys to Failure."""
    try:
        yield
    except (ArchiveError, EncryptionError) as error:
        raise Failure(Exit.ERROR, str(error)) from None
    except StoreError as error:
        raise Failure(Exit.IO, str(error)) from None


@contextmanager
def opened(location: str, age_identity: Iterable[str] = ()) -> Iterator[Archive]:
    """Open an archive for reading. Its errors become Failure, also inside the block."""
    with archive_errors():
        identities = load_identities(age_identity)
        with open_store(location) as store:
            yield Archive(store, identities)
