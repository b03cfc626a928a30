"""Chooses the steps of the next round: those of the first stage that has any. Pure, but for new keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from cluster.deploy import (
    backups,
    checks,
    clients,
    copies,
    members,
    origins,
    recovery,
    results,
    settings,
    situations,
    upgrades,
    watching,
)
from cluster.deploy.curve_keys import CurveKeys
from cluster.deploy.facts import MOUNTS, RECOVERED, Facts
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA, Inventory
from cluster.deploy.keyring import CURVE, Keyring
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import File, Keep, Refusal, Step, Write, private
from cluster.deploy.trust import Domain


@dataclass(frozen=True)
class Plan:
    """The steps are all `Keep`, or all on hosts. Without steps the run is over, and `problems` says what it has not
    achieved; without problems, `checks` test the result. `following` is the inventory for the next round: a request for
    a rotation or a restore is granted only once."""

    steps: tuple[Step, ...]
    following: Inventory
    notes: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    checks: tuple[Step, ...] = ()


def plan(
    inventory: Inventory, facts: Mapping[str, Facts], secrets: Mapping[str, str], now: float, shipped: watching.Shipped
) -> Plan:
    """Raises Refusal."""
    checks.check_systems(inventory, facts)
    site = Site(inventory, facts, Keyring(inventory.secrets, secrets), now)
    copies.check(site)
    checks.check_site(site)
    recovery.check(site)
    if not recovery.is_pending(site):
        members.check(site)
        upgrades.check(site)
    if steps := tuple[Step, ...](origins.establish(site)):
        return Plan(steps, inventory, tuple(site.notes))
    if steps := tuple(recovery.begin(site)):
        return Plan(steps, replace(inventory, again=False), tuple(site.notes))
    following = granted(inventory)
    stages: tuple[Callable[[Site], Iterable[Step]], ...] = (
        origins.requested,
        clients.credentials,  # before the members' files, so that clients trust a certificate before it is served
        copies.record,
        members.install,
        _files,
        recovery.steps,
        members.found,
        upgrades.snapshot,
        members.revive,
        members.complete_founding,
        recovery.finish,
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
    return Plan((), following, tuple(site.notes), tuple(sorted(problems)), () if problems else (*results.checks(site),))


def granted(inventory: Inventory) -> Inventory:
    return replace(inventory, rotate=(), retire=False, again=False)


def is_local(steps: Iterable[Step]) -> bool:
    return any(isinstance(step, Keep) for step in steps)


def _files(site: Site) -> Iterator[Step]:
    """Keys and certificates. Members read them again while they run."""
    sources = Domain(site, PEER_CA), Domain(site, CLIENTS_CA), CurveKeys(site)
    for one in site.machines:
        wanted = {file.path: file for file in (*copies.marks(site), _mounts(one))}
        if site.mark and not one.is_former:
            wanted[RECOVERED] = File(RECOVERED, site.mark + "\n")
        for file in (*(file for source in sources for file in source.files(one)), *_copies(site, one)):
            wanted.setdefault(file.path, file)
        if changed := tuple(file for file in wanted.values() if file.content != one.facts.files.get(file.path)):
            names = ", ".join(
                f"{file.path.rpartition('/')[2]}{' (removed)' * (file.content is None)}" for file in changed
            )
            yield Write(one.alias, f"write {names}", changed)


def _mounts(machine: Machine) -> File:
    """Otherwise a member could start before its disks are mounted."""
    paths = filter(None, (settings.data_dir(machine.settings), machine.path("wal-dir")))
    return File(MOUNTS, "[Unit]\n" + "".join(f"RequiresMountsFor={backups.in_unit(path)}\n" for path in paths))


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
        raise Refusal(f"no member serves. {situations.way_back(site)}")
    keyring = site.keyring
    for secret, what in ((CLIENTS_CA, "CA"), (CURVE, "CURVE key")):
        if len(keyring.active(secret)) > 1 and site.is_complete:
            site.note(
                f"the old and the new {what} are both valid. Give the clients their new files from "
                f"{keyring.path('clients')}, then run with RETIRE=yes"
            )
    for host in (host for host in site.unreachable if host.alias not in site.absent and site.is_recovered):
        site.note(f"{host.alias} is not a member since {keyring.recovery.request}: replace it in the inventory")
    if len(site.members) % 2 == 0:
        site.note(f"{len(site.members)} members tolerate no more failures than {len(site.members) - 1}")
