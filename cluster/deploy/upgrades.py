"""What a change of package needs: a check that the new release can follow the running ones and reads the members' data,
a snapshot beforehand, and advice on how to return to the former release.

`site` is what the playbook knows of the hosts. `site.holders` are the machines that count as present members, and a
machine is *current* if it has the inventory's package. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from cluster.deploy import commands
from cluster.deploy.facts import BACKUPS, Facts
from cluster.deploy.inventory import Inventory
from cluster.deploy.run import SKIPPED
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Refusal, Snapshot, Step

Formats = Mapping[str, int]
UNKNOWN_PACKAGE = "THE-FORMER-PACKAGE"
OLDEST = "0.8.0"
"""The oldest release that the playbook installs, and from which a rolling upgrade to a later one starts."""


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]+", version)[:3]]


def _is_old(version: str) -> bool:
    return bool(version) and numbers(version) < numbers(OLDEST)


def check_package(version: str) -> None:
    """Raise Refusal if the playbook cannot install the release `version`."""
    if _is_old(version):
        raise Refusal(
            f"the playbook cannot install kvorum {version}, only {OLDEST} or later. To go back to it, stop all "
            "members, and deploy it with the playbook of that release"
        )


def check_releases(inventory: Inventory, facts: Mapping[str, Facts]) -> None:
    """Raise Refusal if the package is too old, or if a host has or runs a release that the package cannot follow.

    This also holds for a recovery, which installs the package before it stops the members.
    """
    check_package(inventory.package.version)
    aliases = [host.alias for host in inventory.hosts]
    if outdated := [alias for alias in aliases if facts[alias].has_old_layout]:
        raise Refusal(
            f"the playbook cannot replace kvorum 0.3.0 or earlier on {', '.join(outdated)}, even if the members are "
            f"stopped. Upgrade to {OLDEST} first, with the playbook or the installer of that release, which keeps the "
            "data and the settings"
        )
    releases = {alias: facts[alias].unit().release for alias in aliases}
    old = [f"{alias} runs {release}" for alias, release in releases.items() if _is_old(release)]
    if old and numbers(inventory.package.version)[:2] > numbers(OLDEST)[:2]:
        raise Refusal(
            f"{', '.join(old)}, but a rolling upgrade starts from {OLDEST}. Upgrade to {OLDEST} first:\n"
            f"{commands.line(inventory, PACKAGE=f'THE-PACKAGE-OF-{OLDEST}')}\n"
            f"or stop all members: save a snapshot, run `systemctl stop kvorum` on {', '.join(aliases)}, and run this "
            "again"
        )


def check(site: Site) -> None:
    """Raise Refusal if the package cannot read a member's data, or if it is named only by an outdated command that the
    playbook printed before a later upgrade."""
    _check_outdated_command(site)
    package = site.inventory.package
    readable = package.formats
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
    bounds = [(observed.data and observed.data.formats) or observed.formats for observed in (facts, *others)]
    return {**bounds[0], "store": min(bound.get("store", 0) for bound in bounds)}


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
    if others and _is_old(others[0].version):
        return (
            f"If the upgrade is the cause, go back to kvorum {others[0].version}: stop all members, and deploy it with "
            "the playbook of that release"
        )
    former = site.run.former_package or UNKNOWN_PACKAGE
    which = f"kvorum {others[0].version}, which the other members run" if others else "the former package"
    return f"If the upgrade is the cause, go back to {which}:\n{commands.line(site.inventory, PACKAGE=former)}"
