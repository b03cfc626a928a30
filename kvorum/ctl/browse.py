"""Commands that show what the store holds: history, ls, du.

They print each page when it arrives, also in JSON, so their memory does not depend on the size of the result.
"""

from __future__ import annotations

import base64
import json
import math
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from itertools import pairwise
from typing import TYPE_CHECKING, Any

import click

from kvorum import errors
from kvorum._shared.cli import progress, times
from kvorum._shared.printable import printable
from kvorum._shared.time_marks import BACK_MS
from kvorum.core import browse
from kvorum.core.browse import DiskUsage, Usage, Version
from kvorum.ctl import archives, go_format
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.key_selection import SelectingCommand, key_argument, prefix_option, selection
from kvorum.ctl.options import Bytes, Command, Revision, Settings, with_settings
from kvorum.sync.browse import pages
from kvorum.undo.backups import ArchiveBackup
from kvorum.undo.moments import SKEW_SECONDS
from kvorum.undo.timeline import Timeline

if TYPE_CHECKING:
    from kvorum.sync.client import Client

VALUE_BYTES = 100
"""`history` shortens longer values, unless --full is given."""
PARTIAL = "you may read only some keys with this prefix; the others are left out"

_prefix = click.argument("prefix", default=b"", type=Bytes(), metavar="[PREFIX]")
_separator = click.option(
    "--separator", default="/", type=Bytes(), help="What separates the levels of a key.  [default: /]"
)


class _Output:
    """Writes lines of text, or one JSON object that begins with the list `field`."""

    def __init__(self, settings: Settings, field: str) -> None:
        settings.printer().refuse("fields", "protobuf", "table")
        self.json = settings.write_out == "json"
        self._hex, self._opening = settings.hex, f'{{"{field}":['
        self.items = 0

    def text(self, raw: bytes, limit: int | None = None) -> str:
        if self._hex:
            return go_format.hexed(raw[:limit]) + ("\\..." if raw[:limit] != raw else "")
        return printable(raw, limit)

    def line(self, text: str) -> None:
        sys.stdout.buffer.write(text.encode() + b"\n")

    def row(self, header: str, text: str) -> None:
        """A line of a table, after the header if it is the first."""
        if not self.items:
            self.line(header)
        self.items += 1
        self.line(text)

    def item(self, value: object) -> None:
        sys.stdout.buffer.write((("," if self.items else self._opening) + _dumps(value)).encode())
        self.items += 1

    def end(self, **fields: object) -> None:
        """Close the JSON list, and add the object's other fields."""
        self.line(f"{'' if self.items else self._opening}],{_dumps(fields)[1:]}")

    def note(self, text: str) -> None:
        sys.stdout.buffer.flush()
        print(f"Note: {text}", file=sys.stderr)


