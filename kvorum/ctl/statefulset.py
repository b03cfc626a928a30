"""`member can-scale`: whether a StatefulSet can have a number of replicas without deleting the pod of a member.

The Helm chart runs it before each upgrade and rollback. A deleted pod's member would still count toward the quorum.

It reads the member list from the pods' metrics ports, which need neither credentials nor a quorum. So it does not hold
up an installation, or an upgrade that repairs a broken cluster.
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

from kvorum.ctl.options import Command, Settings, with_settings
from kvorum.overview.quorum import Answer, Verdict

REPLICAS_MAX = 9
"""The chart's limit. Higher ordinals are not asked."""
_APPLIED = re.compile(r"^etcd_server_proposals_applied_total (\S+)$", re.MULTILINE)
_MEMBER = re.compile(r"^kvorum_cluster_member\{(.*)\} ", re.MULTILINE)


class Pod(NamedTuple):
    exists: bool
    """DNS has its name."""
    applied: float = 0
    members: Sequence[tuple[str, str]] = ()
    """The names and IDs in its member list; empty if it reported none."""


@click.command("can-scale", cls=Command, short_help="Checks whether a StatefulSet would keep the pods of all members")
@click.argument("name", metavar="STATEFULSET")
@click.argument("domain")
@click.argument("replicas", type=click.IntRange(1, REPLICAS_MAX))
@click.option("--metrics-port", default=2384, type=click.IntRange(1, 65535), help="The pods' port.  [default: 2384]")
@with_settings
def can_scale(settings: Settings, name: str, domain: str, replicas: int, metrics_port: int) -> None:
    """Checks that no member loses its pod if STATEFULSET has REPLICAS replicas, and otherwise prints the steps to
    remove those members. It asks the metrics ports of STATEFULSET-0.DOMAIN and the following pods, over plain HTTP.

    Exits with 0 if all members keep their pods, with 10 if one would not, and with 1 if that is unknown.
    """
    settings.ignore_format()
    hosts = [f"{name}-{ordinal}.{domain}" for ordinal in range(REPLICAS_MAX)]
    with ThreadPoolExecutor(len(hosts)) as pool:
        pods = list(pool.map(lambda host: _ask(host, metrics_port, settings.command_timeout), hosts))
    answer, text = _decide(name, replicas, pods)
    print(text)
    raise click.exceptions.Exit(answer)


def _ask(host: str, port: int, seconds: float) -> Pod:
    try:
        with closing(http.client.HTTPConnection(host, port, timeout=seconds)) as connection:
            connection.request("GET", "/metrics")
            page = connection.getresponse().read().decode(errors="replace")
    except socket.gaierror as error:
        return Pod(exists=error.errno == socket.EAI_AGAIN)  # DNS is down, so the pod may exist
    except (OSError, http.client.HTTPException):
        return Pod(exists=True)
    labels = [dict(re.findall(r'(\w+)="([^"]*)"', text)) for text in _MEMBER.findall(page)]
    applied = max(map(float, _APPLIED.findall(page)), default=0)
    return Pod(True, applied, [(one["name"], one["server_id"]) for one in labels])


def _decide(name: str, replicas: int, pods: Sequence[Pod]) -> Verdict:
    """`pods` are in the order of their ordinals. The list of the pod that has applied the most is the newest."""
    newest = max((pod for pod in pods if pod.members), key=lambda pod: pod.applied, default=None)
    if newest is None:
        if not any(pod.exists for pod in pods[replicas:]):
            return Verdict(Answer.YES, f"No member responds, and {name} has no pod that would be deleted.")
        return Verdict(
            Answer.UNKNOWN,
            f"It is unknown whether {name} can have {replicas} replicas: no pod reports the members. Keep the number "
            "of replicas until the cluster runs, and allow this pod to reach DNS and the members' metrics ports.",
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
        *(f"     kubectl exec {name}-0 -- kvorumctl member remove {id}  # {member}" for member, id in dropped),
        "2. Repeat the upgrade or the rollback.",
        "3. Delete their volumes, which cannot be used again:",
        f"     kubectl delete pvc {' '.join(f'data-{member}' for member, _ in dropped)}",
    ]
    return Verdict(Answer.NO, "\n".join(lines))
