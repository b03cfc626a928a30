"""Executes the steps of a round on a host. cluster/deploy/steps.py describes them. None deletes data."""

from __future__ import annotations

import os
import time
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import packages
from ansible_collections.kvorum.cluster.plugins.module_utils.facts import connect
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    BIN,
    CONFIG,
    ETC,
    MEMBER,
    RUN,
    Failure,
    access,
    attempt,
    call,
    read,
    run,
    units,
    write,
)

Json = dict[str, Any]
_ACCESS = f"/etc/systemd/system/{MEMBER}.d/deploy.conf"
_RELOAD_SECONDS = 2.0
"""A member reads changed keys within this time."""
_SETTLE_SECONDS = 2.0
"""A service with wrong settings usually exits within this time."""


def execute(request: Json) -> str:
    """Returns what the operator should see."""
    output = ""
    for step in request["steps"]:
        try:
            output += _STEPS[step["kind"]](request, step) or ""
        except (Failure, OSError) as failure:
            raise Failure(f"cannot {step['says']}: {failure}") from failure
    return output


def _install(request: Json, step: Json) -> None:
    for url in step["peer_urls"]:
        error = connect(url)
        if error and not isinstance(error, ConnectionRefusedError):
            raise Failure(f"{url} is not reachable from here ({error}): check the firewall and kvorum_address")
    with packages.unpacked(request) as package:
        package.install()


def _install_from_debian(request: Json, step: Json) -> None:
    packages.install_from_debian(step["packages"], request["wait_seconds"])


def _write(request: Json, step: Json) -> None:
    for file in step["files"]:
        write(**file)
    if _state(MEMBER) == "active":
        time.sleep(_RELOAD_SECONDS)


def _state(unit: str) -> str:
    return str(units(unit)[unit].get("ActiveState"))


def _check(step: Json, *program: str) -> None:
    for directory in step["directories"]:
        if not os.path.isdir(directory) or set(os.listdir(directory)) <= {"lost+found"}:
            run("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", directory)
    for path in step["needs"]:
        if not os.path.isfile(path):
            raise Failure(f"{path} does not exist, so nothing was changed")
    candidate = f"{ETC}/kvorum.new.toml"
    write(candidate, step["config"])
    try:
        done = attempt(*program, "node", "--check", "--config-file", candidate)
    finally:
        write(candidate, None)
    if done.returncode:
        raise Failure(f"the member would not start, so nothing was changed: {done.stderr[-2000:].strip()}")


def _put_config(step: Json) -> None:
    quoted = (path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") for path in step["directories"])
    lines = "".join(f'[Unit]\nRequiresMountsFor="{path}"\n[Service]\nReadWritePaths="{path}"\n' for path in quoted)
    if lines or os.path.exists(_ACCESS):
        write(_ACCESS, lines or None)
        run("systemctl", "daemon-reload")
    if (old := read(CONFIG)) != step["config"]:
        write(f"{CONFIG}.previous", old, 0o600)
        write(CONFIG, step["config"])


def _configure(request: Json, step: Json) -> None:
    _check(step, f"{BIN}/kvorum")
    run("systemctl", "disable", "--now", MEMBER)  # it may be retrying a start with former settings
    _put_config(step)


def _start(request: Json, step: Json) -> None:
    run("systemctl", "enable", MEMBER)
    run("systemctl", "start", "--no-block", MEMBER)
    deadline, reason = time.monotonic() + request["wait_seconds"], "it is not ready"
    while time.monotonic() < deadline:
        time.sleep(0.3)
        state = _state(MEMBER)
        if state == "failed" and not attempt("systemctl", "list-jobs", "--no-legend", MEMBER).stdout.strip():
            raise Failure(f"the member has exited.\n{_log(MEMBER)}")
        if state == "active":
            answer = call(request, {"kind": "View", "users": []})
            if "error" not in answer:
                return
            reason = answer["error"]
    raise Failure(f"after {request['wait_seconds']} s (kvorum_wait_seconds): {reason}.\n{_log(MEMBER)}")


def _log(unit: str) -> str:
    lines = attempt("journalctl", "--unit", unit, "--lines=12", "--output=cat", "--no-pager").stdout
    return f"The end of `journalctl -u {unit}`:\n{lines}"


def _restart(request: Json, step: Json) -> None:
    if step["install"]:
        with packages.unpacked(request) as package:
            _check(step, *package.program)
            package.install()
    else:
        _check(step, f"{BIN}/kvorum")
    deadline = time.monotonic() + request["wait_seconds"]
    while step["guarded"] and _state(MEMBER) == "active":
        done = attempt(f"{BIN}/kvorum", "can-stop", "--config-file", CONFIG)
        if done.returncode == 0:
            break
        if time.monotonic() > deadline:
            raise Failure(f"it keeps running: {(done.stdout + done.stderr).strip()}")
        time.sleep(1)
    run("systemctl", "stop", MEMBER)
    _put_config(step)
    _start(request, step)


def _set_aside(request: Json, step: Json) -> str:
    run("systemctl", "disable", "--now", MEMBER)
    suffix, output = time.strftime(".removed-%Y%m%dT%H%M%SZ", time.gmtime()), ""
    for directory in filter(os.path.isdir, step["directories"]):
        if os.path.ismount(directory) or os.path.islink(directory):
            raise Failure(f"{directory} is a mount point or a link, so move its contents away yourself")
        os.rename(directory, directory + suffix)
        output += f"The former data is in {directory}{suffix}\n"
    return output


def _call(request: Json, step: Json) -> None:
    if error := call(request, step).get("error"):
        raise Failure(error)


def _greet(request: Json, step: Json) -> str:
    variables = {f"KVORUMCTL_{name.upper()}": value for name, value in access(request).items()}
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
        raise Failure(_log(step["check"][-1]) if is_unit else (done.stdout + done.stderr)[-2000:])
    run("systemctl", "enable", unit)
    run("systemctl", "restart", unit)
    if unit.endswith(".service"):
        time.sleep(_SETTLE_SECONDS)
    if _state(unit) != "active":
        raise Failure(f"it has exited.\n{_log(unit)}")
    write(f"{RUN}/{unit}", None)


def _disable(request: Json, step: Json) -> None:
    run("systemctl", "disable", "--now", step["unit"])


_STEPS = {
    "Install": _install,
    "Write": _write,
    "Configure": _configure,
    "Start": _start,
    "Restart": _restart,
    "SetAside": _set_aside,
    **dict.fromkeys(("AddLearner", "Promote", "Remove", "SetUser", "EnableAuth"), _call),
    "Greet": _greet,
    "InstallFromDebian": _install_from_debian,
    "Serve": _serve,
    "Disable": _disable,
}
