"""The command history: the versions of a key, or the changes below a prefix."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import click

from kvorum._shared.cli import progress, times
from kvorum._shared.time_marks import BACK_MS
from kvorum.core import browse
from kvorum.core.browse import Version
from kvorum.ctl.base import advice
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.key_selection import SelectingCommand, key_argument, prefix_option, selection
from kvorum.ctl.base.options import Settings, with_settings
from kvorum.ctl.base.paged_output import PagedOutput, to_base64
from kvorum.ctl.base.parameter_types import Revision
from kvorum.ctl.history import archives
from kvorum.ctl.history.timeline import Timeline
from kvorum.sync.browse import pages
from kvorum.undo.backups import ArchiveBackup
from kvorum.undo.moments import SKEW_SECONDS

if TYPE_CHECKING:
    from kvorum.sync.client import Client

VALUE_BYTES = 100
"""How many bytes of a value `history` prints, unless --full is given."""


@click.command("history", cls=SelectingCommand, short_help="Lists the versions of a key, or the changes below a prefix")
@key_argument
@prefix_option
@click.option(
    "--limit",
    default=browse.VERSIONS,
    type=Revision(),
    help=f"The most versions to list; 0 lists all.  [default: {browse.VERSIONS}]",
)
@click.option("--rev", default=0, type=Revision(), help="Begin at this revision instead of the latest.")
@click.option("--full", is_flag=True, help=f"Print whole values instead of their first {VALUE_BYTES} bytes.")
@archives.options
@with_settings
def history(
    settings: Settings, one_key: bytes | None, prefix: bytes | None, limit: int, rev: int, full: bool, **archive: Any
) -> None:
    """Lists the puts and deletions of KEY, of the keys under --prefix, or else of all keys, newest first, with their
    revisions and approximate times. The list ends at the last compaction. For one KEY, --archive continues it, and also
    works without the cluster."""
    keys = selection(one_key, prefix)
    if not keys.exact:
        if any(archive.values()):
            raise Failure(Exit.BAD_ARGS, "an archive's history is read for one KEY. For a prefix, use `diff --archive`")
        _prefix_history(settings, keys.key, limit, rev, full)
        return
    name = keys.key
    out = PagedOutput(settings, "versions")
    listing = _Versions(out, limit, full)
    with archives.sources(settings, name, **archive) as (client, backup, live), progress.task("Reading the history"):
        if client is not None:
            listing.add_cluster(client, name, rev)
        # The archive is needed only if --limit is not reached, and the cluster is absent or has compacted versions.
        if backup is not None and not listing.more and (client is None or listing.compact_revision > 1):
            listing.add_archive(backup, name, rev, live)
    listing.end(name, rev, has_archive=backup is not None)
    if client is not None:
        _mention_undo(out, **archive)


def _prefix_history(settings: Settings, prefix: bytes, limit: int, revision: int, full: bool) -> None:
    out = PagedOutput(settings, "changes")
    header = _history_line("REVISION", "TIME", "CHANGE", "VERSION", "KEY = VALUE")
    more = False
    when = lru_cache(1)(_when)  # the changes of a revision have the same time
    with settings.connected() as client, progress.task("Reading the history"):
        # One byte more than is printed shows whether a value is cut.
        timeline = Timeline(client, prefix, revision, None if full or out.json else VALUE_BYTES + 1)
        for key, one in timeline:
            if limit and out.items == limit:
                more = True
                break
            progress.count(1, "changes listed")
            if out.json:
                out.item({"key": to_base64(key), **_version_json(one)})
            elif one.value is None:
                out.row(header, _history_line(one.revision, when(one.time), "DELETE", "-", out.text(key)))
            else:
                text = f"{out.text(key)} = {out.text(one.value, None if full else VALUE_BYTES)}"
                out.row(header, _history_line(one.revision, when(one.time), "PUT", one.version, text))
    if out.json:
        out.end(prefix=to_base64(prefix), more=more, compact_revision=timeline.compact_revision)
    elif more:
        out.note("there are more changes; --limit 0 lists all")
    elif timeline.compact_revision > 1:
        out.note(f"the history before revision {timeline.compact_revision} is compacted")
    elif not out.items:
        out.note("no key with this prefix has been written")
    _mention_undo(out)


def _mention_undo(
    out: PagedOutput, archive: str | None = None, age_identities: Sequence[str] = (), history: str | None = None
) -> None:
    """On a terminal, follow a non-empty list with the `undo` command for a revision, with the same archive flags."""
    if not out.items or out.json or not sys.stdout.isatty():
        return
    sources = [("archive", archive), ("history", history), *(("age-identity", file) for file in age_identities)]
    flags = [f"--{name}={value}" for name, value in sources if value]
    command = advice.command("undo", *flags, "--revision", "REVISION")
    out.note(f"to take back all that one revision changed, after seeing the plan: {command}")


def _when(seconds: float | None) -> str:
    return "-" if seconds is None else times.show(seconds)


class _Versions:
    """Prints a key's versions, newest first: those of the cluster, and then the older ones of an archive."""

    def __init__(self, out: PagedOutput, limit: int, full: bool) -> None:
        self._out = out
        self._limit = limit
        self._full = full
        self.more = False
        self.compact_revision = 0
        self._oldest = 0  # the revision that was listed last
        self._newer_time = math.inf  # the time of the last listed version that has one
        self._wrong_clock = 0  # the newest revision whose time is later than a newer one's, or in the future
        self._gaps: list[tuple[int, int]] = []
        self._archive_end = 0  # the archive's last revision, if the list begins there

    def add_cluster(self, client: Client, key: bytes, revision: int) -> None:
        for page in pages(client.call, browse.history_pages(key, revision, self._limit, None)):
            for one in page.versions:
                self._print(one)
            self.more = page.more
            self.compact_revision = page.compact_revision

    def add_archive(self, backup: ArchiveBackup, key: bytes, revision: int, live: bytes) -> None:
        """Print the archive's versions that are older than those printed so far.

        `revision` is the newest to list, or 0. `live` is the ID of the cluster's history, which is preferred in the
        archive. For end(), this also records where the archive begins and ends, and which revisions it lacks.
        """
        compacted = self.compact_revision  # 0 without the cluster
        # The archive is read up to --rev or the cluster's compaction, whichever is older. 0 means to its end.
        last = min(filter(None, (revision, compacted)), default=0)
        with backup.versions(key, last, live) as found:
            end = found.spans[-1][1]
            if not compacted and revision > end:
                raise Failure(Exit.ERROR, f"the archive's history ends at revision {end}, before {revision}")
            last = last or end
            newest = min(last, self._oldest - 1) if self._oldest else last
            for event, seconds in found.newest_first(newest):
                if self._limit and self._out.items == self._limit:
                    self.more = True
                    break
                self._print(browse.version_of(event, seconds))
        # A span is a range of revisions that the archive has. The gaps lie between the spans, and between the archive's
        # end and the cluster's compaction. Only those within the listed revisions are reported.
        spans = [*found.spans, (compacted, compacted)] if compacted > end else found.spans
        self._gaps = [
            (before + 1, after)
            for (_, before), (after, _) in pairwise(spans)
            if before < last and not (self.more and after < self._oldest)
        ]
        self.compact_revision = min(spans[0][0], compacted or end)
        self._archive_end = 0 if compacted or revision else end

    def _print(self, one: Version) -> None:
        out = self._out
        progress.count(1, "versions listed")
        self._oldest = one.revision
        if one.time is not None:
            # Versions come newest first, so their times must not rise, nor be in the future, beyond these tolerances.
            if one.time > min(self._newer_time + BACK_MS / 1000, time.time() + SKEW_SECONDS):
                self._wrong_clock = self._wrong_clock or one.revision
            self._newer_time = one.time
        if out.json:
            out.item(_version_json(one))
            return
        header = _history_line("REVISION", "TIME", "CHANGE", "VERSION", "VALUE")
        when = _when(one.time)
        if one.value is None:
            out.row(header, _history_line(one.revision, when, "DELETE", "-", ""))
        else:
            value = out.text(one.value, None if self._full else VALUE_BYTES)
            out.row(header, _history_line(one.revision, when, "PUT", one.version, value))

    def end(self, key: bytes, revision: int, *, has_archive: bool) -> None:
        """Finish the output, and say why the list ends and what it may lack."""
        out = self._out
        compacted = self.compact_revision
        if out.json:
            gaps = {"gaps": self._gaps} if has_archive else {}
            out.end(key=to_base64(key), more=self.more, compact_revision=compacted, **gaps)
        elif self.more:
            out.note("there are older versions; --limit 0 lists all")
        elif compacted > 1 and has_archive:
            out.note(f"this history of the archive begins at revision {compacted}, and has no older versions")
        elif compacted > 1:
            out.note(f"the history before revision {compacted} is compacted; --archive reads older versions")
        elif not out.items and not self._gaps:
            last = revision or self._archive_end
            out.note(f"the key did not exist up to revision {last}" if last else "the key has never existed")
        if self._archive_end:
            out.note(f"the archive ends at revision {self._archive_end}")
        for first, last in self._gaps:
            out.note(f"the archive lacks revisions {first} to {last}, so versions among them may be missing")
        if self._wrong_clock:
            out.note(
                f"the times are uncertain, because a clock was wrong: revision {self._wrong_clock} has a later time "
                "than a newer revision, or than this machine's clock"
            )


def _history_line(revision: object, when: str, change: str, version: object, value: str) -> str:
    return f"{revision:>10}  {when:25}  {change:6}  {version:>7}" + (f"  {value}" if value else "")


def _version_json(one: Version) -> dict[str, object]:
    shown: dict[str, object] = {"revision": one.revision, "time": None if one.time is None else times.show(one.time)}
    if one.value is None:
        return shown | {"type": "DELETE"}
    numbers = {"version": one.version, "create_revision": one.create_revision, "lease": one.lease_id}
    return shown | {"type": "PUT", **numbers, "value": to_base64(one.value)}
