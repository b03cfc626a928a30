"""The `backup list` command, which prints one line for each chain of an archive.

A chain is a snapshot and the changes that follow it without a gap. A history, which --help calls a timeline, is the
life of one cluster between two restores. Histories conflict if they overlap in time, as after a restore drill.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime

import click

from kvorum._shared.backup import choice
from kvorum._shared.backup.archive import Catalogue, Chain
from kvorum._shared.cli import progress
from kvorum.ctl.backup.options import opened
from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Command, Settings, with_settings


@click.command("list", cls=Command, short_help="Lists what an archive can restore")
@click.argument("location", metavar="ARCHIVE")
@click.option("--age-identity", multiple=True, hidden=True, expose_value=False)
@with_settings
def list_chains(settings: Settings, location: str) -> None:
    """Prints one line for each snapshot in ARCHIVE, with the revisions and times that can be restored from it. Needs
    neither a cluster nor a private key. Fails if a file is missing or truncated; `backup verify` also finds altered
    ones. Warns of timelines that overlap in time."""
    printer = settings.printer()
    printer.refuse("protobuf", "fields")
    with opened(location) as archive, progress.clock("Listing the archive"):
        catalogue = archive.catalogue()
    if printer.format == "json":
        print(go_format.dumps(_as_json(catalogue)))
    elif catalogue.chains:
        header = ["history", "cluster id", "revisions", "from", "to", "snapshot", "changes", "state"]
        print(go_format.table(header, [_row(catalogue, chain) for chain in catalogue.chains]).rstrip("\n"))
        # If the newest history has a conflict, there is no single newest point.
        if not choice.is_contested(catalogue):
            end = catalogue.chains[-1].end
            print(f"Newest restorable point: revision {end.revision} at {_time(end.time)}, {_age(end.time)} s ago")
    for conflict in choice.conflict_texts(catalogue):
        warn(conflict)
    for damage in catalogue.damage:
        good = damage.last_good
        warn(f"{damage}; the last good point before it is revision {good.revision}" if good else str(damage))
    if catalogue.damage:
        raise Failure(Exit.ERROR, f"the archive {archive.location} is damaged")


def _row(catalogue: Catalogue, chain: Chain) -> list[str]:
    snapshot = chain.snapshot
    notes = [", encrypted"] if snapshot.encrypted else []
    if any(snapshot.history in conflict for conflict in catalogue.conflicts):
        notes.append(", conflict")
    return [
        choice.name(catalogue, snapshot.history),
        f"{snapshot.cluster_id:x}",
        f"{snapshot.point.revision} to {chain.end.revision}",
        _time(snapshot.point.time),
        _time(chain.end.time),
        go_format.size(snapshot.size),
        go_format.size(chain.change_bytes),
        ("broken" if chain.broken else "complete") + "".join(notes),
    ]


def _as_json(catalogue: Catalogue) -> dict[str, object]:
    chains = [
        {
            "history": chain.generation,
            "cluster_id": f"{chain.snapshot.cluster_id:x}",
            "snapshot": chain.snapshot.name,
            "encrypted": chain.snapshot.encrypted,
            "first_revision": chain.snapshot.point.revision,
            "last_revision": chain.end.revision,
            "first_time": _time(chain.snapshot.point.time),
            "last_time": _time(chain.end.time),
            "snapshot_bytes": chain.snapshot.size,
            "segments": chain.segments,
            "change_bytes": chain.change_bytes,
            "broken": chain.broken is not None,
        }
        for chain in catalogue.chains
    ]
    damage = [
        {"name": each.name, "problem": each.reason, "last_good_revision": each.last_good and each.last_good.revision}
        for each in catalogue.damage
    ]
    end = catalogue.chains[-1].end if chains and not choice.is_contested(catalogue) else None
    newest = end and {"revision": end.revision, "time": _time(end.time), "age_seconds": _age(end.time)}
    conflicts = [[choice.name(catalogue, history) for history in conflict] for conflict in catalogue.conflicts]
    return {"newest": newest, "chains": chains, "damage": damage, "conflicts": conflicts}


def _time(seconds: float) -> str:
    """Format a Unix time in UTC. It has milliseconds, so that the ends of a range can be given to --to-time."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _age(seconds: float) -> float:
    return round(time.time() - seconds, 1)
