"""The option FROM_ETCD: stops etcd so that kvorum can take over its data, and starts it again after a failure or with
the option UNDO. The option FROM_UNIT names etcd's systemd unit. Pure.

    a trial snapshot is restored ──▶ all of etcd stops ──▶ its final state is restored ──▶ kvorum starts
                                          └────── a failure, or UNDO ──▶ kvorum's data is set aside, and etcd starts

No acknowledged write is lost, although applications keep writing. The member that acknowledged a write had applied it,
and a member that stops in good order leaves all that it has applied in its database. So once every member has stopped
in that way, the database with the highest applied index has every such write (etcd_source.py).

A member of etcd is *final* once it has stopped in good order, and *retired* once the playbook has begun to stop it and
keeps it from starting. `site.holders` are the hosts that count as members of kvorum. `keyring` is the secrets
directory, which records the move. A *rehearsal* is a run that only simulates its steps.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from cluster.deploy import commands, settings
from cluster.deploy.facts import AGENT_UNIT, BACKUP_TIMER, CONFIG, Etcd, Facts
from cluster.deploy.inventory import ETCD, Inventory
from cluster.deploy.keyring import Keyring, Recovery
from cluster.deploy.run import Run
from cluster.deploy.site import Site
from cluster.deploy.steps import Disable, Keep, Refusal, SetAside, StartEtcd, Step, StopEtcd, Unconfirmed


def members(facts: Mapping[str, Facts]) -> dict[str, Etcd]:
    """The members of etcd, by the alias of their hosts."""
    return {alias: observed.etcd for alias, observed in sorted(facts.items()) if observed.etcd}


def has_stopped(facts: Mapping[str, Facts]) -> bool:
    found = members(facts).values()
    return bool(found) and all(etcd.is_final for etcd in found)


def check(site: Site) -> None:
    """Raise Refusal unless the move can go ahead: it must found a cluster, and be able to stop every member of etcd."""
    inventory = site.inventory
    found = members(site.facts)
    if site.keyring.record.cluster or (site.holders and not site.keyring.has_unfinished_restore):
        raise Refusal(
            "a move from etcd founds a cluster, but this inventory has one. To replace its data, use RESTORE with a "
            "snapshot of etcd"
        )
    if site.holders and (begun := site.keyring.recovery.request) != inventory.recovery:
        raise Refusal(f"kvorum may have served already. Continue with:\n{commands.line(inventory, begun)}")
    assert site.run.source
    expected = site.run.source.etcd_members
    unit = inventory.from_unit
    for alias, etcd in found.items():
        if etcd.member not in expected:
            raise Refusal(f"{unit} on {alias} is not a member of the etcd at FROM_ETCD: check that and FROM_UNIT")
        if not etcd.running and not etcd.is_final:
            raise Refusal(f"etcd on {alias} has not stopped in good order, so its database may lack writes")
    if missing := sorted(name for id, name in expected.items() if id not in {etcd.member for etcd in found.values()}):
        raise Refusal(
            f"no reachable host runs {', '.join(missing)} of etcd as {unit}, so the playbook could not stop all of "
            f"etcd. Check FROM_UNIT, list etcd's other hosts in the group {ETCD}, and remove dead members from etcd"
        )


def stop(site: Site) -> list[Step]:
    """The steps that stop etcd's running members; none if all have stopped."""
    inventory = site.inventory
    run = site.run
    running = [alias for alias, etcd in members(site.facts).items() if etcd.running]
    assert running or run.is_rehearsal or (run.source and run.source.is_final)
    return [StopEtcd(alias, f"stop and disable {inventory.from_unit}", inventory.from_unit) for alias in running]


def with_final_state(site: Site, move: Recovery) -> Recovery:
    source = site.run.source
    return replace(move, source=source, revision=source.revision) if source and source.is_final else move


# ---- the way back


def check_undo(inventory: Inventory, run: Run, facts: Mapping[str, Facts], keyring: Keyring) -> None:
    """Raise Refusal if the move from etcd cannot be undone, and Unconfirmed if the operator must first agree to lose
    the writes that kvorum has accepted since."""
    data_hosts = [host.alias for host in inventory.hosts if facts[host.alias].data]
    if not any(etcd.is_retired for etcd in members(facts).values()):
        raise Refusal(f"the playbook has not stopped {inventory.from_unit} on any host, so there is nothing to undo")
    if data_hosts and keyring.recovery.request != inventory.recovery:
        raise Refusal(f"the data of this cluster does not come from {inventory.recovery}, so UNDO is refused")
    for alias, observed in facts.items():
        if observed.unreachable and alias not in inventory.monitoring:
            raise Refusal(f"UNDO needs all hosts, but {alias} is unreachable: {observed.unreachable}")
    # kvorum's data is set aside only if etcd can regain its quorum.
    if data_hosts and keyring.recovery.source:
        intact = sum(etcd.is_final or etcd.running for etcd in members(facts).values())
        count = len(keyring.recovery.source.etcd_members)
        if 2 * intact <= count:
            raise Refusal(f"UNDO is refused: only {intact} of etcd's {count} members have the data that the move left")
    if data_hosts:
        _check_hosts_of_undo(facts)
    if data_hosts and not (run.is_confirmed or run.is_rehearsal):
        reached = max(
            (str(observed.view.revision) for observed in facts.values() if observed.view), key=int, default="unknown"
        )
        raise Unconfirmed(
            f"etcd, at revision {keyring.recovery.revision}, replaces kvorum, whose revision is {reached}. etcd lacks "
            f"all that was written since the move. kvorum's data on {', '.join(data_hosts)} is renamed, not deleted"
        )


def _check_hosts_of_undo(facts: Mapping[str, Facts]) -> None:
    """Raise Refusal if a majority of kvorum's members is outside the inventory, and would keep serving beside etcd. The
    inventory may have changed since the move."""
    listed = {
        member.id: member.name for observed in facts.values() if observed.view for member in observed.view.members
    }
    reached = {observed.data.member for observed in facts.values() if observed.data}
    others = sorted(name or id for id, name in listed.items() if id not in reached)
    if 2 * len(others) > len(listed):
        raise Refusal(f"{', '.join(others)} would keep serving beside etcd: add their hosts to the inventory")


def way_back(inventory: Inventory, facts: Mapping[str, Facts], keyring: Keyring) -> list[Step]:
    """The next steps that undo the move; none once it is undone.

    Successive rounds stop kvorum and rename its data, clear the records of the move, and start etcd. etcd starts last,
    so it never serves at the same time as kvorum.
    """
    steps: list[Step] = []
    for alias, observed in facts.items():
        if observed.data:
            enabled = [unit for unit in (AGENT_UNIT, BACKUP_TIMER) if observed.unit(unit).enabled]
            steps += [Disable(alias, f"turn off {unit}", unit) for unit in enabled]
            wal_dir = settings.path(settings.parse(observed.files.get(CONFIG, "")), "wal-dir")
            directories = tuple(filter(None, (wal_dir, observed.data.path)))
            steps.append(SetAside(alias, f"stop kvorum, and rename {' and '.join(directories)}", directories))
    if steps:
        return steps
    if keyring.recovery.id:
        files = keyring.recorded(replace(keyring.record, cluster="")) | keyring.with_recovery(Recovery())
        return [Keep("", "record that the move is undone", files)]
    retired = [alias for alias, etcd in members(facts).items() if etcd.is_retired]
    return [StartEtcd(alias, f"start {inventory.from_unit} again", inventory.from_unit) for alias in retired]
