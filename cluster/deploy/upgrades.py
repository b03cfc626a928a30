"""What a change of package needs: a check that the new release reads the members' data, a snapshot beforehand, and
advice on how to return to the former release.

`site` is what the playbook knows of the hosts. `site.holders` are the machines that count as present members, and a
machine is *current* if it has the inventory's package. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from cluster.deploy import commands
from cluster.deploy.facts import BACKUPS
from cluster.deploy.inventory import Package
from cluster.deploy.run import SKIPPED
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Refusal, Snapshot, Step

Formats = Mapping[str, int]
UNKNOWN_PACKAGE = "THE-FORMER-PACKAGE"


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]+", version)[:3]]


def newest_formats(version: str, declared: Formats) -> Formats:
    """The versions of the newest on-disk formats that a release reads and writes: those that its package has
    `declared`, or the known ones of releases up to 0.3.0, which declare none."""
    return declared or {"directory": 1, "wal": 2, "store": 5 if numbers(version) < [0, 3] else 6}


def restores_the_id(package: Package) -> bool:
    """Whether the package has `kvorum snapshot restore --cluster-id`."""
    return bool(package.formats)


def restores_compressed(package: Package, compatible_with: object) -> bool:
    """Whether the package's restore compresses large values, given the value of the setting compatible-with."""
    is_held_back = bool(compatible_with) and numbers(str(compatible_with)) < [0, 6]
    return numbers(package.version) >= [0, 7] and not is_held_back


def fences_holders(package: Package) -> bool:
    """Whether the package can make clients notice a loss of writes after a recovery: by giving leases new IDs, and by
    raising the revision of a member that continues alone."""
    return numbers(package.version) >= [0, 5]


def check(site: Site) -> None:
    """Raise Refusal if the package cannot read a member's data, or if it is named only by an outdated command that the
    playbook printed before a later upgrade."""
    _check_outdated_command(site)
    package = site.inventory.package
    readable = newest_formats(package.version, package.formats)
    for machine in (machine for machine in site.holders if machine.facts.version and not site.is_current(machine)):
        for name, found in _formats(site, machine).items():
            if found > readable.get(name, 0):
                raise Refusal(
                    f"the {name} on {machine.alias} has format {found}, but kvorum {package.version} reads only up to "
                    f"format {readable.get(name, 0)}. To go back to it, and lose what was written since the upgrade, "
                    f"run:\n{commands.restore(site.inventory, site.keyring, _last_snapshot(site))}"
                )


def _check_outdated_command(site: Site) -> None:
    """Raise Refusal if a command that was printed before an upgrade would now take the members back to its package."""
    inventory = site.inventory
    # A command that the playbook prints names its package by checksum (`is_pinned`). Such a command is suspect only if
    # it has no recovery to carry out: the recovery was complete before this run (SKIPPED), or it asks for none.
    only_confirms = bool(inventory.confirm) and not inventory.recovery
    if not inventory.is_pinned or not (site.run.chosen == SKIPPED or only_confirms):
        return
    if site.holders and not any(map(site.is_current, site.holders)):
        raise Refusal(
            "the members have got another package since this command was printed, and it would replace that. Run it "
            "with the PACKAGE that they have now"
        )


def _formats(site: Site, machine: Machine) -> Formats:
    """The versions of the on-disk formats of the member's data. If its release does not report them, the highest
    versions that they can have.

    The store's format rises on all members together, once each of them reads the new one. So the oldest release among
    the serving members limits it.
    """
    facts = machine.facts
    if facts.data and facts.data.formats:
        return facts.data.formats
    others = [other.facts for other in site.holders if other.serves and other.facts.version]
    bounds = [
        (observed.data and observed.data.formats) or newest_formats(observed.version, observed.formats)
        for observed in (facts, *others)
    ]
    return {**bounds[0], "store": min(bound["store"] for bound in bounds)}


def _last_snapshot(site: Site) -> str:
    taken = [
        (age, f"{machine.alias}:{path}") for machine in site.machines for path, age in machine.facts.snapshots.items()
    ]
    return min(taken)[1] if taken else "SNAPSHOT-OF-THAT-RELEASE"


def snapshot(site: Site) -> Iterator[Step]:
    """The step that saves a snapshot before the first member gets a new package. There is no step if no member serves,
    or if an interrupted run has saved that snapshot within the last hour."""
    members = [machine for machine in site.holders if machine.facts.data]
    if not site.view or any(map(site.is_current, members)):
        return
    path = f"{BACKUPS}/before-upgrade-{site.inventory.package.checksum[:12]}.db"
    if not any(machine.facts.snapshots.get(path, 3600) < 3600 for machine in members):
        serving = [machine for machine in members if machine.facts.view and machine.facts.view.members]
        chosen = max(serving, key=lambda machine: machine.facts.system.free_bytes)
        yield Snapshot(chosen.alias, f"save a snapshot as {path}", path, site.view.size)


def way_back(site: Site) -> str:
    """The advice on how to go back if a member does not start with the inventory's package. It is "" if no member has
    another package, and there is no snapshot from before an upgrade."""
    others = [machine.facts for machine in site.holders if machine.facts.version and not site.is_current(machine)]
    if not others and not any(machine.facts.snapshots for machine in site.machines):
        return ""
    former = site.run.former_package or UNKNOWN_PACKAGE
    which = f"kvorum {others[0].version}, which the other members run" if others else "the former package"
    return f"If the upgrade is the cause, go back to {which}:\n{commands.line(site.inventory, PACKAGE=former)}"
