"""The reasons to refuse a recovery, and what the operator is told before it. Pure.

A recovery is a restore of a backup (the option RESTORE), a move from etcd (FROM_ETCD), or one member, the *survivor*,
continuing alone (SURVIVOR). A restore or a move first *prepares* the new data beside the present data of each host, and
then the hosts *switch* to it. With the option PREPARE, the run ends before the switch. recovery.py describes the steps.

A run proceeds in *rounds*, each planned from a `Site` (site.py). `site.keyring` is the secrets directory: its
`prepared` records a recovery before the switch, and its `recovery` one from the switch on. `site.view` is the cluster's
state as a serving voter reports it, or None if none serves. `site.holders` are the hosts that count as present members,
and `site.strangers` the members that the inventory does not name. `facts.alone` is the report of a member that runs
without a leader.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.deploy import checks, clients, commands, etcd_move, recovery, restoring, settings, survivor
from cluster.deploy.facts import PREPARED
from cluster.deploy.inventory import CLIENTS_CA
from cluster.deploy.keyring import PREPARATION, Source
from cluster.deploy.phases import Phase
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Refusal, Unconfirmed
from storage.sizes.disk import REWRITE_BYTES_MAX

ROOM = 3
"""The free space that a restore is assumed to need, as a multiple of the backup's size. Less is required if an estimate
from the backup's content (`Source.footprint`) is lower."""


def check_round(site: Site, phase: Phase) -> None:
    """Raise Refusal if the run cannot go on with the recovery in its present `phase`. This runs in every round.

    An unfinished restore must be continued before anything else. A recovery in progress must still be recorded in the
    secrets directory. A restore needs all hosts, and a move needs etcd to stay stopped once the switch has begun.
    """
    inventory = site.inventory
    if phase is Phase.NONE:
        _check_leftovers(site)
    elif not inventory.recovery:
        recorded = site.keyring.recovery
        command = commands.resume(inventory, recorded, checksum=restoring.package_of(site, recorded))
        raise Refusal(f"a restore is unfinished. Continue it with:\n{command}")
    elif _is_displaced(site, phase):
        raise Refusal(
            f"{inventory.recovery} was cancelled, or another run has recorded its own recovery in "
            f"{site.keyring.directory}. This run switches to nothing that it has not shown: when no other one is "
            "active, repeat the command"
        )
    elif inventory.survivor:
        survivor.check(site, phase)
    elif site.unreachable:
        names = ", ".join(host.alias for host in site.unreachable)
        raise Refusal(f"a restore needs all hosts, but {names} is unreachable: take lost hosts out of the inventory")
    elif inventory.from_etcd and phase is not Phase.PREPARING and not etcd_move.has_stopped(site.facts):
        raise Refusal(
            "etcd runs again, so the state that was taken from it is outdated. Before you repeat the move, run:\n"
            f"{commands.line(inventory, inventory.recovery, UNDO='yes')}"
        )
    if inventory.prepare and phase is not Phase.PREPARING:
        raise Refusal(f"{inventory.recovery} has switched already, so there is nothing to prepare without AGAIN=yes")


def _is_displaced(site: Site, phase: Phase) -> bool:
    """Whether the recovery that this run has chosen is no longer the one in the secrets directory, because the operator
    has cancelled it, or another run has recorded its own."""
    chosen = site.run.chosen
    keyring = site.keyring
    recorded = keyring.prepared if phase is Phase.PREPARING else keyring.recovery
    return bool(chosen) and chosen != recorded.id


