"""Executes the steps of a round on a host. cluster/deploy/steps.py describes them. None deletes data."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import etcd, member, packages, ports, recovery, results
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    BIN,
    MEMBER,
    RUN,
    Failure,
    attempt,
    call,
    ctl_variables,
    log,
    read,
    run,
    state,
    write,
)

Json = dict[str, Any]
_RELOAD_SECONDS = 2.0
"""A member reads changed keys within this time."""
_SETTLE_SECONDS = 2.0
"""A service with wrong settings usually exits within this time."""
_QUORUM_NEEDS_IT = 10
"""An exit code of `kvorumctl member can-stop`."""


def execute(request: Json) -> str:
    """Returns what the operator should see."""
    output = ""
    for step in request["steps"]:
        try:
            output += _STEPS[step["kind"]](request, step) or ""
        except (Failure, OSError) as failure:
            raise Failure(f"cannot {step['says']}: {failure}\n{step['remedy']}".strip()) from failure
    return output


def _install(request: Json, step: Json) -> None:
    ports.require(step["urls"], listening=False)
    with packages.unpacked(request) as package:
        package.install()


def _install_from_debian(request: Json, step: Json) -> None:
    packages.install_from_debian(step["packages"], request["wait_seconds"])


def _write(request: Json, step: Json) -> None:
    for file in step["files"]:
        write(**file)
    if any(file["path"].startswith("/etc/systemd/") for file in step["files"]):
        run("systemctl", "daemon-reload")
    if state(MEMBER) == "active":
        time.sleep(_RELOAD_SECONDS)


def _call(request: Json, step: Json) -> None:
    if error := call(request, step).get("error"):
        raise Failure(error)


def _remove(request: Json, step: Json) -> None:
    """Only a clear no prevents the removal: members whose native ports are on loopback cannot be surveyed."""
    deadline = time.monotonic() + request["wait_seconds"]
    while step["guarded"]:
        done = attempt(f"{BIN}/kvorumctl", "member", "can-stop", step["member"], **ctl_variables(request))
        if done.returncode != _QUORUM_NEEDS_IT:
            break
        if time.monotonic() > deadline:
            raise Failure(
                f"it stays a member: {done.stdout.strip()}\nCorrect that. If a firewall only blocks the client ports "
                f"between healthy members, run `kvorumctl member remove {step['member']}`"
            )
        time.sleep(1)
    _call(request, step)


def _greet(request: Json, step: Json) -> str:
    variables = ctl_variables(request)
    commands = (("put", "greeting", "hello"), ("get", "greeting"), ("del", "greeting"))
    return "".join(f"$ kvorumctl {' '.join(one)}\n{run(f'{BIN}/kvorumctl', *one, **variables)}" for one in commands)


def _serve(request: Json, step: Json) -> None:
    unit, former = step["unit"], [file | {"content": read(file["path"])} for file in step["files"]]
    write(f"{RUN}/{unit}", "")
    for file in step["files"]:
        write(**file)
    run("systemctl", "daemon-reload")
    if step["check"] and (done := attempt(*step["check"])).returncode:
        for file in reversed(former):
            write(**file)
        is_unit = step["check"][0] == "systemctl"
        raise Failure(log(step["check"][-1]) if is_unit else (done.stdout + done.stderr)[-2000:])
    run("systemctl", "enable", unit)
    run("systemctl", "restart", unit)
    if unit.endswith(".service"):
        time.sleep(_SETTLE_SECONDS)
    if state(unit) != "active":
        raise Failure(f"it has exited.\n{log(unit)}")
    write(f"{RUN}/{unit}", None)


def _disable(request: Json, step: Json) -> None:
    run("systemctl", "disable", "--now", step["unit"])


_STEPS: dict[str, Callable[[Json, Json], str | None]] = {
    "Install": _install,
    "Write": _write,
    "Configure": member.configure,
    "Start": member.start,
    "Restart": member.restart,
    "SetAside": recovery.set_aside,
    "Snapshot": recovery.snapshot,
    "Prepare": recovery.prepare,
    "Discard": recovery.discard,
    "Switch": recovery.switch,
    "StopEtcd": etcd.stop,
    "StartEtcd": etcd.start,
    "CheckPorts": lambda request, step: ports.require(step["urls"], listening=True),
    "Force": recovery.force,
    "Remove": _remove,
    **dict.fromkeys(("AddLearner", "Promote", "SetUser", "EnableAuth", "CheckWrite"), _call),
    "Greet": _greet,
    "InstallFromDebian": _install_from_debian,
    "Serve": _serve,
    "Disable": _disable,
    "CheckSnapshots": results.snapshots,
    "CheckAgent": results.agent,
    "CheckTargets": results.targets,
}
