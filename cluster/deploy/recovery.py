"""RESTORE and SURVIVOR: replace a cluster that cannot return by a new one. Pure, but for the ID of a recovery.

    record it ──▶ install, write the keys ──┬▶ copy the backup ──▶ set the data aside ──▶ restore ──┬▶ the usual stages
                                            └▶ stop the others ──▶ the survivor continues alone ────┘

The secrets directory records what is wanted, with the exact point, before any host changes. The file RECOVERED marks
the hosts of the new cluster. A host gets it only while it has no data, or once it is a member of the new cluster. So
data without that mark is the former cluster's at any moment: it is never started again, and only ever renamed.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace

from cluster.deploy import checks, members, settings, situations, upgrades
from cluster.deploy.facts import MEMBER_UNIT, RECOVERED, STAGED
from cluster.deploy.inventory import CLIENTS_CA, Backup
from cluster.deploy.keyring import BACKUP_KEY, RECOVERY, Recovery, Source
from cluster.deploy.origins import random_text
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Disable, File, Force, Keep, Refusal, Restore, Stage, Step

BUMP = 10**9
"""The restored cluster begins this far above every revision that is known to have been used."""
ROOM = 3
"""While it runs, a restore needs this multiple of the backup's size."""


def is_requested(site: Site) -> bool:
    """Whether the run asks for a recovery that is not the recorded one."""
    inventory, recorded = site.inventory, site.keyring.recovery
    if not inventory.recovery:
        return False
    is_same_file = not inventory.source or not recorded.source or inventory.source.checksum == recorded.source.checksum
    if inventory.recovery != recorded.request or not is_same_file:
        return True
    if inventory.survivor:
        return site.is_recovered and not site.view
    if _has_started(site):
        return inventory.again or not any(one.facts.data for one in site.machines)
    return recorded.founders != members.founders(site)


def _has_started(site: Site) -> bool:
    """Whether the restored cluster can have served. From then on, its members must not be restored one by one."""
    return site.keyring.recovery.done or any(one.facts.unit().enabled and one.facts.data for one in site.holders)


def is_pending(site: Site) -> bool:
    """Whether the hosts have yet to get the data of a recovery, so that what they have now does not count."""
    recorded = site.keyring.recovery
    if is_requested(site):
        return True
    if not recorded.source:
        return bool(recorded.id) and not site.is_recovered and site.inventory.recovery == recorded.request
    return not _has_started(site) and bool(_unrestored(site))


def _unrestored(site: Site) -> list[Machine]:
    return [one for one in site.machines if one.is_former or not one.facts.data or not one.facts.data.member]


def check(site: Site) -> None:
    """Raises Refusal."""
    inventory, recorded = site.inventory, site.keyring.recovery
    if not is_pending(site):
        if inventory.recovery and recorded.done:
            again = " To restore it again, add AGAIN=yes" * bool(inventory.restore)
            site.note(f"{inventory.recovery} is complete, so it is not repeated.{again}")
    elif not inventory.recovery:
        cancel = f"\nNo data has been moved yet, so you can also cancel it: delete {site.keyring.path(RECOVERY)}"
        raise Refusal(
            f"a restore is unfinished. Continue it with:\n    {inventory.command} {recorded.request}"
            + cancel * all(one.is_former for one in site.machines)
        )
    elif inventory.survivor:
        _check_survivor(site, _survivor(site))
    elif site.unreachable:
        names = ", ".join(host.alias for host in site.unreachable)
        raise Refusal(f"a restore needs all hosts, but {names} is unreachable: take lost hosts out of the inventory")


def begin(site: Site) -> Iterator[Keep]:
    """Raises Refusal."""
    if not is_requested(site):
        return
    inventory, used = site.inventory, max(site.keyring.recovery.revision, site.revision)
    wanted = Recovery(random_text(), inventory.recovery, site.mark, revision=used)
    if not inventory.survivor:
        assert inventory.restore
        assert inventory.source
        _check_room(site, inventory.source)
        _note_loss(site, inventory.restore, inventory.source)
        revision = max(used, inventory.source.highest) + BUMP
        wanted = replace(wanted, source=inventory.source, founders=members.founders(site), revision=revision)
        wanted = _identified(site, wanted)
    yield Keep("", f"record {wanted.request}", site.keyring.with_recovery(wanted))


def _identified(site: Site, restore: Recovery) -> Recovery:
    """The members get new IDs, from a new token. The cluster keeps its ID, because running clients and backup agents
    refuse another one. Release 0.3.0 can only derive it, so there the token stays."""
    record = site.keyring.record
    if record.cluster and not upgrades.restores_the_id(site.inventory.package):
        return replace(restore, token=record.id)
    return replace(restore, token=restore.id, cluster=record.cluster)


def steps(site: Site) -> Iterator[Step]:
    if is_pending(site):
        yield from _continue_alone(site) if site.inventory.survivor else _restore(site)


def finish(site: Site) -> Iterator[Keep]:
    recorded = site.keyring.recovery
    if not recorded.done and site.view and site.is_recovered and not any(one.is_former for one in site.machines):
        says = f"record that {recorded.request} has taken effect"
        yield Keep("", says, site.keyring.with_recovery(replace(recorded, done=True)))


