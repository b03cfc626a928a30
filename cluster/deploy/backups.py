"""The daily snapshots and the backup agent. Units that the operator has set up by hand stay as they are. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping

from cluster.deploy import curve_keys, settings
from cluster.deploy.clients import voters
from cluster.deploy.facts import AGENT_UNIT, BACKUP_TIMER, ETC
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Disable, File, Serve, Step, Write

DAILY = f"{ETC}/backup.env"
AGENT = f"{ETC}/continuous-backup.env"
CTL = f"{ETC}/kvorumctl.env"
_FIRST_SNAPSHOT = ("systemctl", "start", "kvorum-backup.service")
_ARCHIVE_ACCESS = f"/etc/systemd/system/{AGENT_UNIT}.d/deploy.conf"


def backups(site: Site) -> Iterator[Step]:
    """The steps that set up kvorumctl's defaults, the daily snapshots and the backup agent on each serving voter."""
    for machine in voters(site):
        if not machine.serves:
            continue
        access = _access(site, machine)
        connection = {"KVORUMCTL_ENDPOINTS": machine.endpoint} | access
        yield from _defaults_of_kvorumctl(machine, connection)
        if _is_ours(machine):
            daily = connection if machine.host.daily_backups else None
            yield from _unit(machine, BACKUP_TIMER, DAILY, daily, "daily snapshots", _FIRST_SNAPSHOT)
        agent = machine.host.backup_agent
        if agent is not None:  # the agent learns of the other members from the local one
            agent = {"KVORUMCTL_ENDPOINTS": machine.endpoint, "BACKUP_METRICS": agent_metrics(machine)} | access | agent
            if machine.facts.unit(AGENT_UNIT).restarting:  # the checks at the end fail, with its log
                site.note(f"the backup agent on {machine.alias} keeps exiting")
        yield from _unit(machine, AGENT_UNIT, AGENT, agent, "the backup agent", ())


def has_daily_snapshots(machine: Machine) -> bool:
    return machine.host.daily_backups and _is_ours(machine)


def _is_ours(machine: Machine) -> bool:
    """Whether the playbook manages the daily snapshots: their environment file is missing, or begins with the line that
    marks the playbook's files."""
    return machine.facts.files.get(DAILY, settings.HEADER).startswith(settings.HEADER)


def _defaults_of_kvorumctl(machine: Machine, values: Mapping[str, str]) -> Iterator[Step]:
    """Write kvorumctl's environment file, so that root on a member has the same access as the backups. A file that the
    operator has written stays as it is."""
    text = settings.HEADER + "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())
    present = machine.facts.files.get(CTL, settings.HEADER)
    if present != text and present.startswith(settings.HEADER):
        yield Write(machine.alias, f"write {CTL}", (File(CTL, text, 0o600),))


def agent_metrics(machine: Machine) -> str:
    """The HOST:PORT at which the machine's backup agent serves its metrics."""
    urls = settings.listed(machine.settings, "listen-peer-urls") or machine.peer_urls
    host = settings.host_of(urls[0])
    if settings.is_wildcard(host):
        host = machine.facts.system.addresses[0]
    default = f"{settings.in_url(host)}:2390"
    return (machine.host.backup_agent or {}).get("BACKUP_METRICS", default)


def _access(site: Site, machine: Machine) -> dict[str, str]:
    """The variables with which kvorumctl authenticates as root on this member."""
    if machine.path(curve_keys.SECRET_KEY):
        server_key = curve_keys.public_path(machine)
        return {"KVORUMCTL_CURVE_SERVER_KEY": server_key, "KVORUMCTL_CURVE_CLIENT_KEY": curve_keys.MEMBER_KEY}
    return {"KVORUMCTL_USER": f"root:{site.keyring.password('root')}"} if site.view and site.view.auth else {}


def _unit(
    machine: Machine, name: str, path: str, values: Mapping[str, str] | None, what: str, check: tuple[str, ...]
) -> Iterator[Step]:
    """The step, if one is needed, that runs the systemd unit `name` with `values` in its environment file `path`. If
    `values` is None, the step turns the unit off, unless the operator has set it up by hand.

    `what` names the unit for the operator. `check` is a command that must succeed before the unit starts. For a local
    archive, the command that creates the archive's directory takes its place.
    """
    present = machine.facts.files.get(path, "")
    unit = machine.facts.unit(name)
    if values is None:
        if present.startswith(settings.HEADER) and (unit.enabled or unit.running):
            yield Disable(machine.alias, f"turn off {what}", name)
        return
    text = settings.HEADER + "".join(f"{key}={_quoted(value)}\n" for key, value in values.items())
    archive = values.get("BACKUP_ARCHIVE", "")
    files = [File(path, text, 0o600)]
    # An archive in a local directory needs a drop-in file: the unit must wait for that mount, and may write there.
    if archive.startswith("/"):
        where = in_unit(archive)
        files.append(File(_ARCHIVE_ACCESS, f"[Unit]\nRequiresMountsFor={where}\n[Service]\nReadWritePaths={where}\n"))
        check = ("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", archive)
    if text != present or unit.stale or not unit.enabled or not (unit.running or unit.restarting):
        yield Serve(machine.alias, f"set up {what}", name, tuple(files), check)


def in_unit(path: str) -> str:
    """Quote a path for a systemd unit file."""
    return '"' + re.sub(r'(["\\])', r"\\\1", path).replace("%", "%%") + '"'


def _quoted(value: str) -> str:
    """Quote a value for an environment file of systemd."""
    return '"' + re.sub(r'(["\\$`])', r"\\\1", value) + '"'
