"""The steps that give every host the data of a backup or of etcd (recovery.py describes the whole recovery). Pure.

Each host first *prepares*: it restores the backup beside its data directory, while its member keeps running. Then it
*switches*: it stops the member, renames the old data, and puts the restored data in its place. No member stops before
every host has prepared, and none starts before all have switched.

The option AT names the point of an archive to restore. With the option PREPARE, the run ends before any host switches.

A `Site` has the inventory, the observed state of the hosts, and the secrets directory (`keyring`). That directory keeps
a `Recovery` record of the restore, whose `source` describes the backup. A host's *marker* is its file PREPARED, which
says what data is waiting there. A host `is_former` if its data is that of the cluster that is being replaced.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from cluster.deploy import members, settings
from cluster.deploy.facts import AGENT_UNIT, PREPARED, RECOVERED, Unit
from cluster.deploy.keyring import BACKUP_KEY, Recovery, options_of
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Disable, Discard, File, Prepare, Step, Switch

BUMP = 10**9
"""How far the revision jumps after a loss of writes, above every revision that is known to have been used."""


def planned(site: Site, wanted: Recovery) -> Recovery:
    """Complete the record `wanted` of a new restore with its backup, and with the new cluster's members, token and ID.

    If an earlier run has already prepared the same data for the same cluster, its record is returned instead, so that
    the hosts need not restore again.
    """
    source = site.run.source
    record = site.keyring.record
    prepared = site.keyring.prepared
    assert source
    wanted = replace(wanted, source=source, founders=members.founders(site))
    if site.inventory.from_etcd:  # nothing is lost, so revisions continue
        wanted = replace(wanted, revision=source.revision)
    # The members get new IDs, from a new token. The cluster keeps its ID, because running clients and backup agents
    # refuse another one.
    wanted = replace(wanted, token=wanted.id, cluster=record.cluster)
    has_same_cluster = _cluster_of(prepared) == _cluster_of(wanted)
    # The old cluster may have written more since the hosts prepared. Their data is still usable if its first revision
    # is within half a BUMP of the one that would be chosen now.
    is_still_ahead = abs(wanted.revision - prepared.revision) < BUMP // 2
    wanted = replace(wanted, request=_request(wanted, prepared))
    if prepared.source and prepared.has_data_of(wanted) and has_same_cluster and is_still_ahead:
        # The archive may have grown, but the hosts' markers and flags depend on how far it reached then.
        as_prepared = replace(source, point=prepared.source.point, highest=prepared.source.highest)
        return replace(prepared, request=wanted.request, source=as_prepared)
    return wanted


def _request(wanted: Recovery, prepared: Recovery) -> str:
    """The options to record for the restore `wanted`: its own, or those of the earlier run `prepared` if that asked for
    the same restore without AT.

    A run with PREPARE prints a command that adds AT. If that were recorded, repeating the original command without AT
    would count as a new request, and restore a second time.
    """
    if prepared.is_asked_for_by(wanted.request) and "AT" not in options_of(prepared.request):
        return prepared.request
    return wanted.request


def _cluster_of(recovery: Recovery) -> tuple[str, ...]:
    return recovery.founders, recovery.cluster, recovery.previous


def suffix(recovery: Recovery) -> str:
    """The suffix for the names of the directories that the recovery sets aside."""
    return f"removed-{recovery.stamp or 'undated'}-{recovery.id[:4]}"


# ---- prepare


def _marker(site: Site, recovery: Recovery, machine: Machine) -> str:
    """The content of the file PREPARED: one line for each thing that the prepared data depends on."""
    assert recovery.source
    places = settings.data_dir(machine.settings), machine.path("wal-dir")
    return "\n".join((recovery.id, recovery.source.identity, site.inventory.package.checksum, *places))


def _prepared_id(machine: Machine) -> str:
    return machine.facts.files.get(PREPARED, "").partition("\n")[0]


def _has_data_of(machine: Machine, recovery: Recovery) -> bool:
    """Whether the recovery's restored data is waiting on the machine. It does not matter which package restored it,
    because a host that has begun to switch cannot restore it again."""
    assert recovery.source
    return machine.facts.files.get(PREPARED, "").split("\n")[:2] == [recovery.id, recovery.source.identity]


def package_of(site: Site, recovery: Recovery) -> str:
    """The checksum of the package with which the hosts restored the recovery's data, or "" if that data is waiting on
    no host."""
    for machine in site.machines:
        if recovery.source and _has_data_of(machine, recovery):
            return machine.facts.files[PREPARED].split("\n")[2]
    return ""


def unprepared(site: Site, recovery: Recovery) -> list[Machine]:
    return [
        machine for machine in site.machines if machine.facts.files.get(PREPARED) != _marker(site, recovery, machine)
    ]


def prepare(site: Site, recovery: Recovery, machines: list[Machine]) -> Iterator[Step]:
    """The steps that restore the recovery's backup beside the data directory of each of `machines`."""
    backup = site.inventory.restore
    source = recovery.source
    assert source
    for machine in machines:
        yield Prepare(
            machine.alias,
            f"restore revision {source.revision} beside {settings.data_dir(machine.settings)}",
            config=_config(recovery, machine),
            directories=machine.directories,
            needs=machine.revocation_lists,
            data_dir=settings.data_dir(machine.settings),
            wal_dir=machine.path("wal-dir"),
            marker=_marker(site, recovery, machine),
            urls=site.urls_of_others(machine),
            unpack=not site.is_current(machine),
            flags=tuple(_flags(site, recovery)),
            location=backup.location if backup and backup.is_bucket else "",
            environment=backup.environment if backup else {},
            key=site.keyring.get(BACKUP_KEY) if source.point else "",
            remedy="Remove the cause, and run the same command again",
        )


