"""One round of the playbook: reads the inventory's files and the secrets directory, plans, and keeps new secrets.

The playbook passes a `Request` and gets a `Response` (ops/ansible/plugins/action/converge.py). Both contain secrets.
A secret is durable in the secrets directory before any step that depends on it is returned.
"""

from __future__ import annotations

import dataclasses
import os
import shlex
import time
from dataclasses import dataclass, field, replace
from typing import Any

from cluster.deploy import (
    monitoring,
    monitoring_files,
    packages,
    planner,
    secrets_directory,
    settings,
    sources,
    upgrades,
    watching,
)
from cluster.deploy.facts import Facts
from cluster.deploy.inventory import Given, Inventory, Package, validate
from cluster.deploy.keyring import BACKUP_KEY, Keyring, Source
from cluster.deploy.prediction import Prediction
from cluster.deploy.steps import Keep, Refusal, Step

ROUNDS_MAX = 1000
"""Of a prediction. Replacing the most members that a cluster can have takes about 300."""


@dataclass(frozen=True)
class Request:
    """The first request of a run has no facts. `granted`, `package` and `source` repeat those of the last response.
    `fetched` is the controller's copy of a backup on a host. `verified`: the checks of the result have passed."""

    given: Given
    facts: dict[str, Facts] = field(default_factory=dict)
    check: bool = False
    granted: bool = False
    package: Package | None = None
    source: Source | None = None
    fetched: str = ""
    verified: bool = False


@dataclass
class Response:
    """`hosts` has the context of each host's observations and steps. `done` describes what the round has changed on
    the controller, or with --check the whole plan. The run has failed if there are `problems`. With `verifying`,
    the steps only check the result."""

    hosts: dict[str, dict[str, Any]] = field(default_factory=dict)
    package: Package | None = None
    source: Source | None = None
    secrets: str = ""
    granted: bool = False
    verifying: bool = False
    done: list[str] = field(default_factory=list)
    steps: list[dict[str, Any]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    summary: list[str] = field(default_factory=list)


def respond(request: Request) -> Response:
    response = Response()
    try:
        inventory = validate(
            request.given, secrets_directory.read, lambda path: request.package or packages.inspect(path)
        )
        inventory = replace(
            inventory, secrets=secrets_directory.locate(request.given.source, inventory.secrets, response.notes.append)
        )
        if inventory.restore and inventory.restore.is_bucket and not inventory.restore.environment:
            inventory = replace(inventory, restore=replace(inventory.restore, environment=sources.own_settings()))
        if request.granted:
            inventory = planner.granted(inventory)
        response.package, response.secrets = inventory.package, inventory.secrets
        if request.facts:
            response.source = request.source or _source(request, inventory, response)
            _plan(request, replace(inventory, source=response.source), response)
        response.hosts = _contexts(inventory, Keyring(inventory.secrets, secrets_directory.load(inventory.secrets)))
    except Refusal as refusal:
        response.problems = str(refusal).split("\n")
    except OSError as error:
        response.problems = [f"{error.filename}: {error.strerror}"]
    return response


def _source(request: Request, inventory: Inventory, response: Response) -> Source | None:
    backup = inventory.restore
    if backup is None:
        return None
    if backup.host and not request.fetched:
        raise Refusal(f"cannot restore {backup}: {request.facts[backup.host].unreachable}")
    keyring = Keyring(inventory.secrets, secrets_directory.load(inventory.secrets))
    recorded = keyring.recovery
    is_over = recorded.done and not any(one.data for one in request.facts.values())
    is_repeated = recorded.request == inventory.recovery and not is_over and not (inventory.again and recorded.done)
    path = request.fetched or os.path.expanduser(backup.location)
    known = recorded.source if is_repeated else None
    return sources.inspect(backup, path, keyring.path(BACKUP_KEY), known, response.notes.append)


def _plan(request: Request, inventory: Inventory, response: Response) -> None:
    state, shipped = (
        Prediction(request.facts, secrets_directory.load(inventory.secrets), inventory.package),
        monitoring_files.shipped(),
    )
    facts = request.facts
    for _ in range(ROUNDS_MAX):
        plan = planner.plan(inventory, facts, state.secrets, time.time(), shipped)
        inventory, response.granted = plan.following, plan.following == planner.granted(plan.following)
        response.notes += [note for note in plan.notes if note not in response.notes]
        if not plan.steps and (request.check or request.verified or plan.problems):
            response.problems, response.summary = list(plan.problems), _summary(inventory, facts)
            return
        if not request.check and not planner.is_local(plan.steps):
            response.steps = [
                {"kind": type(one).__name__, **dataclasses.asdict(one)} for one in plan.steps or plan.checks
            ]
            response.verifying = not plan.steps
            return
        for step in plan.steps:
            if isinstance(step, Keep) and not request.check:
                secrets_directory.keep(inventory.secrets, step.files)
            state.apply(step)
            response.done.append(_described(step))
        facts = facts if planner.is_local(plan.steps) else state.facts
    raise Refusal(f"the plan does not end; its last step is: {response.done[-1]}")


def _described(step: Step) -> str:
    return f"{step.host or 'here'}: {step.says}"


def _summary(inventory: Inventory, facts: dict[str, Facts]) -> list[str]:
    serving = [host.alias for host in inventory.hosts if facts[host.alias].view]
    return [
        f"kvorum {inventory.package.version} serves on {', '.join(serving)}. To use it:",
        "    . " + shlex.quote(f"{inventory.secrets}/clients/root/env"),
        "    kvorumctl put greeting hello",
        f"Keep a copy of {inventory.secrets} in a safe place.",
    ]


def _contexts(inventory: Inventory, keyring: Keyring) -> dict[str, dict[str, Any]]:
    common: dict[str, Any] = {"wait_seconds": inventory.wait_seconds, "checksum": inventory.package.checksum}
    common["programs"] = [*inventory.package.programs, monitoring.INSTALLER]
    contexts: dict[str, dict[str, Any]] = {alias: {**common, "reads": watching.READS} for alias in inventory.monitoring}
    for host in inventory.hosts:
        contexts.setdefault(host.alias, dict(common)).update(
            is_member=True,
            names=host.names,
            data_dir=settings.path(host.settings, "data-dir"),
            password=keyring.password("root"),
            users=["root", *inventory.users],
            probes_peers=bool(inventory.remove),
            formats=upgrades.newest_formats(inventory.package.version, inventory.package.formats),
        )
    if inventory.restore and inventory.restore.host:
        contexts[inventory.restore.host]["backup"] = inventory.restore.location
    return contexts
