"""Chooses the steps of the next round. Pure, but for new keys.

A run of the playbook is a loop of *rounds*: observe the hosts, plan, and execute the steps. The planner tries a fixed
list of *stages* (credentials, installation, founding, restarts and so on), and returns the steps of the first stage
that has any.

A *recovery* replaces the cluster's data: it is a restore, a move from etcd, or one member continuing alone
(recovery.py). A restore or a move first prepares the new data on each host, and then the hosts *switch* to it. A `Site`
holds the inventory together with all that this round has observed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from cluster.deploy import (
    backups,
    checks,
    clients,
    copies,
    etcd_move,
    members,
    origins,
    phases,
    recovery,
    recovery_checks,
    restoring,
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
from cluster.deploy.phases import Phase
from cluster.deploy.prediction import Prediction
from cluster.deploy.run import Run
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import File, Keep, Refusal, Step, Write, private
from cluster.deploy.trust import Domain

ROUNDS_MAX = 1000
"""The limit on rounds, beyond which a plan counts as endless. Replacing every member of the largest possible cluster
takes about 300."""


@dataclass(frozen=True)
class Plan:
    """The result of planning one round.

    Attributes:
      steps: either all of them write to the secrets directory (`Keep`), or all run on hosts. If there are none,
        the run is over.
      following: the Run to pass to the next round.
      notes: messages for the operator.
      problems: at the end of the run, what it has not achieved.
      checks: at the end of a run without problems, the steps that test the result.
    """

    steps: tuple[Step, ...]
    following: Run
    notes: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    checks: tuple[Step, ...] = ()


def plan(
    inventory: Inventory,
    run: Run,
    facts: Mapping[str, Facts],
    secrets: Mapping[str, str],
    now: float,
    shipped: watching.Shipped,
) -> Plan:
    """Check the hosts and the request, and choose the steps of the next round. Raises Refusal.

    Undoing a move from etcd takes precedence over all else. Otherwise, after the checks of every round:

    1. Once per run, a new recovery is simulated to its end, and the operator is asked to confirm it.
    2. The secrets directory gets its ID and its keys, if it lacks them.
    3. Once per run, the requested recovery is chosen, and recorded if it is new.
    4. The first stage that has work gives the steps.
    """
    keyring = Keyring(inventory.secrets, secrets)
    if inventory.undo or run.falls_back:
        if not run.is_checked:
            etcd_move.check_undo(inventory, run, facts, keyring)
        return Plan(tuple(etcd_move.way_back(inventory, facts, keyring)), granted(run))
    upgrades.check_releases(inventory, facts)
    checks.check_systems(inventory, facts)
    site = Site(recovery.without_guarded_agents(inventory, keyring), run, facts, keyring, now)
    copies.check(site)
    phase = phases.of(site)
    _check(site, phase)
    if phase is Phase.PREPARING and not run.is_checked:
        recovery_checks.check_request(site, inventory.buckets)
        run = replace(run, is_checked=True)
        if not run.is_rehearsal:
            whole = replace(inventory, prepare=False)  # the option PREPARE would end the rehearsal before the switch
            for _ in rehearse(whole, run, facts, secrets, now, shipped):
                pass  # only raises now what a later round would refuse
        recovery_checks.confirm(site)
    elif phase is Phase.SWITCHING and not run.is_checked:
        run = replace(run, is_checked=True)
        recovery_checks.confirm_resumption(site)
    if steps := tuple[Step, ...](origins.establish(site)):
        return Plan(steps, run, tuple(site.notes))
    if inventory.recovery and not run.chosen:
        chosen, steps = recovery.choose(site, phase)
        run = replace(run, chosen=chosen)
        if steps:
            return Plan(steps, run, tuple(site.notes))
        # There is nothing to record, so this round goes on. The site and the phase depend on the choice.
        planned = plan(inventory, run, facts, secrets, now, shipped)
        return replace(planned, notes=tuple(dict.fromkeys((*site.notes, *planned.notes))))
    return _next_stage(site, phase, granted(run), shipped)


def rehearse(
    inventory: Inventory,
    run: Run,
    facts: Mapping[str, Facts],
    secrets: Mapping[str, str],
    now: float,
    shipped: watching.Shipped,
) -> Iterator[Plan]:
    """Simulate a whole run in which every step succeeds, and yield the plan of each round. Raises Refusal."""
    state = Prediction(dict(facts), dict(secrets), inventory.package)
    run = replace(run, is_rehearsal=True)
    for _ in range(ROUNDS_MAX):
        planned = plan(inventory, run, facts, state.secrets, now, shipped)
        yield planned
        if not planned.steps:
            return
        for step in planned.steps:
            state.apply(step)
        run = planned.following
        if not is_local(planned.steps):
            facts = state.facts
    raise Refusal(f"the plan does not end; its last step is: {planned.steps[-1].says}")


def _check(site: Site, phase: Phase) -> None:
    if site.inventory.from_etcd and phase is not Phase.NONE and not site.unreachable:
        etcd_move.check(site)  # first, because a wrong unit also makes etcd's ports look like another program's
    checks.check_site(site)
    recovery_checks.check_round(site, phase)
    if not phase.awaits_data:  # until the hosts have a recovery's data, their present members are left alone
        members.check(site)
        upgrades.check(site)


def _next_stage(site: Site, phase: Phase, following: Run, shipped: watching.Shipped) -> Plan:
    """The plan with the steps of the first stage that has any. If no stage has, the plan ends the run, and names the
    unreachable hosts as problems. If all hosts are reachable, it has the checks of the result instead."""
    inventory = site.inventory
    facts = site.facts
    if inventory.prepare and phase is Phase.PREPARING and not restoring.unprepared(site, site.keyring.prepared):
        return Plan((), following, tuple(site.notes))  # only the switch is left
    stages: tuple[Callable[[Site], Iterable[Step]], ...] = (
        origins.requested,
        clients.credentials,  # before the members' files, so that clients trust a certificate before it is served
        copies.record,
        lambda site: _install(site, phase),
        _files,
        lambda site: recovery.steps(site, phase),
        members.found,
        upgrades.snapshot,
        members.revive,
        members.complete_founding,
        recovery.finish,
        members.change_membership,
        members.roll,
        lambda site: (*members.settle(site), *clients.users(site), *backups.backups(site), *restoring.discard(site)),
        lambda site: watching.steps(site, shipped),
    )
    for stage in stages:
        if steps := tuple(stage(site)):
            return Plan(steps, following, tuple(site.notes))
    _conclude(site)
    aliases = (*(host.alias for host in inventory.hosts), *inventory.monitoring)
    problems = {f"{alias} is unreachable: {facts[alias].unreachable}" for alias in aliases if facts[alias].unreachable}
    return Plan((), following, tuple(site.notes), tuple(sorted(problems)), () if problems else (*results.checks(site),))


def granted(run: Run) -> Run:
    """`run`, marked so that later rounds neither repeat its one-time checks nor act again on the options ROTATE and
    RETIRE, which rotate keys."""
    return replace(run, is_checked=True, is_granted=True)


def is_local(steps: Iterable[Step]) -> bool:
    """Whether the steps write to the secrets directory, and so do not run on hosts."""
    return any(isinstance(step, Keep) for step in steps)


def _install(site: Site, phase: Phase) -> Iterable[Step]:
    """The steps that install the package on new hosts. With the option SURVIVOR, there are none until that member has
    continued alone."""
    return () if site.inventory.survivor and phase.awaits_data else members.install(site)


def _files(site: Site) -> Iterator[Step]:
    """The steps that write each host's keys and certificates, its mount dependencies, and the files that name its
    secrets directory and its recovery. None of them needs a restart."""
    sources = Domain(site, PEER_CA), Domain(site, CLIENTS_CA), CurveKeys(site)
    for machine in (machine for machine in site.machines if machine.facts.version):
        wanted = {file.path: file for file in (*copies.marks(site), _mounts(machine))}
        # `mark` is the ID of the recovery that created the cluster. A host with the replaced cluster's data gets none.
        if site.mark and not machine.is_former:
            wanted[RECOVERED] = File(RECOVERED, site.mark + "\n")
        # If several settings name the same path, the first file for it wins.
        for file in (*(file for source in sources for file in source.files(machine)), *_copies(site, machine)):
            wanted.setdefault(file.path, file)
        if changed := tuple(file for file in wanted.values() if file.content != machine.facts.files.get(file.path)):
            names = ", ".join(map(_file_label, changed))
            yield Write(machine.alias, f"write {names}", changed)


def _file_label(file: File) -> str:
    name = file.path.rpartition("/")[2]
    return f"{name} (removed)" if file.content is None else name


def _mounts(machine: Machine) -> File:
    """The systemd drop-in file that keeps a member from starting before its disks are mounted."""
    paths = filter(None, (settings.data_dir(machine.settings), machine.path("wal-dir")))
    return File(MOUNTS, "[Unit]\n" + "".join(f"RequiresMountsFor={backups.in_unit(path)}\n" for path in paths))


def _copies(site: Site, machine: Machine) -> Iterator[File]:
    """The revocation lists and token keys that a new member's settings name, copied from an existing member."""
    # `holders` are the present members. `model` is the host whose settings new members copy, if there is one.
    if machine in site.holders or not site.model:
        return
    paths = list(machine.revocation_lists)
    paths += [part.partition("=")[2] for part in settings.listed(machine.settings, "auth-token") if "-key=" in part]
    files = site.facts[site.model].files
    yield from (private(path, files[path]) for path in paths if path in files and path not in machine.facts.files)


def _conclude(site: Site) -> None:
    """Add the closing notes when no stage has steps left. Raises Lost if no member serves."""
    if site.view is None:
        raise situations.Lost("no member serves.", site)
    keyring = site.keyring
    for secret, what in ((CLIENTS_CA, "CA"), (CURVE, "CURVE key")):
        # A rotation has left two valid keys. It can go on only if every member is on a reachable host (`is_complete`).
        if len(keyring.active(secret)) > 1 and site.is_complete:
            site.note(
                f"the old and the new {what} are both valid. Give the clients their new files from "
                f"{keyring.path('clients')}, then run with RETIRE=yes"
            )
    # `absent` has the unreachable hosts that are in the member list. After a recovery, the others are no members.
    for host in (host for host in site.unreachable if host.alias not in site.absent and site.is_cluster_replaced):
        site.note(f"{host.alias} is not a member since {keyring.recovery.request}: replace it in the inventory")
    if len(site.members) % 2 == 0:
        site.note(f"{len(site.members)} members tolerate no more failures than {len(site.members) - 1}")