def _config(recovery: Recovery, machine: Machine) -> str:
    first_start = {"initial_cluster": recovery.founders, "initial_cluster_token": recovery.token}
    return machine.config(**first_start, initial_cluster_state="existing", discovery_srv=None)


def _flags(site: Site, recovery: Recovery) -> Iterator[str]:
    """The flags of `kvorum snapshot restore` for this recovery, which are the same on every host."""
    source = recovery.source
    assert source
    yield f"--initial-cluster={recovery.founders}"
    if recovery.revision > source.highest:  # writes are lost, and watchers and lock holders must notice that
        yield from (f"--bump-revision={recovery.revision - source.highest}", "--mark-compacted")
        # A restore that release 0.4.0 has begun has no time, and must be finished with its flags.
        if recovery.time:
            yield "--new-lease-ids"
    if source.point:
        yield f"--to-point={source.point}"
    if not source.has_checksum:
        yield "--skip-hash-check"
    if recovery.cluster:
        yield f"--cluster-id={recovery.cluster}"


def discard(site: Site) -> Iterator[Step]:
    """The steps that delete restored data which is still waiting on a host, although its restore was cancelled."""
    for machine in site.machines:
        if _prepared_id(machine) not in ("", site.keyring.prepared.id):
            yield Discard(machine.alias, "remove the data of a cancelled restore")


# ---- switch


def unswitched(site: Site, recovery: Recovery) -> list[Machine]:
    def has_switched(machine: Machine) -> bool:
        has_member = machine.facts.data is not None and bool(machine.facts.data.member)
        return has_member and not machine.is_former and _prepared_id(machine) != recovery.id

    return [machine for machine in site.machines if not has_switched(machine)]


def switch(site: Site) -> Iterator[Step]:
    """The steps that switch the remaining hosts to the restored data. If a host lacks that data, the steps only prepare
    it again.

    Before a host switches, its backup agent is turned off if the data is another cluster's, and etcd's units are
    disabled if the data is etcd's.
    """
    recovery = site.keyring.recovery
    assert recovery.source
    left = unswitched(site, recovery)
    if lacking := [one for one in left if not _has_data_of(one, recovery)]:  # for example, a disk was replaced
        yield from prepare(site, recovery, lacking)
        return
    for machine in left:
        # `guarded_archives` is set if the data is another cluster's, which must not be written to those archives.
        if recovery.guarded_archives and machine.facts.unit(AGENT_UNIT) != Unit():
            yield Disable(machine.alias, "turn off the backup agent", AGENT_UNIT)
        if recovery.source.etcd_members:
            for unit in machine.facts.idle_etcd_units:
                yield Disable(machine.alias, f"disable {unit}, which would serve the old data after a reboot", unit)
        says = f"switch {machine.name} to revision {recovery.source.revision}"
        if recovery.revision != recovery.source.revision:
            says += f", which becomes {recovery.revision}"
        if machine.is_former:
            says += "; stop the former member, and rename its data"
        yield Switch(
            machine.alias,
            says,
            config=_config(recovery, machine),
            directories=machine.directories,
            former=machine.data_directories,
            suffix=suffix(recovery),
            can_undo=machine.is_former and machine.facts.files.get(RECOVERED, "").strip() == recovery.previous,
            mark=File(RECOVERED, recovery.id + "\n"),
            cluster=recovery.cluster,
            marker=machine.facts.files[PREPARED],
        )
