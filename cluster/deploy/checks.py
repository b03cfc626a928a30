"""The reasons to stop before anything is changed: unsuitable hosts and invalid settings.

The *controller* is the machine that runs the playbook. `Facts` are what it has observed on one host: `data` describes
the data directory, and `view` the cluster as the host's member reports it. `view` is None if the member does not serve.
Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from cluster.config import node
from cluster.config.settings import BY_NAME, ConfigError
from cluster.deploy import monitoring, settings, watching
from cluster.deploy.facts import BACKUPS, CONFIG, HOME, PREPARED, Facts
from cluster.deploy.inventory import Inventory, Package
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Refusal
from cluster.deploy.upgrades import numbers
from kvorum._shared import host_port
from kvorum._shared.overview import thresholds

GIB = 1 << 30
FREE_BYTES_MIN = GIB
FULL_BYTES = 64 << 20
PROGRAM_BYTES = 600 << 20
"""The free space in /opt that an installation needs. A release is unpacked, and then copied."""
FSYNC_SECONDS_GOOD = 0.01
FSYNC_SECONDS_MAX = 0.5
CONTROLLER_CLOCK_SECONDS_MAX = 3600.0
"""How far a new host's clock may be from the controller's, which dates the certificates."""
_PLAIN_VALUES = ("MS", "BYTES", "N", "DURATION", "SECONDS", "LEVEL", "FORMAT", "MODE")
"""The kinds of setting value, by their placeholder in --help, that the controller can validate because they do not
depend on the host. `kvorum node --check` checks the other settings on the host."""
_TLS_PORTS = {
    **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), "listen-client-urls"),
    **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), "listen-peer-urls"),
}
"""Maps each setting with URLs to the listen-... setting whose scheme shows whether the same port uses TLS."""


def check_systems(inventory: Inventory, facts: Mapping[str, Facts]) -> None:
    """Raise Refusal with all problems that prevent a deployment on the reachable hosts: an unsuitable system, a full
    disk, settings outside the configuration file, an unknown root password, or no way to install Prometheus."""
    problems = []
    for host in inventory.hosts:
        found = facts[host.alias]
        package = inventory.package
        if found.unreachable:
            continue
        if unsuitable := _unsuitable(found, package):
            problems.append(f"{host.alias} {unsuitable}")
        elif found.data and not found.view and found.system.free_bytes < FULL_BYTES:
            problems.append(
                f"{host.alias}: the disk of {found.data.path} is full, so the member does not serve. Free some space "
                f"there, for example in {BACKUPS}, and run this again"
            )
        if found.foreign_start:
            problems.append(f"{host.alias}: kvorum.service {found.foreign_start}; move these settings into {CONFIG}")
        if found.denied and not inventory.restore:
            password = f"{inventory.secrets}/clients/root/password"
            problems.append(f"{host.alias} requires authentication: write root's present password to {password}")
    for alias in inventory.monitoring:
        if facts[alias].unreachable:
            continue
        if (
            watching.PROMETHEUS_UNIT not in facts[alias].units
            and monitoring.INSTALLER not in facts[alias].system.programs
        ):
            problems.append(
                f"{alias} has no {monitoring.INSTALLER}, so install Prometheus there yourself, with the unit "
                f"{watching.PROMETHEUS_UNIT}, the group prometheus, promtool and {monitoring.READS}"
            )
    _refuse(problems)


def _unsuitable(found: Facts, package: Package) -> str:
    """Why the package cannot be installed on this host, or "" if it can."""
    system = found.system
    if system.lacks:
        return f"lacks {' and '.join(system.lacks)}"
    if package.architecture != system.architecture:
        return f"is {system.architecture}, but the package is {package.architecture}"
    if numbers(system.glibc) < numbers(package.glibc):
        return f"has glibc {system.glibc}, but the package needs {package.glibc}"
    if missing := [name for name in package.programs if name not in system.programs]:
        return f"lacks {' and '.join(missing)}, which this Debian package needs; the archive of `make dist` does not"
    if found.package != package.checksum and system.program_bytes is not None and system.program_bytes < PROGRAM_BYTES:
        return f"has {system.program_bytes >> 20} MiB free in /opt, but an installation needs {PROGRAM_BYTES >> 20} MiB"
    return ""


def check_site(site: Site) -> None:
    """Raise Refusal with all problems of the hosts' settings, and of the hosts that are to become members."""
    for machine in site.machines:
        if machine.facts.data and machine.name != machine.alias and not machine.host.name:
            site.note(f"{machine.alias} stays the member {machine.name}; kvorum_name records that")
    problems = [problem for machine in site.machines for problem in _setting_problems(machine)]
    problems += [
        problem for machine in site.machines if not machine.facts.data for problem in _host_problems(site, machine)
    ]
    _refuse(problems)
    if site.view and not site.inventory.recovery:  # otherwise the remedy does not apply
        _refuse([problem for machine in site.holders for problem in _missing_address(machine)])


