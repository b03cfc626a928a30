"""Builds every command that the playbook prints. It must mean the same later, and on another operator's machine.

So a command names the inventory, the package by its checksum, and the arguments of Ansible that lead to the hosts. It
names a backup by its exact point or its checksum. If the run has not read that backup, the command only prepares it,
and prints the exact one.
"""

from __future__ import annotations

import shlex

from cluster.deploy import ansible_arguments
from cluster.deploy.inventory import PINNED, Inventory
from cluster.deploy.keyring import Keyring, Recovery, Source, options_of, request_of


def line(inventory: Inventory, request: str = "", **options: str) -> str:
    """An indented `make deploy` command with the options of `request`, and then `options`. Empty ones are left out."""
    words = {"INVENTORY": inventory.path, **options_of(request), **options}
    words.setdefault("PACKAGE", package(inventory.package.path, inventory.package.checksum))
    words["ARGS"] = shlex.join(ansible_arguments.repeated(inventory.arguments))
    for_make = {name: value.replace("$", "$$") for name, value in words.items()}
    return f"    make deploy {request_of(for_make)}"


def package(path: str, checksum: str) -> str:
    """The value of the option PACKAGE that names this file and pins its checksum."""
    return f"{path}{PINNED}{checksum}"


def moment(source: Source) -> str:
    """The value of the option AT that names exactly this backup: an archive's point, or a snapshot's checksum."""
    return f"point {source.point}" if source.point else f"sha256 {source.checksum}"


def resume(inventory: Inventory, recovery: Recovery, *, again: bool = False, checksum: str = "") -> str:
    """The command that carries out a recorded recovery, with the data that it has recorded.

    `checksum` is that of the recovery's package, if it is known. The run of the command finds the file by it.
    """
    request = recovery.request
    if recovery.backup and recovery.source:
        request = request_of({"RESTORE": recovery.backup, "AT": moment(recovery.source)})
    options = {"AGAIN": "yes" if again else ""}
    if checksum not in ("", inventory.package.checksum):
        options["PACKAGE"] = package("THE-PACKAGE-OF-THE-RESTORE", checksum)
    return line(inventory, request, **options)


def switch(inventory: Inventory, keyring: Keyring) -> str:
    """The command that puts the prepared data in place."""
    prepared = keyring.prepared
    last = keyring.recovery
    is_repetition = bool(prepared.backup) and prepared.backup == last.backup and prepared.has_data_of(last)
    return resume(inventory, prepared, again=is_repetition)


def restore(inventory: Inventory, keyring: Keyring, backup: str, point: str = "") -> str:
    """The command that restores this point of an archive. Without a point, the command only prepares whatever the
    backup then has."""
    request = request_of({"RESTORE": backup, "AT": f"point {point}" if point else ""})
    again = "yes" if keyring.recovery.is_asked_for_by(request) else ""
    if point:
        return line(inventory, request, AGAIN=again)
    return f"{line(inventory, request, AGAIN=again, PREPARE='yes')}\nand then the command that it prints"