def _dumps(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _base64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


def _name_json(name: bytes) -> dict[str, object]:
    return {"name": _base64(name), "text": printable(name)}


def _check_separator(separator: bytes) -> None:
    if not separator:
        raise Failure(Exit.BAD_ARGS, "--separator cannot be empty")


# ---- history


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
    """Lists the puts and deletions of KEY, or of the keys under --prefix, newest first, with their revisions and
    approximate times. The list ends at the last compaction. For one KEY, --archive continues it, and also works
    without the cluster."""
    try:
        keys = selection(one_key, prefix)
    except Failure:
        raise errors.EmptyKey from None
    if not keys.exact:
        if any(archive.values()):
            raise Failure(Exit.BAD_ARGS, "an archive's history is read for one KEY. For a prefix, use `diff --archive`")
        _prefix_history(settings, keys.key, limit, rev, full)
        return
    name = keys.key
    listing = _Versions(_Output(settings, "versions"), limit, full)
    with archives.sources(settings, name, **archive) as (client, backup, live):
        if client is not None:
            listing.add_cluster(client, name, rev)
        if backup is not None and not listing.more and (client is None or listing.compact_revision > 1):
            listing.add_archive(backup, name, rev, live)
    listing.end(name, rev, has_archive=backup is not None)


def _prefix_history(settings: Settings, prefix: bytes, limit: int, revision: int, full: bool) -> None:
    out = _Output(settings, "changes")
    header = _history_line("REVISION", "TIME", "CHANGE", "VERSION", "KEY = VALUE")
    more = False
    with settings.connected() as client:
        timeline = Timeline(client, prefix, revision, None if full or out.json else VALUE_BYTES + 1)
        for key, one in timeline:
            if limit and out.items == limit:
                more = True
                break
            if out.json:
                out.item({"key": _base64(key), **_version_json(one)})
            elif one.value is None:
                out.row(header, _history_line(one.revision, _when(one), "DELETE", "-", out.text(key)))
            else:
                text = f"{out.text(key)} = {out.text(one.value, None if full else VALUE_BYTES)}"
                out.row(header, _history_line(one.revision, _when(one), "PUT", one.version, text))
    if out.json:
        out.end(prefix=_base64(prefix), more=more, compact_revision=timeline.compact_revision)
    elif more:
        out.note("there are more changes; --limit 0 lists all")
    elif timeline.compact_revision > 1:
        out.note(f"the history before revision {timeline.compact_revision} is compacted")
    elif not out.items:
        out.note("no key with this prefix has been written")


def _when(one: Version) -> str:
    return "-" if one.time is None else times.show(one.time)


class _Versions:
    """Prints a key's versions, newest first: those of the cluster, and then the older ones of an archive."""

    def __init__(self, out: _Output, limit: int, full: bool) -> None:
        self._out, self._limit, self._full = out, limit, full
        self.more = False
        self.compact_revision = 0
        self._oldest = 0  # the revision that was listed last
        self._newer_time = math.inf
        self._wrong_clock = 0  # the newest revision whose time is later than a newer one's, or in the future
        self._gaps: list[tuple[int, int]] = []
        self._archive_end = 0

    def add_cluster(self, client: Client, key: bytes, revision: int) -> None:
        for page in pages(client.call, browse.history_pages(key, revision, self._limit, None)):
            for one in page.versions:
                self._print(one)
            self.more, self.compact_revision = page.more, page.compact_revision

    def add_archive(self, backup: ArchiveBackup, key: bytes, revision: int, live: bytes) -> None:
        compacted = self.compact_revision  # 0 without the cluster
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
        spans = [*found.spans, (compacted, compacted)] if compacted > end else found.spans
        self._gaps = [
            (before + 1, after)
            for (_, before), (after, _) in pairwise(spans)
            if before < last and not (self.more and after < self._oldest)
        ]
        self.compact_revision = min(spans[0][0], compacted or end)
        self._archive_end = 0 if compacted or revision else end

    def _print(self, one: Version) -> None:
        out, self._oldest = self._out, one.revision
        if one.time is not None:
            if one.time > min(self._newer_time + BACK_MS / 1000, time.time() + SKEW_SECONDS):
                self._wrong_clock = self._wrong_clock or one.revision
            self._newer_time = one.time
        if out.json:
            out.item(_version_json(one))
            return
        header = _history_line("REVISION", "TIME", "CHANGE", "VERSION", "VALUE")
        when = _when(one)
        if one.value is None:
            out.row(header, _history_line(one.revision, when, "DELETE", "-", ""))
        else:
            value = out.text(one.value, None if self._full else VALUE_BYTES)
            out.row(header, _history_line(one.revision, when, "PUT", one.version, value))

    def end(self, key: bytes, revision: int, *, has_archive: bool) -> None:
        out, compacted = self._out, self.compact_revision
        if out.json:
            gaps = {"gaps": self._gaps} if has_archive else {}
            out.end(key=_base64(key), more=self.more, compact_revision=compacted, **gaps)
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
    return shown | {"type": "PUT", **numbers, "value": _base64(one.value)}


# ---- ls


@click.command("ls", cls=Command, short_help="Lists the keys and folders one level below a prefix")
@_prefix
@_separator
@with_settings
def ls(settings: Settings, prefix: bytes, separator: bytes) -> None:
    """Lists the keys and folders one level below PREFIX, one full name a line. A folder's name ends with the separator.

    A PREFIX without the trailing separator selects the key and the folder of that name or, if neither exists, the names
    that begin with it."""
    out = _Output(settings, "names")
    _check_separator(separator)
    with settings.connected() as client:
        for page in pages(client.call, browse.list_pages(prefix, separator, None)):
            for name in page.names:
                if out.json:
                    out.item(_name_json(name))
                else:
                    out.line(out.text(name))
    if out.json:
        out.end(partial=page.partial)
    elif page.partial:
        out.note(PARTIAL)


# ---- du


@click.command("du", cls=Command, short_help="Shows how much space the keys below a prefix occupy")
@_prefix
@_separator
@click.option(
    "--limit",
    default=browse.CHILDREN,
    type=Revision(),
    help=f"Show this many of the largest children; 0 shows all, in key order.  [default: {browse.CHILDREN}]",
)
@click.option(
    "--largest",
    default=browse.LARGEST,
    type=click.IntRange(0, browse.LARGEST_MAX),
    help=f"Show this many of the largest keys.  [default: {browse.LARGEST}]",
)
@with_settings
def du(settings: Settings, prefix: bytes, separator: bytes, limit: int, largest: int) -> None:
    """Shows the space that each child of PREFIX occupies, as the quota counts it, and the largest keys. PREFIX is
    interpreted as by `ls`.

    \b
    KEYS      keys that exist now
    LIVE      their current versions; only a deletion and a compaction free this space
    HISTORY   older versions and deleted keys; a compaction frees this space
    """
    out = _Output(settings, "children")
    _check_separator(separator)

    def show(child: Usage) -> None:
        if out.json:
            out.item(_usage_json(child))
        else:
            out.row(_USAGE_HEADER, _usage_line(child, out.text(child.name)))

    with settings.connected() as client, _bar(shown=bool(limit) or not sys.stdout.isatty()) as update:
        found = client.du(
            prefix,
            separator=separator,
            limit=limit,
            largest=largest,
            on_child=None if limit else show,
            progress=lambda keys, expected: update(keys if expected else 0, expected, f"{keys:,} keys"),
        )
    for child in found.children:
        show(child)
    if not limit:
        found = found._replace(omitted=0)
    if out.json:
        whole = {"size_in_use": found.size_in_use, "other_bytes": found.other_bytes} if found.size_in_use else {}
        keys = list(map(_usage_json, found.largest))
        out.end(omitted=found.omitted, total=_usage_json(found.total), largest=keys, partial=found.partial, **whole)
    else:
        _print_summary(out, found)


def _bar(*, shown: bool) -> AbstractContextManager[Callable[[float, float, str], None]]:
    return progress.bar("Reading") if shown else nullcontext(lambda done, total, detail: None)


_USAGE_HEADER = f"{'KEYS':>11}  {'LIVE':>8}  {'HISTORY':>8}  {'TOTAL':>8}  NAME"


def _usage_line(usage: Usage, name: str) -> str:
    sizes = [f"{go_format.size(size):>8}" for size in (usage.live_bytes, usage.history_bytes, usage.total_bytes)]
    return "  ".join([f"{usage.keys:>11,}", *sizes, name])


def _usage_json(usage: Usage) -> dict[str, object]:
    sizes = {"keys": usage.keys, "live_bytes": usage.live_bytes, "history_bytes": usage.history_bytes}
    return _name_json(usage.name) | sizes


def _print_summary(out: _Output, found: DiskUsage) -> None:
    if found.omitted:
        columns = zip(found.total[1:], *[child[1:] for child in found.children], strict=True)
        rest = Usage(b"", *[total - sum(shown) for total, *shown in columns])
        out.row(_USAGE_HEADER, _usage_line(rest, f"({found.omitted:,} more; --limit 0 shows all)"))
    out.row(_USAGE_HEADER, _usage_line(found.total, "(total)"))
    if found.largest:
        out.line("\nLargest keys:")
        for key in found.largest:
            out.line(_usage_line(key, out.text(key.name)))
    if found.size_in_use:
        in_use, other = go_format.size(found.size_in_use), go_format.size(found.other_bytes)
        out.line(f"\nThe quota counts {in_use} in use: this total, and {other} for leases and mass deletions.")
    if found.partial:
        out.note(PARTIAL)
