"""`member can-scale`: whether a StatefulSet can have a number of replicas without deleting the pod of a member.

The Helm chart runs it before each upgrade and rollback. A deleted pod's member would still count toward the quorum.

It reads the member list from the pods' metrics ports, which need neither credentials nor a quorum. So it does not hold
up an installation, or an upgrade that repairs a broken cluster. It finds the pods through their Service: a query for
the name of a pod that is about to be created would leave a negative answer in the DNS cache, and delay that member.
"""

from __future__ import annotations

import http.client
import re
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import NamedTuple

import click

from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.options import Command, Settings, with_settings
from kvorum.overview.quorum import Answer, Verdict

_NO_ADDRESS = {socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)}
_APPLIED = re.compile(r"^etcd_server_proposals_applied_total (\S+)$", re.MULTILINE)
_MEMBER = re.compile(r"^kvorum_cluster_member\{(.*)\} ", re.MULTILINE)


class Report(NamedTuple):
    """A pod's member list, as names and IDs, and the index that it has applied."""

    applied: float
    members: list[tuple[str, str]]


@click.command("can-scale", cls=Command, short_help="Checks whether a StatefulSet would keep the pods of all members")
@click.argument("name", metavar="STATEFULSET")
@click.argument("service")
@click.argument("replicas", type=click.IntRange(min=1))
@click.option(
    "--metrics-port", default=2384, type=click.IntRange(1, 65535), help="The pods' metrics port.  [default: 2384]"
)
@with_settings
def can_scale(settings: Settings, name: str, service: str, replicas: int, metrics_port: int) -> None:
    """Checks that no member loses its pod if STATEFULSET has REPLICAS replicas, and otherwise prints the steps to
    remove those members. SERVICE is the host name of its headless Service. The pods are asked over plain HTTP.

    Exits with 0 if all members keep their pods, with 10 if one would not, and with 1 if that is unknown.
    """
    settings.ignore_format()
    addresses = _addresses(service)
    with ThreadPoolExecutor(16) as pool:
        reports = list(pool.map(lambda address: _ask(address, metrics_port, settings.command_timeout), addresses))
    ipv6 = sum(":" in address for address in addresses)  # a pod can have an address of each family
    namespace = re.match(r"[^.]+\.([^.]+)\.svc\b", service)
    kubectl = f"kubectl -n {namespace[1]}" if namespace else "kubectl"
    answer, text = _decide(name, replicas, max(ipv6, len(addresses) - ipv6), list(filter(None, reports)), kubectl)
    print(text)
    raise click.exceptions.Exit(answer)


def _addresses(service: str) -> set[str]:
    """Empty if the Service does not exist or has no pods."""
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(service, None, type=socket.SOCK_STREAM)}
    except (socket.gaierror, UnicodeError) as error:
        if getattr(error, "errno", None) in _NO_ADDRESS:
            return set()
        raise Failure(Exit.ERROR, f"cannot resolve {service}: {error}") from None


def _ask(address: str, port: int, seconds: float) -> Report | None:
    try:
        with closing(http.client.HTTPConnection(address, port, timeout=seconds)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read().decode(errors="replace")
    except (OSError, http.client.HTTPException):
        return None
    labels = [dict(re.findall(r'(\w+)="([^"]*)"', text)) for text in _MEMBER.findall(page)]
    applied = max(map(float, _APPLIED.findall(page)), default=0)
    return Report(applied, [(one["name"], one["server_id"]) for one in labels]) if labels else None


def _decide(name: str, replicas: int, pods: int, reports: Sequence[Report], kubectl: str) -> Verdict:
    newest = max(reports, key=lambda report: report.applied, default=None)
    if newest is None:
        if pods <= replicas:
            return Verdict(Answer.YES, f"No member responds, and {name} has no pod that would be deleted.")
        return Verdict(
            Answer.UNKNOWN,
            f"It is unknown whether {name} can have {replicas} replicas: no pod reports the members. Keep the number "
            "of replicas until the cluster runs, and allow this pod to reach the members' metrics ports.",
        )
    dropped = [
        (member, id)
        for member, id in sorted(newest.members, reverse=True)
        if (ordinal := re.fullmatch(rf"{re.escape(name)}-([0-9]+)", member)) and int(ordinal[1]) >= replicas
    ]
    if not dropped:
        return Verdict(Answer.YES, f"All members keep their pods with {replicas} replicas.")
    lines = [
        f"With {replicas} replicas, members would lose their pods but still count toward the quorum. To shrink:",
        "1. Remove these members, one at a time:",
        *(f"     {kubectl} exec {name}-0 -- kvorumctl member remove {id}  # {member}" for member, id in dropped),
        "2. Repeat the upgrade or the rollback.",
        "3. Delete their volumes, which cannot be used again:",
        f"     {kubectl} delete pvc {' '.join(f'data-{member}' for member, _ in dropped)}",
    ]
    return Verdict(Answer.NO, "\n".join(lines))
