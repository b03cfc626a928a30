"""The steps of a *recovery*: a restore of a backup (the option RESTORE), a move from etcd (FROM_ETCD), or one member,
the *survivor*, continuing alone after a loss of quorum (SURVIVOR). No I/O; only a recovery's ID is random.

    check     recovery_checks.py, and a rehearsal of the whole run (planner.py)
    prepare   record the request in prepared.json, install, and restore beside whatever serves (restoring.py)
              FROM_ETCD: then stop etcd, and restore its final state in place of the trial (etcd_move.py)
    switch    record it in recovery.json, and swap the data; or let the survivor continue alone (survivor.py)
              The planner's usual stages then start and join the members

phases.py tells each round of the playbook how far a recovery has come. prepared.json and recovery.json are in the
secrets directory, which the code reads as `site.keyring`, and a `Keep` step writes files there. `site.run.source`
describes the data to restore. An *archive* is where a *backup agent* continuously stores the cluster's changes.

Until recovery.json is written, the present cluster is untouched and still counts, so a preparation can be abandoned.
From then on, the file RECOVERED marks the hosts of the new cluster. A host gets it only while it has no data, or once
its data is the new cluster's. So data without that mark is the former cluster's at any moment: it is never started
again, and only ever renamed.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

from cluster.deploy import etcd_move, restoring, survivor
from cluster.deploy.inventory import Inventory
from cluster.deploy.keyring import PREPARATION, Keyring, Recovery
from cluster.deploy.origins import random_text
from cluster.deploy.phases import Phase
from cluster.deploy.run import SKIPPED
from cluster.deploy.site import Site
from cluster.deploy.steps import Keep, Step


def choose(site: Site, phase: Phase) -> tuple[str, tuple[Keep, ...]]:
    """Decide which recovery this run carries out.

    Returns its ID, or SKIPPED if it is already complete, and for a new recovery the step that writes prepared.json.
    """
    recorded = site.keyring.recovery
    if phase is Phase.PREPARING:
        wanted = _requested(site)
        files = site.keyring.with_recovery(wanted, PREPARATION)
        return wanted.id, (Keep("", f"record the request {wanted.request}", files),)
    if recorded.done:
        return SKIPPED, ()
    return recorded.id, ()


def _requested(site: Site) -> Recovery:
    """The record for the recovery that the run asks for. Its revision is far above any that is known to be used, except
    in a move from etcd, which loses no writes."""
    source = site.run.source
    highest_used = max(site.keyring.recovery.revision, site.revision, source.highest if source else 0)
    wanted = Recovery(
        id=random_text(),
        request=site.inventory.recovery,
        previous=site.mark,
        revision=highest_used + restoring.BUMP,
        time=site.now,
    )
    return wanted if site.inventory.survivor else restoring.planned(site, wanted)


def steps(site: Site, phase: Phase) -> Iterator[Step]:
    if phase is Phase.PREPARING:
        yield from _prepare(site)
    elif phase is Phase.SWITCHING and site.inventory.survivor:
        yield from survivor.steps(site)
    elif phase is Phase.SWITCHING:
        yield from restoring.switch(site)


def _prepare(site: Site) -> Iterator[Step]:
    """The next steps before the switch: restore the backup beside each host's data, and then write recovery.json. A
    survivor needs only the latter.

    A move from etcd restores twice: first a snapshot of the running etcd, as a trial, and after etcd has been stopped,
    its final state.
    """
    keyring = site.keyring
    wanted = site.keyring.prepared
    is_move = bool(site.inventory.from_etcd)
    if is_move and (final := etcd_move.with_final_state(site, wanted)) != wanted:
        says = f"take etcd's final state, revision {final.revision}"
        yield Keep("", says, keyring.with_recovery(final, PREPARATION))
    elif wanted.source and (machines := restoring.unprepared(site, wanted)):
        yield from restoring.prepare(site, wanted, machines)
    elif is_move and (stops := etcd_move.stop(site)):
        yield from stops
    else:
        yield _begin_switch(site, wanted)


def _begin_switch(site: Site, wanted: Recovery) -> Keep:
    """The step that writes recovery.json, which ends Phase.PREPARING."""
    stamp = datetime.fromtimestamp(site.now, UTC).strftime("%Y%m%dT%H%M%SZ")
    begun = replace(wanted, time=site.now, stamp=stamp, guarded_archives=_archives_to_guard(site))
    return Keep("", f"switch to {wanted.request}", site.keyring.with_recovery(begun))


def finish(site: Site) -> Iterator[Keep]:
    """The step that records the recovery as done, once the new cluster serves and all old data is set aside.

    In a later run with the option CONFIRM and without a recovery, the step instead lets the backup agents write again
    to the archives that a restore of another cluster's data has blocked.
    """
    recorded = site.keyring.recovery
    has_former_data = any(machine.is_former for machine in site.machines)
    # `site.view` is set once a member reports the cluster's state.
    if not recorded.done and site.view and site.is_cluster_replaced and not has_former_data:
        says = f"record that {recorded.request} has taken effect"
        # A survivor raises its own revision, which may not have been known, and does so again after an interruption.
        revision = recorded.revision if recorded.source else max(recorded.revision, site.revision)
        yield Keep("", says, site.keyring.with_recovery(replace(recorded, done=True, revision=revision)))
    elif recorded.guarded_archives and site.run.is_confirmed and not site.inventory.recovery:
        says = f"let the backups continue in {', '.join(recorded.guarded_archives)}"
        yield Keep("", says, site.keyring.with_recovery(replace(recorded, guarded_archives=())))


# ---- another cluster's data


def is_foreign(site: Site) -> bool:
    """Whether the option RESTORE names data that is known to be another cluster's."""
    source = site.run.source
    own = site.keyring.record.cluster
    if not (site.inventory.restore and source and own):
        return False
    # A snapshot of etcd is always foreign. One of kvorum records no cluster ID, so only an archive can differ.
    return bool(source.etcd_members) or source.cluster not in ("", own.lstrip("0"))


def _archives_to_guard(site: Site) -> tuple[str, ...]:
    """The archives to which no backup agent may write after the switch either.

    Releases before 0.9.0 restored another cluster's data without a confirmation, and then recorded the archives in
    which that data must not become the newest state. A confirmed restore lifts that guard. So does an unconfirmed one
    of an archive, which is then this cluster's. A snapshot may have the foreign data, and a survivor keeps it.
    """
    source = site.run.source
    is_lifted = site.run.is_confirmed or bool(source and source.cluster)
    return () if is_lifted and not site.inventory.survivor else site.keyring.recovery.guarded_archives


def without_guarded_agents(inventory: Inventory, keyring: Keyring) -> Inventory:
    """The inventory without the backup agents whose archive is blocked after a restore of another cluster's data
    (`Recovery.guarded_archives`). The planner works with the result, and so keeps those agents off."""
    guarded = keyring.recovery.guarded_archives
    hosts = [replace(host, backup_agent=None) if host.archive in guarded else host for host in inventory.hosts]
    return replace(inventory, hosts=tuple(hosts))
