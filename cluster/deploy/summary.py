"""What a successful run says at its end."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress

from cluster.deploy import clients, commands
from cluster.deploy.facts import Facts
from cluster.deploy.inventory import Inventory
from cluster.deploy.keyring import Keyring
from cluster.deploy.run import SKIPPED, Run
from kvorum._shared import host_port

CONNECT_SECONDS = 2.0


def lines(inventory: Inventory, run: Run, facts: Mapping[str, Facts], keyring: Keyring) -> Iterator[str]:
    if inventory.undo or run.falls_back:
        yield "etcd runs again, with its data from before the move. kvorum is stopped."
    elif inventory.prepare:
        yield "Every host has restored the data. Nothing was stopped or replaced. To switch, run:"
        yield commands.switch(inventory, keyring)
    else:
        yield from _usage(inventory, facts, keyring)
        yield from _guarded_archives(inventory, keyring)
        yield from of_recovery(inventory, run, facts)


def _usage(inventory: Inventory, facts: Mapping[str, Facts], keyring: Keyring) -> Iterator[str]:
    serving = [host.alias for host in inventory.hosts if facts[host.alias].view]
    serves = f"kvorum {inventory.package.version} serves on {', '.join(serving)}"
    endpoints = clients.endpoints(keyring)
    if any(map(_is_reachable, endpoints)):
        yield f"{serves}. To use it:"
        yield "    . " + shlex.quote(keyring.path("clients/root/env"))
    else:
        yield f"{serves}, but this machine cannot reach {', '.join(endpoints)}. To use it, run as root on a member:"
    yield "    kvorumctl put greeting hello"
    yield f"Keep a copy of {keyring.directory} in a safe place."


def _is_reachable(endpoint: str) -> bool:
    host, port = host_port.split(endpoint)
    with suppress(OSError, ValueError), socket.create_connection((host, int(port)), CONNECT_SECONDS):
        return True
    return False


def _guarded_archives(inventory: Inventory, keyring: Keyring) -> Iterator[str]:
    if guarded := sorted({host.archive for host in inventory.hosts} & set(keyring.recovery.guarded_archives)):
        yield f"The continuous backup to {', '.join(guarded)} is OFF, because the data is another cluster's."
        yield "Name another archive in the inventory. Or, to make this data the newest point of that archive, run:"
        yield commands.line(inventory, CONFIRM=keyring.name)


def skipped(inventory: Inventory) -> Iterator[str]:
    yield f"{inventory.recovery} was complete before this run, so it is not repeated."
    if inventory.restore:
        yield "To restore it again, add AGAIN=yes"


def of_recovery(inventory: Inventory, run: Run, facts: Mapping[str, Facts]) -> Iterator[str]:
    if run.chosen == SKIPPED:
        yield from skipped(inventory)
        if options := _undo(inventory, facts):
            yield "To undo it, and lose all that was written since, run:"
            yield commands.line(inventory, options)
    elif inventory.recovery and (options := _undo(inventory, facts)):
        yield f"{inventory.recovery} has taken effect. To undo it, and lose what is written from now on, run:"
        yield commands.line(inventory, options)
    elif inventory.recovery:
        yield f"{inventory.recovery} has taken effect. It has replaced no data, so there is nothing to undo."


def _undo(inventory: Inventory, facts: Mapping[str, Facts]) -> str:
    """The options of `make deploy` that undo the run's recovery, or "" if it has replaced no data.

    A move from etcd is undone with the option UNDO. Any other recovery is undone by restoring an old data directory
    that it has renamed: the one with the newest log, which has every write that the former cluster had acknowledged.
    """
    if inventory.from_etcd:
        return f"{inventory.recovery} UNDO=yes"
    kept = [
        (observed.set_aside.position, f"{alias}:{observed.set_aside.path}")
        for alias, observed in facts.items()
        if observed.set_aside
    ]
    return f"RESTORE={shlex.quote(max(kept)[1])}" if kept else ""
