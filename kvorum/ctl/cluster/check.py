"""The `check health` command. `check perf` and `check datascale` are in load.py."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from itertools import islice

import click

from kvorum import errors
from kvorum._shared.backup import choice
from kvorum._shared.backup.archive import READ_AHEAD_SEGMENTS, Archive, ArchiveError, Chain, DamagedPiece
from kvorum._shared.backup.objects import StoreError
from kvorum._shared.backup.store import open_store
from kvorum._shared.cli import progress
from kvorum._shared.overview import thresholds, way_back
from kvorum._shared.overview.diagnosis import Problem, problems
from kvorum._shared.overview.survey import Survey
from kvorum._shared.overview.tables import Table, member_table
from kvorum._shared.printable import printable
from kvorum._shared.threads import parallel_map
from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.cluster import load
from kvorum.ctl.cluster.one_survey import take_survey
from kvorum.ctl.cluster.report import member_overview


@click.group("check", cls=Group, short_help="Checks the health, the speed and the memory use of the cluster")
def check() -> None:
    """Checks the health, the write performance and the memory use of the cluster."""


@check.command("health", cls=Command, short_help="Reports the cluster's problems and how to fix them")
@click.option("--archive", metavar="ARCHIVE", help="Also check the continuous backup in this directory or bucket.")
@with_settings
def health(settings: Settings, archive: str | None) -> None:
    """Queries every member, and reports each problem with its remedy. A table follows, with each member's role, release
    and lag in log entries, and the members that it cannot reach. "-" means unknown.

    It detects unreachable, lagging or overloaded members, broken links between members, peer URLs that do not respond,
    hung or crashing processes, a missing leader, alarms, a damaged store, a slow disk, a nearly full quota or disk,
    expiring certificates, failed reloads, failed or missing daily snapshots, clock skew, settings that differ, and an
    even number of voting members. Name every node in --endpoints to detect nodes that form separate clusters. With
    --archive, it also detects a continuous backup that has stopped or lacks a file, and reads the newest snapshot and
    its changes to verify their checksums. Exits with 0 only if it finds no problem.

    It also says to which release the cluster can go back: on a terminal, in JSON, and whenever a member has
    compatible-with. --command-timeout limits the whole query of the members, so raise it for distant ones.
    """
    settings.printer().refuse("fields", "protobuf", "table")
    try:
        survey = take_survey(settings)
    except (errors.Unavailable, errors.Ambiguous) as error:
        remedy = f"Check that a member runs at {', '.join(settings.endpoints)}, or name others with --endpoints."
        remedy += " For a distant member, raise --command-timeout."
        if settings.user:
            remedy += " Without a quorum, read a member's status page, which needs no login."
        raise Failure(Exit.BAD_CONNECTION, f"no endpoint answers: {error.text}\n{remedy}") from None
    found = problems(survey)
    if archive is not None:
        with progress.clock("Checking the archive"):
            found += _backup_problems(archive, survey.cluster_id)
    release, _ = way_back.oldest_release(survey)
    if settings.write_out == "json":
        listed = [one._asdict() for one in found]
        members = [member_overview(survey, one) for one in survey.members]
        print(go_format.dumps({"health": not found, "problems": listed, "can_go_back_to": release, "members": members}))
    else:
        lines = _described(survey, found)
        if release and (sys.stdout.isatty() or way_back.is_requested(survey)):
            lines.append(way_back.describe(survey))
        print(*map(_safe, lines), "", *_aligned(member_table(survey)), sep="\n")
    if found:
        raise click.exceptions.Exit(Exit.ERROR)


check.add_command(load.perf)
check.add_command(load.datascale)


def _backup_problems(location: str, cluster_id: int) -> Iterator[Problem]:
    remedy = "Check that the agent runs, and read its log (`journalctl -u kvorum-continuous-backup`)."
    doubt = f"Correct --archive if it is a mistake. {remedy}"
    began = time.time()  # listing a large archive takes a while
    try:
        with open_store(location, wait=False) as store:
            archive = Archive(store)
            catalogue = archive.catalogue()
            own = [chain for chain in catalogue.chains if chain.snapshot.cluster_id == cluster_id]
            damage = catalogue.damage or (_altered(archive, own[-1]) if own else [])
    except (ArchiveError, StoreError) as error:
        yield Problem("", f"The backup cannot be read: {error}.", doubt)
        return
    ends = [chain.end.time for chain in own]
    if not ends:
        yield Problem("", f"The archive has no backup of this cluster, whose ID is {cluster_id:x}.", doubt)
    elif (age := began - max(ends)) > thresholds.BACKUP_SECONDS:
        yield Problem("", f"The backup is behind: its newest restorable point is {age:,.0f} s old.", remedy)
    if damage:
        yield Problem("", f"The archive is damaged: {damage[0]}.", "See `kvorumctl backup verify`.")
    if choice.is_contested(catalogue):
        what = "Another cluster has written to the archive, so a restore needs a choice."
        yield Problem("", what, "`kvorumctl backup list` shows the histories. Stop the other cluster's agent.")


def _altered(archive: Archive, chain: Chain) -> list[DamagedPiece]:
    """The first of the chain's files whose checksum is wrong, in a list that is empty if there is none."""
    segments = archive.segments(chain)
    try:
        archive.check_snapshot(chain.snapshot)
        while some := list(islice(segments, READ_AHEAD_SEGMENTS)):
            parallel_map(archive.body, some)
    except DamagedPiece as damage:
        return [] if archive.has_expired(chain.snapshot) else [damage]
    return []


def _described(survey: Survey, found: Sequence[Problem]) -> list[str]:
    """The lines of the text output: each problem with its remedy, or one line that says that all is well."""
    if not found:
        leader = survey.leader
        assert leader is not None, "no leader is a problem"
        members = "1 member answers" if len(survey.members) == 1 else f"all {len(survey.members)} members answer"
        return [f"All is well: {members}, and {leader.name} leads."]
    lines: list[str] = []
    for member, what, remedy in found:
        lines += [f"{member}: {what}" if member else what, f"  {remedy}"]
    return lines


def _aligned(table: Table) -> Iterator[str]:
    """The lines of a table. No cell is shortened, so that a name can be pasted into a command."""
    rows = [[_safe(cell) for cell in row] for row in (table.header, *table.rows)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()


def _safe(text: str) -> str:
    """The text with its control characters escaped. A member's name can have any."""
    return text if text.isprintable() else printable(text.encode(errors="surrogateescape"))
