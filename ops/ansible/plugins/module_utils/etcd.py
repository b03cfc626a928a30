"""Observes, stops and starts a member of etcd (cluster/deploy/etcd_move.py). Its files are only read."""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import time
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    STATE,
    Failure,
    listening_ports,
    log,
    read,
    run,
    state,
    units,
    write,
)

Json = dict[str, Any]


def _record(unit: str) -> str:
    """The file that describes a member which the playbook has stopped."""
    return f"{STATE}/stopped-{unit}.json"


def _blocker(unit: str) -> str:
    return f"/etc/systemd/system/{unit}.d/replaced-by-kvorum.conf"


def observe(unit: str) -> Json | None:
    """An `Etcd` of cluster/deploy/facts.py."""
    running, recorded = _running(unit), json.loads(read(_record(unit)) or "{}")
    if not (known := running or recorded):
        return None
    # If someone has started it since, nothing is known about the way in which it stopped.
    is_final = not running and recorded.get("stopped_at") == _modified(known["database"])
    found = {name: known[name] for name in ("cluster", "member", "ports")}
    return found | {"running": bool(running), "is_retired": bool(recorded), "is_final": is_final}


def _modified(path: str) -> int:
    return os.stat(path).st_mtime_ns if os.path.exists(path) else 0


def database(unit: str) -> str:
    """That of a stopped member."""
    return str(json.loads(read(_record(unit)) or "")["database"])


def _running(unit: str) -> Json | None:
    """Its open files show where its data is, whether flags, variables or a file configure it."""
    files = _open_files(units(unit)[unit].get("ControlGroup", ""))
    databases = [path for path in files if path.endswith("/member/snap/db") and os.path.isfile(path)]
    segments = [path for path in files if path.endswith(".wal") and os.path.isfile(path)]
    if not (databases and segments):
        return None
    ports = sorted({port for inode, port in listening_ports().items() if f"socket:[{inode}]" in files})
    return {"database": databases[0], "ports": ports, **_identity(segments[0])}


def _open_files(control_group: str) -> set[str]:
    if not control_group:
        return set()
    files = set()
    for process in glob.glob("/proc/[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended meanwhile
            if re.search(f"(?m):{re.escape(control_group)}(/|$)", read(f"{process}/cgroup") or ""):
                for descriptor in glob.glob(f"{process}/fd/*"):
                    with contextlib.suppress(FileNotFoundError):
                        files.add(os.readlink(descriptor))
    return files


def _identity(segment: str) -> Json:
    """The second record of a segment of etcd's WAL is Record{type: 1, crc, data: Metadata{member, cluster}}."""
    with open(segment, "rb") as file:
        head = file.read(128)
    varint = rb"[\x80-\xff]*[\x00-\x7f]"
    found = re.search(rb"(?s)\x08\x01\x10%b\x1a.\x08(%b)\x10(%b)" % (varint, varint, varint), head)
    if not found:
        raise Failure(f"{segment} does not begin like a WAL of etcd")
    member, cluster = (sum((byte & 0x7F) << 7 * at for at, byte in enumerate(field)) for field in found.groups())
    return {"member": f"{member:x}", "cluster": f"{cluster:x}"}


def idle_units() -> list[str]:
    """The units that start etcd at boot, and do not run now."""
    enabled = glob.glob("/etc/systemd/system/*.wants/*.service")
    names = {os.path.basename(path) for path in enabled if re.search(r"(?m)^ExecStart=\S*/etcd\s", read(path) or "")}
    return [name for name in sorted(names) if state(name) != "active"]


def stop(request: Json, step: Json) -> None:
    """The record comes first, so that `start` can undo every later line."""
    unit = step["unit"]
    if (member := _running(unit)) is None:
        raise Failure(f"it no longer runs.\n{log(unit)}")
    earlier = json.loads(read(_record(unit)) or "{}")
    member["was_enabled"] = earlier.get("was_enabled") or units(unit)[unit].get("UnitFileState") == "enabled"
    write(_record(unit), json.dumps(member))
    # Another unit may want this one, which disabling does not prevent.
    write(_blocker(unit), f"[Unit]\nConditionPathExists=!{_record(unit)}\n")
    run("systemctl", "disable", unit)
    run("systemctl", "stop", unit)
    if units(unit)[unit].get("Result") != "success" or set(member["ports"]) & set(listening_ports().values()):
        raise Failure(f"it has not stopped in good order, so its database may lack writes.\n{log(unit)}")
    write(_record(unit), json.dumps(member | {"stopped_at": _modified(member["database"])}))


def start(request: Json, step: Json) -> None:
    """The record goes last, so an interrupted step is repeated."""
    unit = step["unit"]
    member = json.loads(read(_record(unit)) or "")
    write(_record(unit), json.dumps(member | {"stopped_at": None}))
    write(_blocker(unit), None)
    run("systemctl", "daemon-reload")
    if member["was_enabled"]:
        run("systemctl", "enable", unit)
    run("systemctl", "start", "--no-block", unit)
    deadline = time.monotonic() + request["wait_seconds"]
    while state(unit) != "active" or not set(member["ports"]) <= set(listening_ports().values()):
        if time.monotonic() > deadline:
            raise Failure(f"it is not ready after {request['wait_seconds']} s (kvorum_wait_seconds).\n{log(unit)}")
        time.sleep(0.2)
    write(_record(unit), None)
