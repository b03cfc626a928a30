"""The steps for the monitoring hosts. monitoring.py describes their files.

`site.holders` are the hosts that count as members, and `site.keyring` is the secrets directory. A systemd unit is
`stale` if its files have changed since it started. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.deploy import backups, monitoring
from cluster.deploy.codec import as_bytes, as_text
from cluster.deploy.facts import Facts
from cluster.deploy.inventory import PROMETHEUS
from cluster.deploy.site import Site
from cluster.deploy.steps import File, InstallFromDebian, Refusal, Serve, Step, Write

Shipped = tuple[str, dict[str, str]]
"""The monitoring files that come with kvorum: the text of the alert rules, and the dashboards by file name."""

PROMETHEUS_UNIT = f"{monitoring.PROMETHEUS}.service"
GRAFANA_UNIT = f"{monitoring.GRAFANA}.service"
READS = (
    *(monitoring.READS, f"{monitoring.DIRECTORY}/*", f"{monitoring.DIRECTORY}/clusters/*/*"),
    *(f"{monitoring.DASHBOARDS}/*", "/etc/grafana/provisioning/*/kvorum*.yaml"),
)


def steps(site: Site, shipped: Shipped) -> Iterator[Step]:
    """The steps that install and configure Prometheus, and provision Grafana, on the monitoring hosts.

    There are none unless every member is on a reachable host. A member that is down would otherwise be dropped from
    Prometheus's targets, which would end its alerts.
    """
    if not site.view or not site.is_complete:
        return
    for alias in site.inventory.monitoring:
        facts = site.facts[alias]
        if facts.unreachable:
            continue
        if PROMETHEUS_UNIT not in facts.units:
            yield InstallFromDebian(alias, "install Prometheus", monitoring.PACKAGES)
            continue
        host = monitoring.MonitoringHost(facts.files.get(monitoring.READS), GRAFANA_UNIT in facts.units)
        try:
            setup = monitoring.files(_described(site, shipped), host)
        except monitoring.MonitoringError as error:
            raise Refusal(f"{alias}: {error}") from error
        yield from _steps(alias, facts, setup)


def targets(site: Site) -> tuple[dict[str, str], dict[str, str]]:
    """The addresses of the members' metrics, and of their backup agents', by the members' names."""
    agents = {
        machine.name: backups.agent_metrics(machine)
        for machine in site.holders
        if machine.host.backup_agent is not None
    }
    return {machine.name: machine.client_url.partition("://")[2] for machine in site.holders}, agents


def _described(site: Site, shipped: Shipped) -> monitoring.Monitored:
    ca, certificate, key = (
        as_bytes(site.keyring.get(f"clients/{PROMETHEUS}/{name}")) for name in ("ca.pem", "client.pem", "client.key")
    )
    is_encrypted = all(machine.client_url.startswith("https:") for machine in site.holders)
    if is_encrypted and not certificate and any(machine.path("trusted-ca-file") for machine in site.holders):
        directory = site.keyring.path(f"clients/{PROMETHEUS}")
        raise Refusal(f"Prometheus needs a certificate of your CA: put client.pem and client.key into {directory}")
    members, agents = targets(site)
    return monitoring.Monitored(
        name=f"{site.keyring.name}-{site.keyring.record.id[:4]}",
        members=members,
        backup_agents=agents,
        ca=ca if is_encrypted else b"",
        certificate=certificate,
        key=key,
        rules=shipped[0],
        dashboards=shipped[1],
    )


def _steps(alias: str, facts: Facts, setup: monitoring.Setup) -> Iterator[Step]:
    """The steps that write the changed files of `setup`, and restart Prometheus or Grafana if they need it. The
    dashboards need no restart."""
    changed: dict[str, tuple[File, ...]] = {"": (), monitoring.PROMETHEUS: (), monitoring.GRAFANA: ()}
    for file in setup.files:
        if (text := as_text(file.content)) != facts.files.get(file.path):
            changed[file.service] += (File(file.path, text, file.mode, file.owner, file.group),)
    unit = facts.unit(PROMETHEUS_UNIT)
    if changed[monitoring.PROMETHEUS] or unit.stale or not unit.running or not unit.enabled:
        yield Serve(alias, "set up Prometheus", PROMETHEUS_UNIT, changed[monitoring.PROMETHEUS], monitoring.CHECK)
    if changed[""]:
        yield Write(alias, "write the dashboards for Grafana", changed[""])
    if changed[monitoring.GRAFANA] or facts.unit(GRAFANA_UNIT).stale:
        yield Serve(alias, "provision Grafana", GRAFANA_UNIT, changed[monitoring.GRAFANA])
