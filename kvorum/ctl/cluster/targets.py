"""The endpoints that a command acts on: those of --endpoints, or with --cluster those of all members."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack
from typing import NamedTuple

import click

from kvorum import errors
from kvorum._shared.overview.addresses import addresses
from kvorum._shared.overview.roster import Entry, RollCall, Roster
from kvorum.ctl.base.connections import Connections
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Settings
from kvorum.sync.client import Client

STARTING_SECONDS = 3.0
"""How long --cluster waits for every member to have an endpoint. A new member publishes one soon after its start."""
POLL_SECONDS = 0.2


class Target(NamedTuple):
    """A member to contact. `error` is the reason why it is unreachable, or "".

    For a member that has published no endpoint, `endpoint` holds its ID in hexadecimal. `entry` is what --cluster has
    found out about the member, and is None without that flag.
    """

    endpoint: str
    error: str = ""
    entry: Entry | None = None

    def client(self, settings: Settings) -> Client:
        """A client that is connected to this member.

        Raises Unreachable with `error`, so that a missing member fails like an endpoint that does not respond.
        """
        if self.error:
            raise errors.Unreachable(self.error)
        if self.entry is None:
            return settings.client(self.endpoint)
        return member_client(settings, self.entry.member.ID, [self.entry.endpoint, *self.entry.alternatives])


def member_client(settings: Settings, id: int, endpoints: Iterable[str], timeout: float | None = None) -> Client:
    """A client at the first of the endpoints that leads to this member. Raises Unreachable with the first failure."""
    failures = []
    for endpoint in dict.fromkeys(endpoints):
        with ExitStack() as stack:
            try:
                client = stack.enter_context(settings.client(endpoint))
                found = client.hello(timeout=timeout).header.member_id
            except (errors.KvorumError, Failure) as error:
                failures.append(error.text)
                continue
            if found == id:
                stack.pop_all()
                return client
            failures.append(f"{endpoint} leads to member {found:x}, not to {id:x}")
    raise errors.Unreachable(failures[0] if failures else f"member {id:x} has never started")


def addresses_of(settings: Settings, client: Client, id: int) -> list[str]:
    """Where the member may be reached, according to the member that `client` is connected to."""
    members = client.member_list(linearizable=False).members
    via = client.via.removeprefix("tcp://")
    return addresses(client.hello(), members, via, client_urls=settings.protocols.is_default).get(id, [])


class Targets(NamedTuple):
    """The members to contact. `conflicts` describes any evidence that the nodes do not form one cluster."""

    all: list[Target]
    conflicts: list[str]

    def fail_on_conflicts(self) -> None:
        for conflict in self.conflicts:
            print(conflict, file=sys.stderr)
        if self.conflicts:
            raise Failure(Exit.ERROR, "the nodes disagree about the members of the cluster")


def targets(settings: Settings, cluster: bool | None) -> Targets:
    """The targets of a command. With --cluster, these are all members, including unreachable ones. `cluster` is None if
    the flag was not given after the subcommand; the group's flag then applies.

    Raises:
      Failure: no endpoint returned the member list.
    """
    if not (click.get_current_context().meta.get("cluster") if cluster is None else cluster):
        return Targets([Target(endpoint) for endpoint in settings.endpoints], [])
    roster = _roster(settings)
    disagreements = [f"{_named(entry)} {entry.disagreement}" for entry in roster.entries if entry.disagreement]
    return Targets([_target(entry) for entry in roster.entries], [*roster.splits, *roster.outsiders, *disagreements])


def _roster(settings: Settings) -> Roster:
    """Discover the members, and wait up to STARTING_SECONDS until each has an endpoint."""
    deadline = time.monotonic() + STARTING_SECONDS
    with Connections(settings, settings.command_timeout) as connections:
        roll_call = RollCall(connections.ask, settings.endpoints, client_urls=settings.protocols.is_default)
        while True:
            try:
                roster = roll_call.take()
            except (errors.Unavailable, errors.AuthFailed) as error:
                raise Failure(Exit.BAD_CONNECTION, error.text) from None
            if all(entry.endpoint for entry in roster.entries) or time.monotonic() >= deadline:
                return roster
            time.sleep(POLL_SECONDS)


def _target(entry: Entry) -> Target:
    if not entry.endpoint:
        state = "has not joined the cluster yet" if entry.is_founder else "has never started"
        return Target(f"{entry.member.ID:x}", f"{_named(entry)} {state}")
    error = f"{_named(entry)} was not reached: {entry.error}" if entry.error else ""
    return Target(entry.endpoint.removeprefix("tcp://"), error, entry)


def _named(entry: Entry) -> str:
    return f"member {entry.member.ID:x}" + (f" ({entry.member.name})" if entry.member.name else "")
