"""Builds the `make deploy` commands that the playbook prints for the operator to run next.

A command must mean the same later, and on another operator's machine. So it names the inventory, the package by its
checksum, and the arguments of Ansible that lead to the hosts. It names a backup by its exact point or its checksum. If
the run has not read that backup, the command has PREPARE=yes: it restores the backup beside the present data, replaces
nothing, and prints the exact command.
"""

from __future__ import annotations

import shlex

from cluster.deploy import ansible_arguments
from cluster.deploy.inventory import PINNED, Inventory
from cluster.deploy.keyring import Keyring, Recovery, Source, options_of, request_of


def line(inventory: Inventory, request: str = "", **options: str) -> str:
    """An indented `make deploy` command with the options in `request`, a string of NAME=VALUE words, and then
    `options`. Options with an empty value are left out."""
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
    """The command that carries out a recovery from the secrets directory, with exactly the backup that it records.

    `again` adds AGAIN=yes, which repeats a completed restore. `checksum` is that of the package with which the recovery
    began, or "" if that is unknown. If it is not the inventory's package, the command names it by its checksum.
    """
    request = recovery.request
    if recovery.backup and recovery.source:
        request = request_of({"RESTORE": recovery.backup, "AT": moment(recovery.source)})
    options = {"AGAIN": "yes" if again else ""}
    if checksum not in ("", inventory.package.checksum):
        options["PACKAGE"] = package("THE-PACKAGE-OF-THE-RESTORE", checksum)
    return line(inventory, request, **options)


def switch(inventory: Inventory, keyring: Keyring) -> str:
    """The command that replaces the cluster's data by the restored data that is waiting beside it on the hosts."""
    prepared = keyring.prepared
    last = keyring.recovery
    is_repetition = bool(prepared.backup) and prepared.backup == last.backup and prepared.has_data_of(last)
    return resume(inventory, prepared, again=is_repetition)


def restore(inventory: Inventory, keyring: Keyring, backup: str, point: str = "") -> str:
    """The command that restores `point` of the archive `backup`.

    Without a point, the text asks for two commands: one with PREPARE=yes, which reads the backup and replaces nothing,
    and then the exact command that this prints.
    """
    request = request_of({"RESTORE": backup, "AT": f"point {point}" if point else ""})
    again = "yes" if keyring.recovery.is_asked_for_by(request) else ""
    if point:
        return line(inventory, request, AGAIN=again)
    return f"{line(inventory, request, AGAIN=again, PREPARE='yes')}\nand then the command that it prints"
