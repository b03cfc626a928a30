"""Executes the steps that configure, start and restart the member."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import packages
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    BIN,
    CONFIG,
    ETC,
    MEMBER,
    Failure,
    attempt,
    call,
    log,
    read,
    run,
    state,
    units,
    write,
)

Json = dict[str, Any]
_ACCESS = f"/etc/systemd/system/{MEMBER}.d/deploy.conf"
_RESTARTS_MAX = 10
"""A member that exits this often while it is awaited will not return."""
_LACKS_SPACE = "waiting for disk space"
"""The unit's status while it does so (cluster/startup/space_wait.py)."""


def check(step: Json, *program: str, flags: Sequence[str] = ()) -> None:
    for directory in step["directories"]:
        if not os.path.isdir(directory) or set(os.listdir(directory)) <= {"lost+found"}:
            run("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", directory)
    for path in step["needs"]:
        if not os.path.isfile(path):
            raise Failure(f"{path} does not exist, so nothing was changed")
    candidate = f"{ETC}/kvorum.new.toml"
    write(candidate, step["config"])
    try:
        done = attempt(*program, "node", "--check", "--config-file", candidate, *flags)
    finally:
        write(candidate, None)
    if done.returncode:
        raise Failure(f"the member would not start, so nothing was changed: {done.stderr[-2000:].strip()}")


def put_config(step: Json) -> None:
    quoted = (path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") for path in step["directories"])
    lines = "".join(f'[Unit]\nRequiresMountsFor="{path}"\n[Service]\nReadWritePaths="{path}"\n' for path in quoted)
    if lines or os.path.exists(_ACCESS):
        write(_ACCESS, lines or None)
        run("systemctl", "daemon-reload")
    if (old := read(CONFIG)) != step["config"]:
        write(f"{CONFIG}.previous", old, 0o600)
        write(CONFIG, step["config"])


def configure(request: Json, step: Json) -> None:
    check(step, f"{BIN}/kvorum")
    run("systemctl", "disable", "--now", MEMBER)  # it may be retrying a start with former settings
    put_config(step)


def start(request: Json, step: Json) -> None:
    run("systemctl", "enable", MEMBER)
    run("systemctl", "start", "--no-block", MEMBER)
    deadline, reason = time.monotonic() + request["wait_seconds"], "it is not ready"
    restarts = int(units(MEMBER)[MEMBER].get("NRestarts", 0))
    while time.monotonic() < deadline:
        time.sleep(0.3)
        unit = units(MEMBER)[MEMBER]
        if (
            unit["ActiveState"] == "failed"
            and not attempt("systemctl", "list-jobs", "--no-legend", MEMBER).stdout.strip()
        ):
            raise Failure(f"the member has exited.\n{log(MEMBER)}")
        if int(unit.get("NRestarts", 0)) >= restarts + _RESTARTS_MAX:
            raise Failure(f"the member keeps exiting.\n{log(MEMBER)}")
        if unit["ActiveState"] == "activating" and unit.get("StatusText") == _LACKS_SPACE:
            raise Failure(f"the member is {_LACKS_SPACE}, and starts by itself when there is some.\n{log(MEMBER)}")
        if unit["ActiveState"] == "active" or not step["quorum"]:
            answer = call(request, {"kind": "View", "users": []})
            if "view" in answer or ("alone" in answer and not step["quorum"]):
                return
            reason = answer.get("error", "it has no leader")
    raise Failure(f"after {request['wait_seconds']} s (kvorum_wait_seconds): {reason}.\n{log(MEMBER)}")


def check_and_install(request: Json, step: Json) -> None:
    if step["install"]:
        with packages.unpacked(request) as package:
            check(step, *package.program)
            package.install()
    else:
        check(step, f"{BIN}/kvorum")


def restart(request: Json, step: Json) -> None:
    check_and_install(request, step)
    deadline = time.monotonic() + request["wait_seconds"]
    while step["guarded"] and state(MEMBER) == "active":
        # This finds the running node without its file, which the release that is now installed may refuse.
        done = attempt(f"{BIN}/kvorum", "can-stop")
        if done.returncode == 0:
            break
        if time.monotonic() > deadline:
            raise Failure(f"it keeps running: {(done.stdout + done.stderr).strip()}")
        time.sleep(1)
    run("systemctl", "stop", MEMBER)
    put_config(step)
    start(request, step)
