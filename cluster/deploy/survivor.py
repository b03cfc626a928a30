"""The option SURVIVOR: after a loss of quorum, one member continues alone, and the other hosts then join it.
recovery.py describes the whole recovery. Pure.

`site.holders` are the hosts that count as present members. `site.caller` is a voter that serves, or None. A machine's
`position` is the (term, index) of its last log entry, and its `facts.alone` is the report of a member that runs without
a leader. A machine `is_former` if its data is that of a cluster which an earlier recovery has replaced.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.deploy import commands, members, restoring, situations, upgrades
from cluster.deploy.facts import MEMBER_UNIT, RECOVERED
from cluster.deploy.phases import Phase
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Disable, File, Force, Refusal, Step


def named(site: Site) -> Machine:
    """The machine that the option SURVIVOR names. Raises Refusal if it is not reachable, or has no usable data."""
    name = site.inventory.survivor
    found = next((machine for machine in site.machines if name in (machine.alias, machine.name)), None)
    if found is None:
        raise Refusal(f"SURVIVOR is {name}, which is not a reachable member of the inventory")
    if not found.facts.data or not found.facts.data.member or found.facts.data.refused or found.is_former:
        raise situations.Lost(f"SURVIVOR is {name}, which has no usable data.", site)
    if found.facts.data.lacks_wal:
        wal_dir = found.data_directories[1]
        raise situations.Lost(f"SURVIVOR is {name}, whose {wal_dir} is empty. If it is not mounted, mount it.", site)
    return found


def check(site: Site, phase: Phase) -> None:
    """Raise Refusal if a quorum still serves, or if another member has a newer log than the survivor. This is checked
    in every round until the survivor continues alone."""
    survivor = named(site)
    if phase is not Phase.PREPARING and site.members == (survivor.member,):
        return  # an interrupted run has made it the only member
    if site.caller:
        raise Refusal(
            f"SURVIVOR is refused, because a quorum serves at {site.caller.alias}. REMOVE=NAME replaces a lost member"
        )
    best = situations.newest(site)
    if best and best.position > survivor.position:
        raise Refusal(
            f"{best.alias} has newer data than {survivor.alias} ({_logged(best)}, against {_logged(survivor)}). Run:\n"
            f"{commands.line(site.inventory, SURVIVOR=best.alias)}\n"
            f"If {best.alias} is not to be trusted, turn it off and take it out of the inventory"
        )


def check_request(site: Site) -> None:
    """Raise Refusal if the old cluster may still regain its quorum, if one of its members runs outside the inventory,
    or if the package cannot read the data. This needs the members' reports, so it comes before the run stops them."""
    running = [machine.facts.alone for machine in site.holders if machine.facts.alone]
    if situations.can_return(site):
        raise Refusal("SURVIVOR is refused, because a majority still has its data or runs: run without it")
    if len(situations.usable(site)) > 1 and not running:
        raise Refusal("SURVIVOR is refused, because no member runs, and they may have a quorum: run without it first")
    own_urls = {url for machine in site.machines for url in machine.peer_urls}
    for member in (member for known in running for member in known.members):
        if member.listening and own_urls.isdisjoint(member.peer_urls):
            raise Refusal(
                f"{member.name} still runs at {member.peer_urls[0]}: stop it, or add its host to the inventory"
            )
    upgrades.check(site)


def describe(site: Site) -> Iterator[str]:
    """The lines that tell the operator what the recovery loses, and whether a backup archive has newer data."""
    survivor = named(site)
    archived = site.run.source
    yield (
        f"{survivor.alias} continues alone from {_logged(survivor)}, and the other hosts join it. Writes that only the "
        "lost members had are lost"
    )
    alone = survivor.facts.alone
    if archived and (alone is None or archived.highest > alone.revision):
        if alone:
            verdict = f"is newer: {survivor.alias} lacks its last {archived.highest - alone.revision} revisions"
        else:
            verdict = f"may be newer: {survivor.alias} does not run, so its revision is not known"
        yield (
            f"{archived.path} has revision {archived.highest}, and {verdict}. To keep them, run this instead:\n"
            f"{commands.restore(site.inventory, site.keyring, archived.path, archived.point)}"
        )


def _logged(machine: Machine) -> str:
    term, index = machine.position
    return f"log entry {index} of term {term}"


def steps(site: Site) -> Iterator[Step]:
    """The steps that make the survivor the only member. The other members stop first, because a node refuses to
    continue alone while another member runs."""
    survivor = named(site)
    recovery = site.keyring.recovery
    others = [machine for machine in site.holders if machine is not survivor]
    if running := [machine for machine in others if machine.facts.unit().running or machine.facts.unit().enabled]:
        yield from (Disable(machine.alias, f"stop {machine.name}", MEMBER_UNIT) for machine in running)
        return
    yield Force(
        survivor.alias,
        f"make {survivor.name} the only member",
        config=members.config_of(site, survivor),
        directories=survivor.directories,
        needs=survivor.revocation_lists,
        install=not site.is_current(survivor),
        former=survivor.data_directories,
        suffix=restoring.suffix(recovery),
        bump=restoring.BUMP,
        mark=File(RECOVERED, recovery.id + "\n"),
    )