def _check_leftovers(site: Site) -> None:
    """Check for unfinished work of an earlier run, in a round that carries out no recovery.

    - A run with the option SURVIVOR was interrupted after it had made that member the only one: raise Refusal.
    - A restore was begun, but has not replaced the data: tell the operator how to finish or cancel it. If there is
      no cluster yet, raise Refusal instead, because this run would found an empty one.
    - A host would start etcd at its next boot: warn the operator.
    """
    keyring = site.keyring
    if keyring.recovery.id and not site.is_cluster_replaced and len(site.members) == 1:
        # The survivor serves alone, but its file RECOVERED was not written. If others joined it now, the recovery could
        # never be completed.
        raise Refusal(
            f"a recovery is unfinished. Continue it with:\n{commands.resume(site.inventory, keyring.recovery)}"
        )
    if keyring.prepared.source:
        text = (
            f"{keyring.prepared.request} was begun, and has not switched. To cancel it, delete "
            f"{keyring.path(PREPARATION)}. To let it replace the data on this inventory's hosts, run:\n"
            f"{commands.switch(site.inventory, keyring)}"
        )
        if not keyring.record.cluster and not site.holders:  # this run would found an empty cluster instead
            raise Refusal(text)
        site.note(text)
    for machine in site.machines:
        for unit in machine.facts.idle_etcd_units:
            site.note(f"{machine.alias}: {unit} starts at the next boot. Disable it if it uses the ports of the member")


def check_request(site: Site, buckets: list[str]) -> None:
    """Make the one-time checks before a new recovery changes anything. Raises Refusal.

    A restore needs free space on every host, and a majority of the old cluster must not keep running outside the
    inventory. `buckets` are all buckets to which the inventory's backup agents write. `site` lacks the agents that an
    earlier restore has turned off.
    """
    if site.inventory.survivor:
        survivor.check_request(site)
        return
    for machine in site.machines:
        needed = _needed_bytes(site, machine)
        free = machine.facts.system.free_bytes
        if free < needed and PREPARED not in machine.facts.files:  # else earlier restored data is freed first
            raise Refusal(
                f"{machine.alias} has {free >> 20} MiB free for {settings.data_dir(machine.settings)}, but the "
                f"restore needs {needed >> 20} MiB. The present data is kept, so it frees nothing"
            )
    if (others := _majority_elsewhere(site)) and not (site.inventory.prepare or _is_drill(site, buckets)):
        raise Refusal(
            f"{', '.join(others)} of this cluster still run, and would serve the old data beside the restored one. "
            "Stop them, or add their hosts to the inventory. For a drill, use PREPARE=yes (docs/repair/recovery.md)"
        )


def _needed_bytes(site: Site, machine: Machine) -> int:
    source = site.run.source
    assert source
    room = ROOM * source.size
    if source.footprint and site.inventory.restore:  # a move restores a later state than the one that was measured
        # The serving member raises NOSPACE if it lacks the space to rewrite its store.
        room = min(room, source.footprint + REWRITE_BYTES_MAX)
    return checks.FREE_BYTES_MIN + room


def _majority_elsewhere(site: Site) -> list[str]:
    """The names or endpoints of the present cluster's voters that run on hosts outside the inventory, if they are a
    majority. Otherwise the list is empty."""
    if site.view:
        count = sum(not member.is_learner for member in site.members)
        running = [member.name for member in site.strangers if member.listening and not member.is_learner]
    else:
        # No member can list the voters, so go by the endpoints that an earlier run has recorded for clients.
        count = len(clients.endpoints(site.keyring))
        reached = {address for machine in site.machines for address in machine.facts.system.reachable}
        running = sorted(reached - {machine.endpoint for machine in site.machines})
    return running if 2 * len(running) > count else []


def _is_drill(site: Site, buckets: list[str]) -> bool:
    """Whether the restore can pass for an exercise that leaves the real cluster alone: no host of the inventory serves
    or is a member of that cluster, and no backup agent would write to a bucket."""
    shares_a_host = any(machine.endpoint in clients.endpoints(site.keyring) for machine in site.machines)
    return not (site.view or shares_a_host or buckets)


# ---- what replaces what


def confirm(site: Site) -> None:
    """Tell the operator what a new recovery will replace, in the site's notes.

    Raises Unconfirmed with that text instead if the recovery is risky, and the operator has not confirmed it. It is
    risky if it replaces data, restores another cluster's data, or creates a second cluster beside a running one. A run
    with PREPARE or a simulated run replaces nothing, and so does not ask.
    """
    inventory = site.inventory
    lines = list(_description(site))
    has_data = any(machine.facts.data for machine in site.machines) or bool(inventory.from_etcd)
    is_risky = has_data or recovery.is_foreign(site) or bool(_majority_elsewhere(site))
    if is_risky and not (site.run.is_confirmed or inventory.prepare or site.run.is_rehearsal):
        raise Unconfirmed("\n".join(lines))
    for line in lines:
        site.note(line)


