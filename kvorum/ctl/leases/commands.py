"""Lease commands: grant, revoke, timetolive, list and keep-alive."""

from __future__ import annotations

import threading
from time import monotonic

import click

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import is_outage
from kvorum.core.channel import SUSPECT_SECONDS
from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.sync.client import Client


def _lease_id(words: tuple[str, ...], usage: str) -> int:
    """Parse the only argument, a lease ID in hexadecimal.

    Raises:
      Failure: there is not exactly one argument, or it is not a hexadecimal number.
    """
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, usage)
    try:
        return go_format.integer(words[0], 16)
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, f"bad lease ID arg ({error}), expecting ID in Hex") from None


@click.group("lease", cls=Group, short_help="Grants, renews, revokes and shows leases")
def lease() -> None:
    """Grants, revokes, renews and shows leases. Lease IDs are hexadecimal."""


@lease.command("grant", cls=Command, short_help="Creates leases")
@click.argument("words", nargs=-1, metavar="TTL")
@with_settings
def grant(settings: Settings, words: tuple[str, ...]) -> None:
    """Creates a lease that expires after TTL seconds, and prints its ID. Use `lease keep-alive` to renew it."""
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "lease grant command needs TTL argument")
    try:
        seconds = go_format.integer(words[0], 10)
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, f"bad TTL ({error})") from None
    printer = settings.printer()
    with settings.connected() as client:
        try:
            printer.lease_grant(client.lease_grant(seconds))
        except errors.KvorumError as error:
            raise Failure(Exit.ERROR, f"failed to grant lease ({error.text})") from None


@lease.command("revoke", cls=Command, short_help="Revokes leases")
@click.argument("words", nargs=-1, metavar="LEASE")
@with_settings
def revoke(settings: Settings, words: tuple[str, ...]) -> None:
    """Revokes the lease with the hexadecimal ID LEASE, and deletes the keys attached to it."""
    id = _lease_id(words, "lease revoke command needs 1 argument")
    printer = settings.printer()
    with settings.connected() as client:
        try:
            printer.lease_revoke(id, client.revoke_lease(id))
        except errors.KvorumError as error:
            raise Failure(Exit.ERROR, f"failed to revoke lease ({error.text})") from None


@lease.command("timetolive", cls=Command, short_help="Gets lease information")
@click.argument("words", nargs=-1, metavar="LEASE")
@click.option("--keys", is_flag=True, help="Also print the keys attached to the lease.")
@with_settings
def timetolive(settings: Settings, words: tuple[str, ...], keys: bool) -> None:
    """Prints the granted and the remaining TTL of the lease with the hexadecimal ID LEASE."""
    id = _lease_id(words, "lease timetolive command needs lease ID as argument")
    printer = settings.printer()
    with settings.connected() as client:
        printer.lease_time_to_live(client.get_lease_info(id, keys), keys)


@lease.command("list", cls=Command, short_help="Lists all active leases")
@with_settings
def list_(settings: Settings) -> None:
    """Prints the IDs of all active leases."""
    printer = settings.printer()
    with settings.connected() as client:
        printer.lease_list(client.leases_response())


@lease.command("keep-alive", cls=Command, short_help="Keeps leases alive (renew)")
@click.argument("words", nargs=-1, metavar="LEASE")
@click.option("--once", is_flag=True, help="Renew the lease once and exit.")
@with_settings
def keep_alive(settings: Settings, words: tuple[str, ...], once: bool) -> None:
    """Renews the lease with the hexadecimal ID LEASE every third of its TTL, until the command is interrupted or the
    lease expires or is revoked."""
    id = _lease_id(words, "lease keep-alive command needs lease ID as argument")
    printer = settings.printer()
    with settings.connected() as client:
        answer = client.refresh_lease(id)
        while True:
            if answer.TTL <= 0:
                if once:
                    raise Failure(Exit.BAD_CONNECTION, errors.LeaseNotFound.text)
                if printer.format == "simple":
                    print(f"lease {id:016x} expired or revoked.", flush=True)
                return
            printer.lease_keep_alive(answer)
            if once:
                return
            answer = _renew_when_due(client, id, answer.TTL)


def _renew_when_due(client: Client, id: int, ttl: int) -> pb.LeaseKeepAliveResponse:
    """Wait for a third of the TTL, and then renew the lease.

    In an outage, retry for the rest of the TTL, but at least for the client's timeout. The client leaves a connection
    on which a call has timed out, so each attempt is short enough to leave time for one on a new connection.
    """
    threading.Event().wait(ttl / 3)
    deadline = monotonic() + max(ttl * 2 / 3, client.timeout)
    attempt_seconds = min(max(ttl / 3, SUSPECT_SECONDS), client.timeout)
    while True:
        try:
            return client.refresh_lease(id, timeout=attempt_seconds)
        except errors.KvorumError as error:
            if not is_outage(error) or monotonic() >= deadline:
                raise