def _refuse(problems: list[str]) -> None:
    if problems:
        raise Refusal("\n".join(problems))


def _setting_problems(machine: Machine) -> Iterator[str]:
    """Yield the problems with the settings that the host should get: invalid values, a loss of TLS, a leftover
    force-new-cluster, or a change of an existing member's directories, name or address."""
    host = machine.host
    wanted = machine.settings
    alias = machine.alias
    plain = {name for name in wanted if name in BY_NAME and BY_NAME[name].metavar in _PLAIN_VALUES}
    if machine.is_changed:
        try:
            node.resolve({name: settings.text_of(wanted[name]) for name in plain})
        except ConfigError as error:
            yield f"{alias}: check kvorum_settings and kvorum_host_settings: {error}"
    yield from _unencrypted(machine)
    data = machine.facts.data
    if not data or not data.member or machine.is_former:  # a former host's data is of a cluster that was replaced
        return
    if settings.data_dir(wanted) != data.path or machine.path("wal-dir") != settings.path(machine.installed, "wal-dir"):
        yield f"{alias} has its data in {data.path}: data-dir and wal-dir cannot change; replace the member instead"
    if host.name not in ("", machine.name):
        yield f"{alias} is the member {machine.name}: kvorum_name cannot rename it"
    peers = ("listen-peer-urls", "initial-advertise-peer-urls")
    # The address counts as changed if kvorum_address is none of the member's hosts, or if the peer settings change to
    # other URLs than the cluster's member list has.
    changes_peer_urls = any(settings.listed(wanted, name) != settings.listed(machine.installed, name) for name in peers)
    member_hosts = {*map(settings.host_of, (*machine.peer_urls, *settings.listed(wanted, peers[0]))), ""}
    differs_from_member_list = machine.member is not None and set(machine.member.peer_urls) != set(machine.peer_urls)
    if host.address not in member_hosts or (changes_peer_urls and differs_from_member_list):
        yield _fixed_address(machine)
    if settings.text_of(wanted.get("force-new-cluster")).lower() in ("true", "1"):
        yield f"{alias}: remove force-new-cluster from {CONFIG}; at its next start it would drop the other members"


def _fixed_address(machine: Machine) -> str:
    """The problem of a member at another address than its own, with the remedy."""
    return (
        f"{machine.alias} is a member at {machine.peer_urls[0]}: its address cannot change. To rejoin it at the new "
        f"one while the others serve, stop it, move {machine.data_directories[0]} away, and add REMOVE={machine.name}"
    )


def _missing_address(machine: Machine) -> Iterator[str]:
    """Yield the problem of a member that does not serve, and whose host lacks the address of its peer port."""
    if machine.serves or not machine.facts.data:
        return
    own = set(map(settings.as_address, machine.facts.system.addresses))
    for url in settings.listed(machine.settings, "listen-peer-urls"):
        address = settings.as_address(settings.host_of(url))
        if address and not (address.is_unspecified or address.is_loopback) and address not in own:
            yield f"{_fixed_address(machine)}. Or give the host {address} again"


