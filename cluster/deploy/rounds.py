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
from pathlib import Path
from typing import Any

from cluster.certificates import files
from cluster.deploy import monitoring, monitoring_files, packages, planner, settings, watching
from cluster.deploy.codec import as_bytes, as_text
from cluster.deploy.facts import Facts
from cluster.deploy.inventory import Given, Inventory, Package, validate
from cluster.deploy.keyring import Keyring
from cluster.deploy.prediction import Prediction
from cluster.deploy.steps import Keep, Refusal, Step

ROUNDS_MAX = 1000
"""Of a prediction. Replacing the most members that a cluster can have takes about 300."""
FILE_BYTES_MAX = 1 << 20


@dataclass(frozen=True)
class Request:
    """The first request of a run has no facts. `granted` and `package` repeat those of the last response."""

    given: Given
    facts: dict[str, Facts] = field(default_factory=dict)
    check: bool = False
    granted: bool = False
    package: Package | None = None


@dataclass
class Response:
    """`hosts` has the context of each host's observations and steps. `done` describes what the round has changed on
    the controller, or with --check the whole plan. The run has failed if there are `problems`."""

    hosts: dict[str, dict[str, Any]] = field(default_factory=dict)
    package: Package | None = None
    secrets: str = ""
    granted: bool = False
    done: list[str] = field(default_factory=list)
    steps: list[dict[str, Any]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    summary: list[str] = field(default_factory=list)


def respond(request: Request) -> Response:
    response = Response()
    try:
        inventory = validate(request.given, _read, lambda path: request.package or packages.inspect(path))
        inventory = replace(inventory, secrets=os.path.abspath(os.path.expanduser(inventory.secrets)))
        if request.granted:
            inventory = replace(inventory, rotate=(), retire=False)
        response.package, response.secrets = inventory.package, inventory.secrets
        if request.facts:
            _plan(request, inventory, response)
        response.hosts = _contexts(inventory, Keyring(inventory.secrets, _load(inventory.secrets)))
    except Refusal as refusal:
        response.problems = str(refusal).split("\n")
    except OSError as error:
        response.problems = [f"{error.filename}: {error.strerror}"]
    return response


def _plan(request: Request, inventory: Inventory, response: Response) -> None:
    state, shipped = Prediction(request.facts, _load(inventory.secrets), inventory.package), monitoring_files.shipped()
    facts = request.facts
    for _ in range(ROUNDS_MAX):
        plan = planner.plan(inventory, facts, state.secrets, time.time(), shipped)
        inventory, response.granted = plan.following, not plan.following.rotate and not plan.following.retire
        response.notes += [note for note in plan.notes if note not in response.notes]
        if not plan.steps:
            response.problems, response.summary = list(plan.problems), _summary(inventory, facts)
            return
        if not request.check and not planner.is_local(plan.steps):
            response.steps = [{"kind": type(step).__name__, **dataclasses.asdict(step)} for step in plan.steps]
            return
        for step in plan.steps:
            if isinstance(step, Keep) and not request.check:
                _keep(inventory.secrets, step)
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
        )
    return contexts


def _read(path: str) -> str:
    with open(os.path.expanduser(path), "rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise Refusal(f"{path} is larger than {FILE_BYTES_MAX} bytes")
    return as_text(content)


def _load(directory: str) -> dict[str, str]:
    root = Path(directory)
    paths = [*root.glob("[!.]*"), *root.glob("clients/*/[!.]*")]
    return {path.relative_to(root).as_posix(): _read(str(path)) for path in paths if path.is_file()}


def _keep(directory: str, step: Keep) -> None:
    root = Path(directory)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    root.chmod(0o700)  # the operator may have made it, for a password or a CA
    for name, text in step.files.items():
        for parent in reversed(Path(name).parents):
            (root / parent).mkdir(mode=0o700, exist_ok=True)
            _sync((root / parent).parent)
        files.write(str(root / name), as_bytes(text), 0o600)


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
