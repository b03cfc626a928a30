"""Commands that show what the store holds: ls and du."""

from __future__ import annotations

import sys

import click

from kvorum._shared.cli import progress
from kvorum._shared.printable import printable
from kvorum.core import browse
from kvorum.core.browse import DiskUsage, Usage
from kvorum.ctl.base import go_format
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.paged_output import PagedOutput, to_base64
from kvorum.ctl.base.parameter_types import Bytes, Revision
from kvorum.sync.browse import pages

PARTIAL = "you may read only some keys with this prefix; the others are left out"

_prefix = click.argument("prefix", default=b"", type=Bytes(), metavar="[PREFIX]")
_separator = click.option(
    "--separator", default="/", type=Bytes(), help="What separates the levels of a key.  [default: /]"
)


def _name_json(name: bytes) -> dict[str, object]:
    return {"name": to_base64(name), "text": printable(name)}


# ---- ls


@click.command("ls", cls=Command, short_help="Lists the keys and folders one level below a prefix")
@_prefix
@_separator
@with_settings
def ls(settings: Settings, prefix: bytes, separator: bytes) -> None:
    """Lists the keys and folders one level below PREFIX, one full name a line. A folder's name ends with the separator.

    A PREFIX without the trailing separator selects the key and the folder of that name or, if neither exists, the names
    that begin with it."""
    out = PagedOutput(settings, "names")
    with settings.connected() as client, progress.task("Listing"):
        for page in pages(client.call, browse.list_pages(prefix, separator, None)):
            progress.count(len(page.names), "names")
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
    out = PagedOutput(settings, "children")

    def show(child: Usage) -> None:
        if out.json:
            out.item(_usage_json(child))
        else:
            out.row(_USAGE_HEADER, _usage_line(child, out.text(child.name)))

    # With --limit 0, the children are printed as they arrive, so there is no bar if they go to the terminal.
    activity = progress.bar if limit or not sys.stdout.isatty() else progress.task
    with settings.connected() as client, activity("Reading") as update:
        found = client.du(
            prefix,
            separator=separator,
            limit=limit,
            largest=largest,
            on_child=None if limit else show,
            progress=lambda keys, expected: update(keys if expected else 0, expected, progress.counted(keys, "keys")),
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


_USAGE_HEADER = f"{'KEYS':>11}  {'LIVE':>8}  {'HISTORY':>8}  {'TOTAL':>8}  NAME"


def _usage_line(usage: Usage, name: str) -> str:
    sizes = [f"{go_format.size(size):>8}" for size in (usage.live_bytes, usage.history_bytes, usage.total_bytes)]
    return "  ".join([f"{usage.keys:>11,}", *sizes, name])


def _usage_json(usage: Usage) -> dict[str, object]:
    sizes = {"keys": usage.keys, "live_bytes": usage.live_bytes, "history_bytes": usage.history_bytes}
    return _name_json(usage.name) | sizes


def _print_summary(out: PagedOutput, found: DiskUsage) -> None:
    if found.omitted:
        # One line for all omitted children: in each numeric column, the total minus the children shown.
        columns = zip(found.total[1:], *[child[1:] for child in found.children], strict=True)
        rest = Usage(b"", *[total - sum(shown) for total, *shown in columns])
        out.row(_USAGE_HEADER, _usage_line(rest, f"({found.omitted:,} more; --limit 0 shows all)"))
    out.row(_USAGE_HEADER, _usage_line(found.total, "(total)"))
    if found.largest:
        out.line("\nLargest keys:")
        for key in found.largest:
            out.line(_usage_line(key, out.text(key.name)))
    if found.size_in_use:
        in_use = go_format.size(found.size_in_use)
        other = go_format.size(found.other_bytes)
        out.line(f"\nThe quota counts {in_use} in use: this total, and {other} for leases and mass deletions.")
    if found.partial:
        out.note(PARTIAL)