def _unencrypted(machine: Machine) -> Iterator[str]:
    """The problems with inventory settings that would turn TLS off. That would expose the data, and cut off the clients
    or the peers."""
    # `own_part` is the part of the host's configuration file that does not come from the inventory.
    own = settings.parse(machine.own_part)
    for name, port in _TLS_PORTS.items():
        urls = [url.lower() for url in settings.listed(machine.host.settings, name)]
        is_exposed = any(url.startswith("http:") and not settings.is_loopback(settings.host_of(url)) for url in urls)
        lacks_tls = name in machine.host.settings and not any(url.startswith("https:") for url in urls)
        has_tls = any(url.startswith("https:") for url in settings.listed(own, port))
        if has_tls and (is_exposed or lacks_tls):
            yield f"{machine.alias}: {name} would turn TLS off. It needs https://; beside that, loopback may use http://"


def _host_problems(site: Site, machine: Machine) -> Iterator[str]:
    """Yield the reasons why a host without data cannot become a member: busy ports, too little free space, a slow fsync
    or a wrong clock. Findings that only deserve a warning are added to the site's notes."""
    system = machine.facts.system
    alias = machine.alias
    urls = (
        url
        for name in machine.settings
        if name.startswith("listen-")
        for url in settings.listed(machine.settings, name)
    )
    ports = {int(port) for url in urls if (port := host_port.split(url).port).isdigit()}
    if machine.facts.etcd:  # the move from etcd stops etcd before the member starts
        ports -= set(machine.facts.etcd.ports)
    if (busy := sorted(ports & set(system.busy_ports))) and not machine.facts.unit().running:
        yield f"{alias}: another program listens on port {', '.join(map(str, busy))}; `ss -ltnp` shows which"
    if site.keyring.has_unfinished_restore and machine.facts.files.get(PREPARED, "").startswith(
        site.keyring.recovery.id
    ):
        return  # its data is ready, and a refusal in the middle of a switch would only prolong the outage

    quota = settings.text_of(machine.settings.get("quota-backend-bytes"))
    has_archive = (machine.host.backup_agent or {}).get("BACKUP_ARCHIVE", HOME).startswith(HOME)
    local_backups = 1 if machine.host.daily_backups else 0
    if machine.host.backup_agent is not None and has_archive:
        local_backups += 1
    quota_bytes = int(quota) if quota.isdigit() and int(quota) else 2 * GIB
    # The advice of docs/install/sizing.md: four times the quota plus 3 GiB, and two snapshots for each kind of backup
    # on this disk.
    advised = (4 + 2 * local_backups) * quota_bytes + 3 * GIB
    free = f"{alias} has {system.free_bytes / GIB:.1f} GiB free for {settings.data_dir(machine.settings)}"
    if system.free_bytes < FREE_BYTES_MIN:
        yield f"{free}: it needs at least {FREE_BYTES_MIN // GIB} GiB, and {advised / GIB:.0f} GiB for its whole quota"
    elif system.free_bytes < advised:
        site.note(f"{free}; its whole quota and its backups need {advised / GIB:.0f} GiB")

    slow = f"{alias}: an fsync takes up to {system.fsync_seconds * 1000:.0f} ms"
    if system.fsync_seconds > FSYNC_SECONDS_MAX:
        yield f"{slow}, so the member would miss heartbeats: put data-dir on a faster disk"
    elif system.fsync_seconds > FSYNC_SECONDS_GOOD:
        site.note(f"{slow}; every write waits for one, so below {FSYNC_SECONDS_GOOD * 1000:.0f} ms is advisable")

    # This host's clock counts as the wrong one if it is too far from the clocks of at least half of all hosts.
    apart = {other.alias: _clock_distance(system.clock, other.facts.system.clock) for other in site.machines}
    wrong = {other: seconds for other, seconds in apart.items() if seconds > thresholds.CLOCK_SECONDS}
    if 2 * len(wrong) >= len(apart):
        yield f"the clock of {alias} is {min(wrong.values()):.0f} s or more from that of {', '.join(wrong)}: run NTP"
    elif (seconds := _clock_distance(system.clock, (0.0, 0.0))) > CONTROLLER_CLOCK_SECONDS_MAX:
        yield f"the clock of {alias} is {seconds:.0f} s from this machine's, which dates the certificates: run NTP"


def _clock_distance(one: tuple[float, ...], other: tuple[float, ...]) -> float:
    """The least possible difference between two clocks, in seconds. Each is given as the lowest and the highest offset
    that it can have from the controller's clock."""
    return max(one[0] - other[1], other[0] - one[1], 0.0)
