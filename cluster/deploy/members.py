"""Founds a cluster, brings members back, changes the membership, and restarts members. Pure.

A cluster is founded only while the secrets directory records none, every host is reachable, and no host has data other
than that of an unfinished founding. The cluster is recorded before any client gets its endpoints.

The option REMOVE names members to remove. If such a member's host stays in the inventory and has lost its data, it
joins again as a new member.

`site` is what is known about the inventory's hosts and the cluster (site.py). Its `view` is the cluster's state as the
member `caller` reports it, or None if no member serves. Its `holders` are the machines that count as present members,
`strangers` the members that the inventory does not name, and `absent` the members on unreachable hosts. Its `keyring`
is the *secrets directory* on the machine that runs the playbook. A machine `is_lost` if its member's data is gone or
unusable, and `is_former` if its data is from before a recovery.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from cluster.deploy import settings, situations, upgrades
from cluster.deploy.facts import CONFIG, Member
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import (
    AddLearner,
    Configure,
    EnableAuth,
    File,
    Greet,
    Install,
    Keep,
    Promote,
    Refusal,
    Remove,
    Restart,
    SetAside,
    SetUser,
    Start,
    Step,
    Write,
)
from cluster.deploy.trust import Domain


def check(site: Site) -> None:
    """Raise Refusal if the hosts do not fit the cluster's member list, and REMOVE does not say how to resolve that.

    The cases are a member that the inventory lacks, a member that has lost its data, and a host with data that is not a
    member. If no member serves, this checks instead that the cluster can be founded or can return.
    """
    record = site.keyring.record
    remove = site.inventory.remove
    _note_ignored_backup(site)
    if site.view is None:
        is_founding = not record.cluster and (bool(record.id) or not site.holders)
        if site.unreachable and is_founding:
            hosts = "\n".join(f"{host.alias}: {site.facts[host.alias].unreachable}" for host in site.unreachable)
            raise Refusal(f"no member serves, and a cluster is not founded while a host is unreachable:\n{hosts}")
        situations.check(site)
        # Refuse data that names no member, unless some host has a member's settings for new ones to copy (`model`).
        for machine in site.holders:
            if machine.facts.data and not machine.facts.data.member and not site.model:
                raise Refusal(f"{machine.alias}: {machine.facts.data.path} has data, but not a member's: move it away")
        return
    # A member that matches no host may be on an unreachable host that matches no member.
    unmatched_hosts = " or ".join(host.alias for host in site.unreachable if host.alias not in site.absent)
    hint = (
        f". If it is on {unmatched_hosts}, which is unreachable, give that host its kvorum_name"
        if unmatched_hosts
        else ""
    )
    problems = [
        f"the member {_label(member)} ({member.peer_urls[0]}) is not in the inventory. Add its host, or remove the "
        f"member with REMOVE={_label(member)}{hint}"
        for member in site.strangers
        if not _is_named(member, remove)
    ]
    for alias, member in site.absent.items():
        if alias in remove or _is_named(member, remove):
            problems.append(f"{alias} is unreachable: to remove it, also take it out of the inventory")
    for machine in site.machines:
        if {machine.alias, machine.name} & set(remove) or (machine.member and _is_named(machine.member, remove)):
            if machine.member and machine.member.name and not machine.is_lost and not site.strangers:
                site.note(
                    f"REMOVE has nothing left to do for {machine.alias}: it is in the inventory, and has its data"
                )
        elif machine.is_lost and not _may_recover(machine):
            problems.append(
                f"the data of the member {machine.name} on {machine.alias} is missing or unusable. If its disk is "
                f"only not mounted, mount it. Otherwise REMOVE={machine.name} removes the member, and the host joins "
                "as a new one"
            )
        elif machine.facts.data and not machine.member and not (machine.is_former and _is_recovering(site)):
            problems.append(
                f"{machine.alias} is not a member, but has data in {machine.facts.data.path}. "
                f"REMOVE={machine.name} renames that directory, and the host joins as a new member"
            )
        elif machine.facts.stray_wal and not machine.member and not site.inventory.survivor:
            problems.append(
                f"{machine.alias} is not a member, but has a WAL in {machine.facts.stray_wal}. "
                f"REMOVE={machine.name} renames that directory, and the host joins as a new member"
            )
    if problems:
        raise Refusal("\n".join(problems))


def _note_ignored_backup(site: Site) -> None:
    """Tell the operator if the inventory gives initial-backup settings to a member that has data, and so ignores them.
    There is no note if the member's file already has the same values, which are then left over from its first start."""
    for machine in site.holders:
        for name in ("initial-backup", "initial-backup-point"):
            wanted = machine.host.settings.get(name)
            if machine.facts.data and wanted and wanted != machine.installed.get(name):
                site.note(
                    f"{machine.alias} has data, so the setting {name} restores nothing. To replace the data, use "
                    "RESTORE (docs/repair/recovery.md)"
                )


