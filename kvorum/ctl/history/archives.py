"""The flags with which history, diff and undo read an archive, and the choice between it and the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from kvorum import errors
from kvorum._client.steps import run
from kvorum.core import api
from kvorum.ctl.base import advice
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Settings
from kvorum.undo import backups
from kvorum.undo.backups import ArchiveBackup

if TYPE_CHECKING:
    from kvorum.sync.client import Client


_OPTIONS = (
    click.option(
        "--archive",
        metavar="ARCHIVE",
        help="Read compacted revisions from this backup archive: a directory or s3://BUCKET/PATH.",
    ),
    click.option(
        "--age-identity",
        "age_identities",
        multiple=True,
        metavar="FILE",
        help="Decrypt the archive with the private key in this file.",
    ),
    click.option(
        "--history",
        metavar="N",
        help="Read this timeline of the archive, as `backup list` numbers them.  [default: the cluster's]",
    ),
)


def options[F: Callable[..., Any]](command: F) -> F:
    """Add the flags --archive, --age-identity and --history to a command."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def check(archive: str | None, age_identities: Sequence[str], history: str | None) -> None:
    """Raise Failure if --archive is missing although another archive flag is given."""
    if archive is None and (age_identities or history is not None):
        raise Failure(Exit.BAD_ARGS, f"{'--age-identity' if age_identities else '--history'} needs --archive")


class Sources(NamedTuple):
    """Where a command reads past revisions: the cluster, an archive, or both.

    At least one of `client` and `backup` is set. If both are, the archive is a backup of the cluster.
    """

    client: Client | None
    backup: ArchiveBackup | None
    live: bytes = b""
    """The ID of the running cluster's history (its revisions since the last restore), or empty if that is unknown.

    It selects the same history in the archive.
    """


@contextmanager
def sources(
    settings: Settings,
    key: bytes,
    archive: str | None,
    age_identities: Sequence[str],
    history: str | None,
    *,
    needs_present: bool = False,
) -> Iterator[Sources]:
    """Connect to the cluster, and open the archive if one is given.

    With an archive, the cluster is used only if it is reachable, lets the user read `key`, and is the one that the
    archive backs up. The default endpoint can well belong to another cluster, whose revisions mean something else.
    Without the cluster, this warns and yields only the archive, or with `needs_present` raises Failure.
    """
    check(archive, age_identities, history)
    with ExitStack() as stack:
        if archive is None:
            yield Sources(stack.enter_context(settings.connected()), None)
            return
        try:
            backup = ArchiveBackup(archive, age_identities, history, warn)
        except ValueError as error:
            raise Failure(Exit.BAD_ARGS, str(error)) from None
        try:
            client = stack.enter_context(settings.connected())
            cluster_id = client.call(api.get_response(key, count_only=True)).header.cluster_id
            live = run(client, backups.live_history())
        except (Failure, errors.KvorumError) as error:
            if isinstance(error, Failure) and error.code != Exit.BAD_CONNECTION:
                raise
            reason = f"the cluster cannot be read ({error.text})"
        else:
            if backup.is_of(cluster_id, live):
                yield Sources(client, backup, live)
                return
            reason = f"the cluster's history is not {'in the archive' if history is None else f'history {history}'}"
        if needs_present:
            raise Failure(
                Exit.ERROR,
                f"cannot compare with the present keys, because {reason}.\n"
                "To read only the archive, give --to a revision that it has. This lists them:\n"
                f"  {advice.command('backup', 'list', '--', archive)}",
            )
        warn(f"reading only the archive, because {reason}")
        yield Sources(None, backup)
