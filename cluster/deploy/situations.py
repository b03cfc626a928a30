"""Recognises a cluster that cannot return by itself, and names the command that recovers it. Pure.

`site.keyring` is the secrets directory, which records the cluster's ID. `site.view` is the cluster's state as a serving
voter reports it, or None if none serves. `site.holders` are the hosts that count as present members. A machine
`is_former` if its data is that of a cluster which a recovery has replaced. Its `facts.alone` is the report of a member
that runs without a leader.
"""

from __future__ import annotations

from cluster.deploy import commands
from cluster.deploy.facts import Member
from cluster.deploy.keyring import Source
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import Refusal

_FAILED = (65, 69, 74)
"""The exit codes of a member whose data is damaged, who was removed, or whose disk has failed."""


class Lost(Refusal):
    """The refusal for a cluster that cannot return by itself. Its message has the cause, and the commands that recover
    the cluster. `text` gives the message with an exact point to restore, for a caller that has read the backups."""

    def __init__(self, cause: str, site: Site) -> None:
        self.cause = cause
        self.site = site
        super().__init__(self.text(None))

    def text(self, archived: Source | None) -> str:
        return f"{self.cause} {way_back(self.site, archived)}"


def check(site: Site) -> None:
    """Raise Lost if the recorded cluster does not serve, and cannot return by itself."""
    record = site.keyring.record
    directory = site.keyring.directory
    if site.view or not record.cluster:
        return
    hosts = "".join(f"{host.alias} is unreachable: {site.facts[host.alias].unreachable}\n" for host in site.unreachable)
    if not site.holders and (former := [machine.alias for machine in site.machines if machine.is_former]):
        raise Lost(
            f"{', '.join(former)} have the data from before {site.keyring.recovery.request}, which {directory} "
            f"records. If that was a drill on other hosts, use the secrets directory from before it.",
            site,
        )
    if not site.holders:
        raise Lost(
            f"{hosts}{directory} belongs to cluster {record.cluster}, but no host has its data. Check the inventory "
            f"and the mounts. For a new, empty cluster, move that directory away.",
            site,
        )
    if _voters(site) and not can_return(site):
        lost = ", ".join(sorted(member.name for member in _voters(site) if not _is_available(site, member)))
        raise Lost(
            f"{hosts}the cluster has lost its majority: {lost} neither run nor have their data on a reachable host. "
            "Bring them back if you can.",
            site,
        )


def way_back(site: Site, archived: Source | None = None) -> str:
    """The advice for a cluster that cannot return: the commands that let its newest member continue alone, or restore a
    backup. `archived` is the newest state in its backup buckets, if that is known."""
    best = newest(site)
    restore = _restore(site, archived)
    advice = "Add CHECK=yes to see what would be lost (docs/repair/recovery.md)"
    if best is None:
        return f"To restore a backup, list the hosts that you have now, and run:\n{restore}\n{advice}"
    return (
        f"If the other members are lost for good, list the hosts that you have now, and run:\n"
        f"{commands.line(site.inventory, SURVIVOR=best.alias)}\nor, to restore a backup:\n{restore}\n{advice}"
    )


def _restore(site: Site, archived: Source | None) -> str:
    inventory = site.inventory
    if archived:
        return commands.restore(inventory, site.keyring, archived.path, archived.point)
    if inventory.buckets:
        return commands.restore(inventory, site.keyring, inventory.buckets[0])
    may_be_repetition = site.keyring.recovery.source and any(machine.facts.data for machine in site.machines)
    return commands.line(inventory, RESTORE="SNAPSHOT-OR-ARCHIVE", AGAIN="yes" if may_be_repetition else "")


def usable(site: Site) -> list[Machine]:
    """The members whose data is not known to be unusable."""
    having = [
        machine
        for machine in site.holders
        if machine.facts.data and machine.facts.data.member and not machine.facts.data.refused
    ]
    return [machine for machine in having if not _has_failed(machine)]


def newest(site: Site) -> Machine | None:
    return max(usable(site), key=lambda machine: machine.position, default=None)


def can_return(site: Site) -> bool:
    """Whether the cluster can regain its quorum: a majority of the voters is known to have its data or to run."""
    voters = _voters(site)
    return 2 * sum(_is_available(site, member) for member in voters) > len(voters)


def _has_failed(machine: Machine) -> bool:
    if machine.facts.data and machine.facts.data.lacks_wal:
        return True
    return machine.facts.unit().exit_code in _FAILED and not machine.facts.unit().running


def _voters(site: Site) -> list[Member]:
    """The cluster's voters, as known to the running member that has the newest log."""
    knowing = max(
        (machine for machine in site.holders if machine.facts.alone), key=lambda machine: machine.position, default=None
    )
    if knowing is None or knowing.facts.alone is None:
        return []
    return [member for member in knowing.facts.alone.members if not member.is_learner]


def _is_available(site: Site, member: Member) -> bool:
    """Whether a voter can help to regain the quorum: a reachable host has its data, or it runs outside the inventory.

    A founding member that has never started, and so has no name, counts too. So does a member that has exited with a
    fatal error, because it gets another try, unless the option SURVIVOR is given.
    """
    hosts = [machine for machine in site.holders if machine.facts.data and machine.facts.data.member == member.id]
    if hosts:
        return not (site.inventory.survivor and _has_failed(hosts[0]))
    is_elsewhere = not any(set(machine.peer_urls) & set(member.peer_urls) for machine in site.machines)
    return not member.name or (member.listening and is_elsewhere)