def _is_recovering(site: Site) -> bool:
    return site.is_cluster_replaced and not site.keyring.recovery.done


def _may_recover(machine: Machine) -> bool:
    """Whether a member that counts as lost is worth another start: it still has its own data and WAL, and its peers
    have not refused it. The operator may have fixed what made it exit."""
    data = machine.facts.data
    if data is None or machine.member is None:
        return False
    return data.member == machine.member.id and not (data.refused or data.lacks_wal)


def _label(member: Member) -> str:
    return member.name or member.id


def _is_named(member: Member, words: Iterable[str]) -> bool:
    return bool({member.name, member.id, *map(settings.host_of, member.peer_urls)} & set(words))


def _is_replaced(site: Site, machine: Machine) -> bool:
    """Whether the machine's member is to be replaced: it has lost its data, and the option REMOVE names it."""
    remove = site.inventory.remove
    is_named = {machine.alias, machine.name} & set(remove) or (machine.member and _is_named(machine.member, remove))
    return machine.is_lost and bool(is_named)


def install(site: Site) -> Iterator[Step]:
    """The steps that install the package on hosts that are not members yet. Members get it when they restart."""
    for machine in site.machines:
        is_member = machine in site.holders and machine.facts.data and machine.facts.version
        if not is_member and not site.is_current(machine):
            yield Install(
                machine.alias, f"install kvorum {site.inventory.package.version}", site.urls_of_others(machine)
            )


def founders(site: Site) -> str:
    return ",".join(f"{machine.name}={url}" for machine in site.machines for url in machine.peer_urls)


def found(site: Site) -> Iterator[Step]:
    """The steps that found a new cluster: configure all founders, and in the next round start them."""
    if site.keyring.record.cluster or site.view or site.is_cluster_replaced:
        return
    members = founders(site)
    if site.holders:  # a founder has started, so its member list must be kept
        members = settings.text_of(site.holders[0].installed.get("initial-cluster"))
    founding = [machine for machine in site.machines if f"{machine.name}={machine.peer_urls[0]}" in members.split(",")]
    first = {
        "initial_cluster": members,
        "initial_cluster_state": "new",
        "initial_cluster_token": site.keyring.record.id,
    }
    configs = {machine: machine.config(**first) for machine in founding if not machine.facts.data}
    if steps := [_configure(one, text) for one, text in configs.items() if text != one.facts.files.get(CONFIG)]:
        yield from steps
    elif configs:
        for machine in founding:
            yield (
                _revive(site, machine)
                if machine.facts.data
                else Start(machine.alias, f"start {machine.name} as a founding member")
            )


def _configure(machine: Machine, text: str) -> Step:
    return Configure(machine.alias, f"check and write {CONFIG}", text, machine.directories, machine.revocation_lists)


def complete_founding(site: Site) -> Iterator[Step]:
    """The steps that finish a new or restored cluster: first enable authentication if it needs that, and then record
    the cluster's ID in the secrets directory."""
    keyring = site.keyring
    caller = site.caller
    if not site.view or not caller or not caller.facts.data:
        return
    if not site.view.auth and _needs_auth(site):
        yield SetUser(caller.alias, "set up the user root", "root", keyring.password("root"), ())
        yield EnableAuth(caller.alias, "enable authentication")
        if not keyring.has_unfinished_restore:
            yield Greet(caller.alias, "show a put and a get")
    elif keyring.record.cluster != (cluster := caller.facts.data.cluster):  # a restore can change the ID, too
        yield Keep("", f"record cluster {cluster}", keyring.recorded(replace(keyring.record, cluster=cluster)))


def _needs_auth(site: Site) -> bool:
    """Whether the playbook should enable authentication: in a new cluster, and after a restore if root has a password.

    A backup without authentication, as from etcd, must not give every client full access to a cluster that was secure.
    The exception is a cluster with the operator's own CA for clients: the holders of its certificates may have no users
    in the cluster, and would be locked out.
    """
    if not site.keyring.has_unfinished_restore:
        return not site.keyring.record.cluster
    return bool(site.keyring.password("root")) and not Domain(site, CLIENTS_CA).supplied


