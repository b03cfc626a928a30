"""`member can-scale`: the Helm chart's hook. It asks the pods, and kvorum/ctl/cluster/release_check.py decides.

It reads the pods' metrics ports, which need neither credentials nor a quorum. So it does not hold up an upgrade that
repairs a broken cluster. It finds the pods through their Service: a query for the name of a pod that is about to be
created would leave a negative answer in the DNS cache, and delay that member.

The chart gives the options as variables, because the image of an earlier release would refuse an unknown flag.
"""

from __future__ import annotations

import http.client
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import click

from kvorum._shared import http_get
from kvorum._shared.backup.targets import request_digest
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.cluster import release_check
from kvorum.ctl.cluster.release_check import Release, Report

_NO_ADDRESS = {socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)}
_PAUSE_SECONDS = 1.0


@click.command("can-scale", cls=Command, short_help="Checks whether a StatefulSet would keep the pods of all members")
@click.argument("name", metavar="STATEFULSET")
@click.argument("service")
@click.argument("replicas", type=click.IntRange(min=1))
@click.option(
    "--metrics-port", default=2384, type=click.IntRange(1, 65535), help="The pods' metrics port.  [default: 2384]"
)
@click.option(
    "--restore-from", default="", envvar="CHECK_RESTORE_FROM", help="The members must have restored this initial-backup"
)
@click.option("--restore-point", default="", envvar="CHECK_RESTORE_POINT", help="The point of --restore-from")
@click.option(
    "--forced", default="", envvar="CHECK_FORCED", metavar="POD", help="POD is to continue alone, so none may lead"
)
@click.option("--applied", is_flag=True, envvar="CHECK_APPLIED", help="The StatefulSet has already been changed")
@click.option(
    "--wait",
    default=0,
    type=click.IntRange(0, 3600),
    envvar="CHECK_WAIT",
    metavar="SECONDS",
    help="How long to wait for pods that are starting",
)
@with_settings
def can_scale(
    settings: Settings,
    name: str,
    service: str,
    replicas: int,
    metrics_port: int,
    restore_from: str,
    restore_point: str,
    forced: str,
    applied: bool,
    wait: int,
) -> None:
    """Checks that no member loses its pod if STATEFULSET has REPLICAS replicas, and that the Helm chart's other values
    take effect. Otherwise it prints the steps. SERVICE is the host name of the headless Service. The pods are asked
    over plain HTTP.

    Exits with 0 if no pod contradicts the values, with 10 if one does, and with 1 if a member may lose its pod.
    """
    settings.ignore_format()
    namespace = re.match(r"[^.]+\.([^.]+)\.svc\b", service)
    release = Release(
        name=name,
        kubectl=f"kubectl -n {namespace[1]}" if namespace else "kubectl",
        replicas=replicas,
        restore=request_digest(restore_from, restore_point) if restore_from else "",
        forced=forced,
        is_applied=applied,
    )
    deadline = time.monotonic() + wait
    while True:
        pods, reports = _survey(service, metrics_port, settings.command_timeout)
        if release_check.is_settled(release, pods, reports) or time.monotonic() >= deadline:
            break
        time.sleep(_PAUSE_SECONDS)
    answer, text = release_check.decide(release, pods, reports)
    print(text)
    raise click.exceptions.Exit(answer)


def _survey(service: str, port: int, seconds: float) -> tuple[int, list[Report]]:
    """Read the metrics of the Service's pods. Returns the number of pods, and a report of each that lists members."""
    addresses = _addresses(service)
    with ThreadPoolExecutor(16) as pool:
        reports = list(pool.map(lambda address: _ask(address, port, seconds), addresses))
    ipv6 = sum(":" in address for address in addresses)  # a pod can have an address of each family
    return max(ipv6, len(addresses) - ipv6), list(filter(None, reports))


def _addresses(service: str) -> set[str]:
    """The IP addresses of the Service's pods. Empty if the Service does not exist or has no pods."""
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(service, None, type=socket.SOCK_STREAM)}
    except (socket.gaierror, UnicodeError) as error:
        if getattr(error, "errno", None) in _NO_ADDRESS:
            return set()
        raise Failure(Exit.ERROR, f"cannot resolve {service}: {error}") from None


def _ask(address: str, port: int, seconds: float) -> Report | None:
    try:
        _, page = http_get.get((address, port), "/metrics", seconds)
        return release_check.parse(page)
    except OSError, http.client.HTTPException, ValueError:  # a stale address can lead to another program
        return None