def _survivor(site: Site) -> Machine:
    name = site.inventory.survivor
    found = next((one for one in site.machines if name in (one.alias, one.name)), None)
    if found is None:
        raise Refusal(f"SURVIVOR is {name}, which is not a reachable member of the inventory")
    if not found.facts.data or not found.facts.data.member or found.facts.data.refused or found.is_former:
        raise Refusal(f"SURVIVOR is {name}, which has no usable data. {situations.way_back(site)}")
    return found


def _check_survivor(site: Site, survivor: Machine) -> None:
    is_alone = not is_requested(site) and site.members == (survivor.member,)  # an earlier run has got this far
    if site.caller and not is_alone:
        raise Refusal(
            f"SURVIVOR is refused, because a quorum serves at {site.caller.alias}. REMOVE=NAME replaces a lost member"
        )
    best = situations.newest(site)
    if best and not is_alone and best.position > survivor.position:
        raise Refusal(
            f"{best.alias} has newer data than {survivor.alias} ({_logged(best)}, against {_logged(survivor)}). Run:\n"
            f"    {site.inventory.command} SURVIVOR={shlex.quote(best.alias)}\n"
            f"If {best.alias} is not to be trusted, turn it off and take it out of the inventory"
        )
    if is_requested(site) and situations.can_return(site):
        raise Refusal("SURVIVOR is refused, because a majority still has its data or runs: run without it")
    if is_requested(site) and len(situations.usable(site)) > 1 and not any(one.facts.alone for one in site.holders):
        raise Refusal("SURVIVOR is refused, because no member runs, and they may have a quorum: run without it first")
    site.note(
        f"{survivor.alias} continues alone from {_logged(survivor)}, and the other hosts join it. Writes that only the "
        "lost members had are lost, and their revisions are used again, so restart clients that cache keys. Keep the "
        "lost hosts turned off: together they could serve the old data to a client that still lists them"
    )


def _logged(machine: Machine) -> str:
    return "log entry {1} of term {0}".format(*machine.position)


def _continue_alone(site: Site) -> Iterator[Step]:
    """The node refuses to continue alone while another member runs."""
    survivor = _survivor(site)
    others = [one for one in site.holders if one is not survivor]
    if running := [one for one in others if one.facts.unit().running or one.facts.unit().enabled]:
        yield from (Disable(one.alias, f"stop {one.name}", MEMBER_UNIT) for one in running)
        return
    settled = members.config_of(site, survivor), survivor.directories, survivor.revocation_lists
    says = f"make {survivor.name} the only member"
    yield Force(survivor.alias, says, *settled, File(RECOVERED, site.keyring.recovery.id + "\n"))


def _check_room(site: Site, source: Source) -> None:
    needed = checks.FREE_BYTES_MIN + ROOM * source.size
    for one in (one for one in site.machines if one.facts.system.free_bytes < needed):
        raise Refusal(
            f"{one.alias} has {one.facts.system.free_bytes >> 20} MiB free for {settings.data_dir(one.settings)}, but "
            f"the restore needs {needed >> 20} MiB. The present data is kept, so it frees nothing"
        )


def _note_loss(site: Site, backup: Backup, source: Source) -> None:
    state = f"revision {source.revision}" + f" of {source.time}" * bool(source.time)
    reached = max(site.revision, source.highest)
    beyond = f", up to revision {reached} at least," * (reached > source.revision)
    site.note(f"{backup} has {state}. All that was written later{beyond} is lost. Watchers must list their keys again")
    if having := [one.alias for one in site.machines if one.facts.data]:
        site.note(f"the cluster stops meanwhile. The present data on {', '.join(having)} is renamed, not deleted")
    if not source.has_checksum:
        site.note(f"{backup} has no checksum, like etcd's member/snap/db, so damage to its values would go unnoticed")
    if any(CLIENTS_CA in host.supplied for host in site.inventory.hosts):
        site.note("with your own CA for clients, authentication stays on or off as it is in the backup")


def _restore(site: Site) -> Iterator[Step]:
    """No member stops before every host has the backup. None starts before all are restored."""
    backup, recorded = site.inventory.restore, site.keyring.recovery
    assert backup
    assert recorded.source
    location = backup.location * backup.is_bucket
    left = _unrestored(site)
    if lacking := [one for one in left if one.facts.files.get(STAGED, "").strip() != recorded.id]:
        says = f"{'check the access to' if location else 'copy'} {backup}"
        yield from (Stage(one.alias, says, recorded.id, location, backup.environment) for one in lacking)
    elif former := [one for one in left if one.is_former]:
        yield from map(members.set_aside, former)
    else:
        flags = _flags(recorded, recorded.source)
        first_start = {"initial_cluster": recorded.founders, "initial_cluster_token": recorded.token}
        for one in left:
            config = one.config(**first_start, initial_cluster_state="existing", discovery_srv=None)
            says = f"restore {one.name} to revision {recorded.source.revision}, which becomes {recorded.revision}"
            access = location, backup.environment, site.keyring.get(BACKUP_KEY) * bool(recorded.source.point)
            yield Restore(one.alias, says, config, one.directories, one.revocation_lists, flags, *access)


def _flags(recorded: Recovery, source: Source) -> tuple[str, ...]:
    flags = [f"--initial-cluster={recorded.founders}", "--mark-compacted"]
    flags.append(f"--bump-revision={recorded.revision - source.highest}")
    flags += [f"--to-point={source.point}"] * bool(source.point) + ["--skip-hash-check"] * (not source.has_checksum)
    flags += [f"--cluster-id={recorded.cluster}"] * bool(recorded.cluster)
    return tuple(flags)