def revive(site: Site) -> Iterator[Step]:
    """The steps that bring back the members that do not serve. The planner does this before any rolling restart.

    Stopped members start together, because each may need the others for a quorum. Members that run are handled one at a
    time, because they may in fact serve, and restarting several could cost the quorum.
    """
    down = [
        machine for machine in site.holders if machine.facts.data and machine.facts.data.member and not machine.serves
    ]
    down += [
        machine
        for machine in site.machines
        if machine.is_lost and _may_recover(machine) and not _is_replaced(site, machine)
    ]
    stopped = [machine for machine in down if not machine.facts.unit().running]
    # Members that need a restart anyway come first.
    running = sorted(down, key=lambda machine: not _reasons(site, machine))
    chosen = stopped or running[:1]
    for machine in chosen:
        yield _revive(site, machine)


def _revive(site: Site, machine: Machine) -> Step:
    """The step for one member that does not serve: restart it if its settings or package must change, and otherwise
    start it or wait for it.

    Usually the step waits until the member serves. If an existing cluster does not serve, and this member does not even
    respond, the step waits only until it responds. The next round then learns from it whether a quorum can return.
    """
    is_running = machine.facts.unit().running
    quorum = bool(site.view or machine.facts.alone or not site.keyring.record.cluster)
    remedy = upgrades.way_back(site) if site.view or site.keyring.has_unfinished_restore else _ways_back(site, machine)
    if _reasons(site, machine):
        return replace(_restart(site, machine), quorum=quorum, remedy=remedy)
    says = f"{'wait for' if is_running else 'start'} {machine.name}"
    return Start(machine.alias, says, quorum, remedy=remedy if site.keyring.record.cluster else "")


def _ways_back(site: Site, machine: Machine) -> str:
    """The advice if a member of a cluster that does not serve fails to start. Its new package may be the cause."""
    if site.is_current(machine):
        return situations.way_back(site)
    return f"{upgrades.way_back(site)}\n{situations.way_back(site)}"


def _reasons(site: Site, machine: Machine) -> list[str]:
    """The reasons why the member needs a restart, as phrases for the operator. Empty if it needs none."""
    old, new = settings.effective(machine.installed), settings.effective(machine.settings)
    changed = sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
    reasons = [f"a change of {', '.join(changed)}"] if changed else []
    if not site.is_current(machine) or machine.facts.unit().stale:
        reasons.append(f"the package {site.inventory.package.version}")
    return reasons


def _restart(site: Site, machine: Machine) -> Restart:
    """The step that restarts a member with its new settings and package.

    With three or more voters, the step first waits until `kvorum can-stop` says that the quorum survives. Waiting would
    not help a smaller cluster, nor one that has no quorum.
    """
    who = f"{machine.name}, the leader," if site.leads(machine) else machine.name
    says = f"restart {who} for {' and '.join(_reasons(site, machine))}"
    settled = config_of(site, machine), machine.directories, machine.revocation_lists
    install = not site.is_current(machine)
    guarded = len(_voters(site)) > 2
    remedy = upgrades.way_back(site) if install else ""
    return Restart(machine.alias, says, *settled, install, guarded, remedy=remedy)


def config_of(site: Site, machine: Machine) -> str:
    """The text of the configuration file for a member that has data.

    Once the secrets directory records the cluster's ID, a file that the playbook has created gets initial-cluster-state
    = "existing": a founder that later loses its disk must not found the cluster again.
    """
    is_ours = machine.own_part.startswith(settings.HEADER) and bool(site.keyring.record.cluster)
    return machine.config(initial_cluster_state="existing") if is_ours else machine.config()


def _voters(site: Site) -> list[Member]:
    return [member for member in site.members if not member.is_learner]


def _is_up(site: Site, member: Member) -> bool:
    """Whether the member serves. One outside the inventory counts as up if its peer port accepts connections."""
    if member in site.strangers:
        return member.listening
    return any(one.serves and one.member == member for one in site.machines)


def _has_quorum(site: Site, voters: list[Member], without: Member | None = None) -> bool:
    """Whether a majority of `voters` is up, not counting the member `without`."""
    return 2 * sum(_is_up(site, member) and member != without for member in voters) > len(voters)