def confirm_resumption(site: Site) -> None:
    """Tell the operator about an interrupted recovery that this run continues.

    If a survivor is to continue alone and no member serves yet, the operator must confirm again (Unconfirmed): the old
    cluster may have returned and accepted writes since the first confirmation.
    """
    recorded = site.keyring.recovery
    if source := recorded.source:
        state = _state(source.cluster, source.revision, source.time, source.keys)
        site.note(f"an earlier run has begun to switch to {recorded.backup or 'the data of etcd'}, with {state}")
    elif not site.view:
        confirm(site)


def _description(site: Site) -> Iterator[str]:
    """The lines that tell the operator what the recovery replaces, and with what."""
    inventory = site.inventory
    source = site.run.source
    if inventory.from_etcd:
        assert source
        hosts = etcd_move.members(site.facts)
        state = _state(next(iter(hosts.values())).cluster, source.revision, "now", source.keys)
        yield f"etcd on {', '.join(hosts)} has {state}. It is stopped and disabled, and its files stay unchanged"
        yield "kvorum continues with its final state. Applications then need kvorum's endpoints and credentials"
        return
    yield from _present_data(site)
    if inventory.survivor:
        yield from survivor.describe(site)
    else:
        assert source
        yield from _backup(site, source)
    yield "the revision jumps by 10^9. Watchers must list their keys again, and clients lose their leases and locks"


def _present_data(site: Site) -> Iterator[str]:
    """The line that tells the operator about the data that the recovery sets aside; none if no host has data."""
    having = {machine.alias: machine.facts.data for machine in site.machines if machine.facts.data}
    if not having:
        return
    cluster = max(data.cluster for data in having.values())
    reports = [known for machine in site.machines for known in (machine.facts.view, machine.facts.alone) if known]
    if reports:
        newest = max(reports, key=lambda known: (known.keys is not None, known.revision))
        state = _state(cluster, newest.revision, "now", newest.keys)
    else:
        state = f"cluster {cluster}, whose revision and keys are not known"
    serves = "It serves" if site.view else "It does not serve"
    yield f"the present data on {', '.join(having)} is {state}. {serves}. That data is set aside, not deleted"


def _backup(site: Site, source: Source) -> Iterator[str]:
    """The lines that tell the operator what the backup contains, what its restore loses, and which risks it has."""
    backup = site.inventory.restore
    reached = max(site.revision, source.highest)
    state = _state(source.cluster, source.revision, source.time, source.keys)
    archives = set(site.keyring.recovery.guarded_archives)
    if recovery.is_foreign(site):
        yield f"it is replaced by ANOTHER CLUSTER'S data: {backup} has {state}"
        archives |= {host.archive for host in site.inventory.hosts} - {""}
    else:
        beyond = f", up to revision {reached} at least," if reached > source.revision else ""
        yield f"{backup} has {state}. All that was written later{beyond} is lost"
    if archives:
        yield f"if you confirm, that data also becomes the newest point of {', '.join(sorted(archives))}"
    yield f"AT='{commands.moment(source)}' names exactly this state in a later run"
    if others := _majority_elsewhere(site):
        yield f"this cluster still serves at {', '.join(others)}. The restored one is a SECOND cluster, as for a drill"
    if not source.has_checksum:
        yield f"{backup} has no checksum, like etcd's member/snap/db, so damage to its values would go unnoticed"
    if any(CLIENTS_CA in host.supplied for host in site.inventory.hosts):
        yield "with your own CA for clients, authentication stays on or off as it is in the backup"


def _state(cluster: str, revision: int, time: str, keys: int | None) -> str:
    text = f"cluster {cluster}" if cluster else "a cluster whose ID it does not record"
    if keys is not None:
        text += f", with {keys:,} keys"
    return f"{text}, at revision {revision}" + (f" ({time})" if time else "")
