"""The checks that end a run. They test what the cluster does, not how it is set up. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from cluster.deploy import backups, watching
from cluster.deploy.clients import voters
from cluster.deploy.site import Site
from cluster.deploy.steps import CheckAgent, CheckPorts, CheckSnapshots, CheckTargets, CheckWrite, Step


def checks(site: Site) -> Iterator[Step]:
    for machine in voters(site):
        if urls := site.urls_of_others(machine):
            yield CheckPorts(machine.alias, "check the ports of the other members", urls)
        yield CheckWrite(machine.alias, "check a write and a read")
        if backups.has_daily_snapshots(machine):
            yield CheckSnapshots(machine.alias, "check the daily snapshots")
        if machine.host.backup_agent is not None:
            yield CheckAgent(
                machine.alias, "check that the continuous backup is current", backups.agent_metrics(machine)
            )
    # Check the monitoring only if every member is on a reachable host of the inventory.
    if not site.is_complete:
        return
    for alias in site.inventory.monitoring:
        members, agents = watching.targets(site)
        yield CheckTargets(alias, "check the targets of Prometheus", (*members.values(), *agents.values()))