def change_membership(site: Site) -> Iterator[Step]:
    """The steps of the next membership change. There is one change at a time, in this order:

    - Data from before a recovery is set aside.
    - A dead member is removed, since it raises the size of the quorum and does not vote.
    - A host of the inventory joins.
    - A working member that the inventory lacks is removed, now that its replacement votes. The leader goes last.
    """
    if not site.view or not site.caller:
        return
    if former := [machine for machine in site.machines if machine.is_former]:  # they may serve the old data
        yield from map(set_aside, former)
        return
    caller = site.caller.alias
    dead = [machine.member for machine in site.machines if machine.member and _is_replaced(site, machine)]
    dead += [member for member in site.strangers if not member.listening or member.is_learner]
    joining = [
        machine
        for machine in site.machines
        if not machine.member or machine.member.is_learner or not machine.facts.data
    ]
    # Voters come first, then learners, then new hosts. Such a voter is a founder that starts late, and without it the
    # cluster would refuse other changes.
    joining.sort(key=lambda one: (one.member is None, one.member is not None and one.member.is_learner))
    if dead:
        yield _remove(site, caller, dead[0])
    elif joining and not (site.absent and joining[0].member is None):
        yield from _join(site, caller, joining[0])
    elif joining:
        site.note(f"{joining[0].alias} joins when all members are reachable, or the lost ones are removed")
    elif site.strangers:
        leader = site.view.leader
        yield _remove(site, caller, min(site.strangers, key=lambda member: member.id == leader))


def _remove(site: Site, caller: str, member: Member) -> Step:
    """The step that removes a member. Raises Refusal if too few of the other voters are up.

    Without the leader, the others need links among themselves, which `can-stop` checks. It counts the quorum from
    before the removal, so it would refuse a safe one if a single voter remains, or if one is down.
    """
    others = [voter for voter in _voters(site) if voter != member]
    if not _has_quorum(site, others):
        raise Refusal(f"without {_label(member)}, too few members would run for a quorum: bring the others back first")
    leads = site.view is not None and site.view.leader == member.id
    guarded = leads and len(others) > 1 and all(_is_up(site, voter) for voter in others)
    return Remove(caller, f"remove the member {_label(member)}", member.id, guarded)


def set_aside(machine: Machine) -> Step:
    data_dir, wal_dir = machine.data_directories
    directories = tuple(filter(None, (wal_dir, data_dir)))
    return SetAside(machine.alias, f"stop the former member, and rename {' and '.join(directories)}", directories)


def _join(site: Site, caller: str, machine: Machine) -> Iterator[Step]:
    """The next step by which a host joins: set old data aside, configure, add a learner, start, or promote."""
    member = machine.member
    data = machine.facts.data
    if member and data:
        yield Promote(caller, f"promote {machine.name} when it has caught up", member.id)
    elif data or (machine.facts.stray_wal and not member):
        yield set_aside(machine)
    elif not all(Domain(site, ca).is_ready(machine) for ca in (PEER_CA, CLIENTS_CA)):
        raise Refusal(f"{machine.alias} cannot join until all members are reachable and trust its certificates' CA")
    else:
        others = [other for other in site.members if other != member]
        # initial-cluster needs a name for each member. The ID stands in for a name that is missing, or is the joining
        # host's too.
        named = [(other.id if other.name in ("", machine.name) else other.name, other.peer_urls) for other in others]
        cluster = ",".join(
            f"{name}={url}" for name, urls in (*named, (machine.name, machine.peer_urls)) for url in urls
        )
        text = machine.config(initial_cluster=cluster, initial_cluster_state="existing", discovery_srv=None)
        if text != machine.facts.files.get(CONFIG):
            yield _configure(machine, text)
        elif member is None:
            yield AddLearner(caller, f"add {machine.name} as a learner", machine.peer_urls)
        else:
            yield Start(machine.alias, f"start {machine.name}, which joins the cluster")


def roll(site: Site) -> Iterator[Step]:
    """The next step of a rolling restart: restart one member whose settings or package must change, the leader last.
    Raises Refusal if three or more voters would lose their quorum by that."""
    waiting = sorted(
        (machine for machine in site.holders if machine.serves and _reasons(site, machine)), key=site.leads
    )
    if not waiting:
        return
    machine = waiting[0]
    voters = _voters(site)
    if len(voters) <= 2:
        site.note("a cluster of fewer than three members does not serve while a member restarts")
    elif not _has_quorum(site, voters, without=machine.member):
        raise Refusal(
            f"{machine.name} needs a restart, but the quorum needs it while {', '.join(site.absent) or 'a member'} "
            "is down. Bring that back, or replace it"
        )
    yield _restart(site, machine)


def settle(site: Site) -> Iterator[Step]:
    """The steps that need no restart: update the configuration file, and enable the member at boot."""
    for machine in (machine for machine in site.holders if machine.serves and not machine.is_changed):
        text = config_of(site, machine)
        if settings.parse(text) != machine.installed or settings.own_part(text) != settings.own_part(
            machine.facts.files[CONFIG]
        ):
            yield Write(machine.alias, f"update {CONFIG}, which needs no restart", (File(CONFIG, text),))
        if not machine.facts.unit().enabled:
            yield Start(machine.alias, f"enable {machine.name} at boot")
