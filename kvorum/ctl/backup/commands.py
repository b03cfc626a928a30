"""The `backup` group, with `backup run`. kvorum/ctl/backup/agent/ does the work."""

from __future__ import annotations

import copy
import logging
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

import click

from kvorum._shared.backup import encryption
from kvorum._shared.backup.store import is_bucket
from kvorum._shared.overview.roster import Ask
from kvorum.ctl.backup.agent import agent, metrics
from kvorum.ctl.backup.agent.connector import Connector
from kvorum.ctl.backup.agent.failures import log
from kvorum.ctl.backup.agent.service import NOT_PERMITTED, Service, await_archive
from kvorum.ctl.backup.agent.source import ClusterSource
from kvorum.ctl.backup.keygen import keygen
from kvorum.ctl.backup.listing import list_chains
from kvorum.ctl.backup.options import archive_errors
from kvorum.ctl.backup.retention import Retention
from kvorum.ctl.backup.space import MemberSpace
from kvorum.ctl.backup.verify import verify
from kvorum.ctl.backup.writer import Writer
from kvorum.ctl.base.connections import asking
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.base.parameter_types import Duration
from kvorum.sync.client import Client


@click.group("backup", cls=Group, short_help="Keeps and inspects a continuous backup")
def backup() -> None:
    """Keeps and inspects an archive of snapshots and of all changes between them. ARCHIVE is a directory or
    s3://BUCKET/PREFIX. `kvorum snapshot restore` restores any moment of it."""


@backup.command("run", cls=Command, short_help="Backs up the cluster continuously")
@click.argument("location", metavar="ARCHIVE")
@click.option(
    "--retention", default="7d", type=Duration(), help="How far back a restore must be possible.  [default: 7d]"
)
@click.option("--snapshot-interval", default="6h", type=Duration(), help="The time between snapshots.  [default: 6h]")
@click.option(
    "--age-recipient", multiple=True, metavar="KEY|FILE", help="Encrypt to this age public key. Can be repeated."
)
@click.option(
    "--metrics-listen", default="", metavar="HOST:PORT", help="Serve Prometheus metrics and /readyz at this address."
)
@click.option("--adopt", is_flag=True, help="Continue the archive of another cluster, whose data then expires.")
@with_settings
def run(
    settings: Settings,
    location: str,
    retention: float,
    snapshot_interval: float,
    age_recipient: tuple[str, ...],
    metrics_listen: str,
    adopt: bool,
) -> None:
    """Keeps ARCHIVE at most 5 seconds behind the cluster, until SIGTERM, SIGINT or SIGHUP. It continues where the
    archive ends, and waits while the cluster or the storage is unavailable. If it is stopped before it has reached the
    cluster, or before its first snapshot is complete, it fails. With authentication, it needs the role root."""
    settings.ignore_format()
    for endpoint in settings.endpoints:  # checks the flags, and asks for the password
        settings.client(endpoint).close()
    counters = metrics.BackupMetrics()
    with archive_errors(), ExitStack() as stack:
        signals = stack.enter_context(_stop_signals())
        stack.enter_context(_logging())
        recipients = encryption.load_recipients(age_recipient)
        if metrics_listen:
            try:
                stack.enter_context(metrics.serve(counters, metrics_listen))
            except (OSError, ValueError) as error:
                raise Failure(Exit.BAD_ARGS, str(error)) from None
        connector = Connector(partial(_working_client, settings), settings.dial_timeout, lambda: bool(signals))
        # A directory can share its disk with a member, whose space the archive must leave free.
        space = None
        if not is_bucket(location):
            space = MemberSpace(Path(location), settings.endpoints, partial(_asking, settings, connector))
        archive = await_archive(location, counters, lambda: bool(signals), space)
        if archive is None:
            raise Failure(Exit.IO, "stopped while the archive's storage was unavailable; nothing was backed up")
        store = stack.enter_context(archive.store)
        source = ClusterSource(settings.endpoints, connector)
        policy = agent.Policy(snapshot_interval, adopt)
        worker = agent.Agent(archive, Writer(store, recipients), source, policy, time.monotonic, counters)
        service = Service(worker, archive, source, Retention(archive, retention, adopt=adopt), counters, space)
        try:
            service.run(lambda: bool(signals))
        except NOT_PERMITTED as error:
            raise Failure(Exit.ERROR, f"{error.text} (a backup needs --user with the role root)") from None
        if not worker.is_restorable:
            raise Failure(Exit.INTERRUPTED, "stopped before the cluster's present state was backed up")


def _working_client(settings: Settings, endpoints: list[str], dial_seconds: float) -> Client:
    return _with_dial_timeout(settings, dial_seconds).working_client(endpoints)


def _asking(settings: Settings, connector: Connector) -> AbstractContextManager[Ask]:
    return asking(_with_dial_timeout(settings, connector.dial_seconds), connector.call_seconds, connector.await_login)


def _with_dial_timeout(settings: Settings, seconds: float) -> Settings:
    changed = copy.copy(settings)  # unlike dataclasses.replace, it keeps the password that was typed
    changed.dial_timeout = seconds
    return changed


@contextmanager
def _stop_signals() -> Iterator[list[int]]:
    """Catch SIGTERM, SIGINT and SIGHUP during the block, and yield the list to which their numbers are appended.

    A second SIGINT ends the process at once. A second SIGTERM does not, because `timeout` and other supervisors send it
    both to the process and to its group.
    """
    received: list[int] = []

    def handle(number: int, _: object) -> None:
        received.append(number)
        if number == signal.SIGINT:
            signal.signal(number, signal.SIG_DFL)

    numbers = [signal.SIGTERM, signal.SIGINT]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as under nohup
        numbers.append(signal.SIGHUP)
    before = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def _logging() -> Iterator[None]:
    """Send the backup agent's log to stderr during the block, with times in UTC."""
    formatter = logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%Y-%m-%dT%H:%M:%SZ")
    formatter.converter = time.gmtime
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(formatter)
    log.addHandler(handler)
    log.setLevel(logging.INFO)
    try:
        yield
    finally:
        log.removeHandler(handler)


backup.add_command(list_chains)
backup.add_command(verify)
backup.add_command(keygen)
