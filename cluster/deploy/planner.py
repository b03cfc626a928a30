"""Chooses the steps of the next round: those of the first stage that has any. Pure, but for new keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from cluster.deploy import backups, checks, clients, members, origins, settings, watching
from cluster.deploy.curve_keys import CurveKeys
from cluster.deploy.facts import MARK, Facts
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA, Inventory
from cluster.deploy.keyring import CURVE, Keyring
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import File, Keep, Refusal, Step, Write, private
from cluster.deploy.trust import Domain


@dataclass(frozen=True)
class Plan:
    """The steps are all `Keep`, or all on hosts. Without steps the run is over, and `problems` says what it has not
    achieved. `following` is the inventory for the next round: a request for a rotation is granted only once."""

    steps: tuple[Step, ...]
    following: Inventory
    notes: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()


def plan(
    inventory: Inventory, facts: Mapping[str, Facts], secrets: Mapping[str, str], now: float, shipped: watching.Shipped
) -> Plan:
    """Raises Refusal."""
    checks.check_systems(inventory, facts)
    site = Site(inventory, facts, Keyring(inventory.secrets, secrets), now)
    checks.check_site(site)
    members.check(site)
    if steps := tuple[Step, ...](origins.establish(site)):
        return Plan(steps, inventory, tuple(site.notes))
    following = replace(inventory, rotate=(), retire=False)
    stages: tuple[Callable[[Site], Iterable[Step]], ...] = (
        origins.requested,
        clients.credentials,  # before the members' files, so that clients trust a certificate before it is served
        members.install,
        _files,
        members.found,
        members.revive,
        members.complete_founding,
        members.change_membership,
        members.roll,
        lambda site: (*members.settle(site), *clients.users(site), *backups.backups(site)),
        lambda site: watching.steps(site, shipped),
    )
    for stage in stages:
        if steps := tuple(stage(site)):
            return Plan(steps, following, tuple(site.notes))
    _conclude(site)
    aliases = (*(host.alias for host in inventory.hosts), *inventory.monitoring)
    problems = {f"{alias} is unreachable: {facts[alias].unreachable}" for alias in aliases if facts[alias].unreachable}
    return Plan((), following, tuple(site.notes), tuple(sorted(problems)))


def is_local(steps: Iterable[Step]) -> bool:
    return any(isinstance(step, Keep) for step in steps)


def _files(site: Site) -> Iterator[Step]:
    """Keys and certificates. Members read them again while they run."""
    sources = Domain(site, PEER_CA), Domain(site, CLIENTS_CA), CurveKeys(site)
    for one in site.machines:
        wanted: dict[str, File] = {MARK: File(MARK, site.keyring.record.id + "\n")}
        for file in (*(file for source in sources for file in source.files(one)), *_copies(site, one)):
            wanted.setdefault(file.path, file)
        if changed := tuple(file for file in wanted.values() if file.content != one.facts.files.get(file.path)):
            names = ", ".join(
                f"{file.path.rpartition('/')[2]}{' (removed)' * (file.content is None)}" for file in changed
            )
            yield Write(one.alias, f"write {names}", changed)


def _copies(site: Site, machine: Machine) -> Iterator[File]:
    """A new member gets the revocation lists and token keys that its settings name from an existing one."""
    if machine in site.holders or not site.model:
        return
    paths = list(machine.revocation_lists)
    paths += [part.partition("=")[2] for part in settings.listed(machine.settings, "auth-token") if "-key=" in part]
    files = site.facts[site.model].files
    yield from (private(path, files[path]) for path in paths if path in files and path not in machine.facts.files)


def _conclude(site: Site) -> None:
    if site.view is None:
        raise Refusal("no member serves. For a lost majority, see docs/operations.md; then run this again")
    keyring = site.keyring
    for secret, what in ((CLIENTS_CA, "CA"), (CURVE, "CURVE key")):
        if len(keyring.active(secret)) > 1 and site.is_complete:
            site.note(
                f"the old and the new {what} are both valid. Give the clients their new files from "
                f"{keyring.path('clients')}, then run with RETIRE=yes"
            )
    if len(site.members) % 2 == 0:
        site.note(f"{len(site.members)} members tolerate no more failures than {len(site.members) - 1}")
