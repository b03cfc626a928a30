"""Works out how far a recovery has come in this round. Pure.

    NONE ──▶ PREPARING ──▶ SWITCHING ──▶ NONE
                               └──▶ LEAVING_ETCD ──▶ NONE

A recovery is a restore of a backup, a move from etcd, or one member, the *survivor*, continuing alone (recovery.py). A
restore or a move first *prepares* the new data beside the present data of each host. Then it is recorded in
recovery.json, and the hosts *switch* to the new data.

The phase is not recorded. Each round derives it from the request, the secrets directory and the hosts.

A *round* is one pass of the playbook's loop: observe the hosts, plan, and execute. `site.keyring` is the secrets
directory, which holds recovery.json. `site.view` is the cluster as a serving member reports it, or None.
"""

from __future__ import annotations

from enum import Enum, auto

from cluster.deploy import members, restoring
from cluster.deploy.run import SKIPPED
from cluster.deploy.site import Site


class Phase(Enum):
    PREPARING = auto()
    """The run asks for a recovery that is not in recovery.json yet. The present cluster is untouched, and may serve."""
    SWITCHING = auto()
    """The recovery is in recovery.json, but a host has yet to swap its data, or the survivor to continue alone."""
    LEAVING_ETCD = auto()
    """In a move from etcd, every host has switched to etcd's final data, and no kvorum member has started yet. If etcd
    ran again now, that data would be outdated."""
    NONE = auto()
    """There is no recovery, or all that is left of it is to start and join members, as in any other run."""

    @property
    def awaits_data(self) -> bool:
        """Whether the hosts have yet to get the recovery's data, so that their present members must be left alone."""
        return self in (Phase.PREPARING, Phase.SWITCHING)


def of(site: Site) -> Phase:
    """The phase of this round. A new request supersedes a recorded recovery, however far that has come."""
    if _asks_for_new_recovery(site):
        return Phase.PREPARING
    recorded = site.keyring.recovery
    if recorded.source is None:  # there is none, or it is a survivor's
        # Until a survivor continues alone, the old cluster can still return. A run without the option lets it.
        if recorded.id and not site.is_cluster_replaced and site.inventory.recovery == recorded.request:
            return Phase.SWITCHING
        return Phase.NONE
    if _may_have_served(site):
        return Phase.NONE
    if restoring.unswitched(site, recorded):
        return Phase.SWITCHING
    # The data is that of the stopped etcd, and no kvorum cluster is recorded yet.
    if recorded.source.is_final and not site.keyring.record.cluster:
        return Phase.LEAVING_ETCD
    return Phase.NONE


def _asks_for_new_recovery(site: Site) -> bool:
    """Whether the run asks for a recovery other than the one in recovery.json."""
    request = site.inventory.recovery
    recorded = site.keyring.recovery
    if not request:
        return False
    if site.run.chosen:  # the first round has decided for the whole run
        return site.run.chosen not in (recorded.id, SKIPPED)
    return not recorded.is_asked_for_by(request) or _begins_again(site)


def _begins_again(site: Site) -> bool:
    """Whether a run that repeats the options of the recovery in recovery.json starts a new recovery, instead of
    continuing that one or skipping it as complete."""
    inventory = site.inventory
    recorded = site.keyring.recovery
    if inventory.survivor:  # the survivor's cluster has lost its majority too
        return site.is_cluster_replaced and not site.view
    has_other_hosts = recorded.founders != members.founders(site)  # an unfinished restore cannot continue with them
    if inventory.from_etcd:  # etcd's data is outdated as soon as kvorum has served
        return has_other_hosts and not _may_have_served(site)
    source = site.run.source
    if source and recorded.source and source.checksum != recorded.source.checksum:
        return True  # another snapshot under the same name
    if _may_have_served(site):  # it is repeated only on request, or if its result is lost
        return inventory.again or not any(machine.facts.data for machine in site.machines)
    return has_other_hosts


def _may_have_served(site: Site) -> bool:
    """Whether the restored cluster may have served clients: the restore is recorded as done, or a member with the
    restored data is enabled. From then on, a single member must not get the backup's data again."""
    if site.keyring.recovery.done:
        return True
    return any(holder.facts.unit().enabled and holder.facts.data for holder in site.holders)
