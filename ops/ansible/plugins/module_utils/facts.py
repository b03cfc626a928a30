"""Observes a host, and changes nothing. cluster/deploy/facts.py describes the result."""

from __future__ import annotations

import contextlib
import glob
import ipaddress
import json
import os
import platform
import re
import shutil
import socket
import tempfile
import time
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import directories, etcd, packages, ports
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    AGENT,
    BIN,
    CONFIG,
    ETC,
    HOME,
    MEMBER,
    PATH,
    PREPARED,
    RUN,
    SET_ASIDE,
    TIMER,
    as_member,
    attempt,
    call,
    is_restarting,
    listening_ports,
    path_of,
    read,
    settings,
    units,
)

Json = dict[str, Any]
_UNITS = (MEMBER, TIMER, AGENT, "prometheus.service", "grafana-server.service")
_OUTDATED = "/run/kvorum/restart-needed"
"""The package creates it if the member that runs is older."""
_SNAPSHOTS = f"{HOME}/backups/before-upgrade-*.db"
_OF_SYSTEM = "/usr/bin:/bin"
_FSYNCS, _FSYNC_SECONDS = 200, 3.0


def observe(request: Json) -> Json:
    began, config, states = time.time(), settings(), units(*_UNITS)
    found: Json = {"system": {}, "units": {name: _unit(name, one) for name, one in states.items() if _exists(one)}}
    paths = [path for pattern in request.get("reads", ()) for path in glob.glob(pattern)]
    if request.get("is_member"):
        paths += _paths(config)
        configured = path_of(config.get("data-dir")) or f"{HOME}/{config.get('name', 'default')}.kvorum"
        candidates = [configured, request["data_dir"], f"{HOME}/data", *sorted(glob.glob(f"{HOME}/*.kvorum"))]
        found["data"] = next(filter(None, map(_data, filter(None, candidates))), None)
        found |= packages.installed() | {"foreign_start": _foreign_start(states[MEMBER])}
        found["system"] = _system(request["names"])
        failed = ports.failures([f"tcp://{address}" for address in request["probes"]])
        found["system"]["reachable"] = [address for address in request["probes"] if f"tcp://{address}" not in failed]
        found["idle_etcd_units"] = etcd.idle_units()
        is_new = not found["data"] and found["package"] != request["checksum"]
        where = found["data"]["path"] if found["data"] else request["data_dir"] or configured
        found["system"] |= _disk(where, measures=is_new)
        found["snapshots"] = {path: began - os.path.getmtime(path) for path in glob.glob(_SNAPSHOTS)}
        if found["units"].get(MEMBER, {}).get("running") and found["data"]:
            found |= _view(request)
        own_wal_dir = path_of(config.get("wal-dir"))
        if own_wal_dir and not found["data"] and _segments(own_wal_dir):
            found["stray_wal"] = own_wal_dir
        if found["data"] and "member" in found["data"]:
            wal_dir = own_wal_dir or f"{where}/wal"
            if not found.get("view"):
                found["data"]["position"] = _position(wal_dir)
                found["data"]["lacks_wal"] = bool(own_wal_dir) and not directories.content(own_wal_dir)
            if any(request["formats"].get(name, 0) < newest for name, newest in found["formats"].items()):
                found["data"]["formats"] = _formats(where, wal_dir)
        if found.get("view"):  # not earlier: reading a log would prolong the switch
            found["set_aside"] = _set_aside(request["recovery"])
    if "etcd_unit" in request:
        found["etcd"] = etcd.observe(request["etcd_unit"])
    found["files"] = {path: text for path in paths if (text := read(path)) is not None}
    found["system"]["programs"] = [name for name in request["programs"] if shutil.which(name, path=_OF_SYSTEM)]
    found["system"]["clock"] = [began, time.time()]
    return found


def _exists(state: dict[str, str]) -> bool:
    return state.get("LoadState", "not-found") != "not-found"


def _unit(name: str, state: dict[str, str]) -> Json:
    """A member that waits for a quorum is activating, too."""
    return {
        "running": state["ActiveState"] in ("active", "activating", "reloading") and not is_restarting(state),
        "restarting": is_restarting(state),
        "enabled": state.get("UnitFileState") == "enabled",
        "stale": os.path.exists(_OUTDATED if name == MEMBER else f"{RUN}/{name}"),
        "exit_code": int(state.get("ExecMainStatus", 0)),
        "release": packages.release_of(int(state.get("MainPID", 0))) if name == MEMBER else "",
    }


def _paths(config: Json) -> list[str]:
    names = (
        "kvorum.toml",
        "deployment*",
        "recovery",
        "*.env",
        "*.pem",
        "*.key",
        "*.key_secret",
        "*.next",
        "clients/*.key",
    )
    found = [path for name in names for path in glob.glob(f"{ETC}/{name}")]
    found += [PREPARED, f"/etc/systemd/system/{MEMBER}.d/mounts.conf"]
    found += [path_of(value) for name, value in config.items() if name.endswith("-file")]
    found += re.findall(r"-key=([^,]+)", str(config.get("auth-token", "")))
    if key := path_of(config.get("native-curve-secret-key")):
        found += [key, f"{key}.next", key.removesuffix("_secret")]
        found += glob.glob(glob.escape(path_of(config.get("native-curve-allowed-keys"))) + "/*.key")
    return found


def _is_refused(path: str) -> bool:
    """An intact log does not count, because its member may still be the survivor (cluster/datadir/own_log.py)."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        return not json.loads(read(f"{path}/refused.json") or "")["intact"]
    return os.path.exists(f"{path}/refused.json")


def _data(path: str) -> Json | None:
    with contextlib.suppress(ValueError, KeyError, TypeError):
        member = json.loads(read(f"{path}/member.json") or read(f"{path}/member.json.migrating") or "")
        ids = {"cluster": member["cluster_id"], "member": member["member_id"], "name": member["name"]}
        return {"path": path, "refused": _is_refused(path), **ids}
    contents = ("member.json*", "store/*", "wal/*.*", "member/*")  # the last is etcd's
    found = [one for pattern in contents for one in glob.glob(f"{glob.escape(path)}/{pattern}")]
    return {"path": path} if any(not one.endswith((".new", "lost+found")) for one in found) else None


def _set_aside(recovery: str) -> Json | None:
    kept = json.loads(read(SET_ASIDE) or "{}")
    if kept.get("recovery") != recovery or not os.path.exists(f"{kept['path']}/member.json"):
        return None
    return {"path": kept["path"], "position": _position(f"{kept['path']}/wal")}


def _segments(wal_dir: str) -> list[str]:
    return sorted(glob.glob(f"{glob.escape(wal_dir)}/{'[0-9a-f]' * 16}.wal"))


def _position(wal_dir: str) -> list[int]:
    """The term and the index at the end of the log. All releases print them, and the last segment is enough."""
    last = _segments(wal_dir)[-1:]
    with tempfile.TemporaryDirectory() as directory:
        for path in last:
            os.symlink(path, f"{directory}/{os.path.basename(path)}")
        lines = attempt(f"{BIN}/kvorum", "wal", "dump", directory).stdout
    records = re.findall(r"(?m)^\S+ (?:header|entry|cut|snapshot) ((?:[a-z-]+=[0-9]+ ?)+)", lines)[-1:]
    fields = dict(field.split("=") for record in records for field in record.split())
    return [int(fields.get(f"prev-{name}", fields.get(name, 0))) for name in ("term", "index")]


def _formats(data_dir: str, wal_dir: str) -> Json:
    done = as_member(f"{BIN}/kvorum", "formats", data_dir, f"--wal-dir={wal_dir}")
    found: Json = json.loads(done.stdout) if done.returncode == 0 else {}
    return found


def _foreign_start(state: dict[str, str]) -> str:
    command = re.search(r"argv\[\]=(.*?) ;", state.get("ExecStart", ""))
    if command and command[1].replace("=", " ").split()[1:] != ["node", "--config-file", CONFIG]:
        return "has another command line"
    files = (read(path) or "" for path in re.findall(r"/\S+", state.get("EnvironmentFiles", "")))
    found = re.search(r"(?m)(?:^|[ \"])(KVORUM_\w+)=", "\n".join((state.get("Environment", ""), *files)))
    return f"sets {found[1]}" if found else ""


def _system(names: list[str]) -> Json:
    needs = {
        "systemd": os.path.isdir("/run/systemd/system"),
        "glibc": platform.libc_ver()[0] == "glibc",
        "the command ip (iproute2)": shutil.which("ip", path=PATH),
        "the command useradd": shutil.which("useradd", path=PATH),
        "the command setpriv (util-linux)": shutil.which("setpriv", path=PATH),
        "a writable /usr": os.access("/usr/bin", os.W_OK),
        "an /opt without noexec": not os.statvfs(_nearest("/opt/kvorum")).f_flag & os.ST_NOEXEC,
    }
    resolved = {name: _resolve(name) for name in names}
    return {
        "lacks": [name for name, is_there in needs.items() if not is_there],
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine()),
        "glibc": platform.libc_ver()[1],
        "program_bytes": shutil.disk_usage(_nearest("/opt/kvorum")).free,
        "addresses": _addresses(),
        "resolved": resolved,
        "busy_ports": sorted(set(listening_ports().values())),
    }


def _resolve(name: str) -> list[str]:
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return sorted({str(each[4][0]) for each in found}, key=lambda address: (":" in address, address))


def _addresses() -> list[str]:
    """IPv4 before IPv6, and within each, those of the default route's interface first."""
    routes = json.loads(attempt("ip", "-json", "route", "show", "default").stdout or "[]")
    links = json.loads(attempt("ip", "-json", "address", "show", "up", "scope", "global").stdout or "[]")
    found = [
        (":" in one["local"], link.get("ifname") not in [route.get("dev") for route in routes], one["local"])
        for link in links
        for one in link.get("addr_info", ())
        if "local" in one and not one.get("temporary") and not ipaddress.ip_address(one["local"]).is_loopback
    ]
    return [address for _, _, address in sorted(found, key=lambda each: each[:2])]


def _nearest(path: str) -> str:
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    return path


def _disk(path: str, measures: bool) -> Json:
    path = _nearest(path)
    found: Json = {"free_bytes": shutil.disk_usage(path).free}
    if measures and found["free_bytes"] > 1 << 24:
        times: list[float] = []
        with tempfile.TemporaryFile(dir=path, buffering=0) as file:
            while len(times) < _FSYNCS and sum(times) < _FSYNC_SECONDS:
                began = time.monotonic()
                file.write(bytes(4096))
                os.fdatasync(file.fileno())
                times.append(time.monotonic() - began)
        found["fsync_seconds"] = sorted(times)[int(0.99 * (len(times) - 1))]
    return found


def _view(request: Json) -> Json:
    answer = call(request, {"kind": "View", "users": request["users"], "counts_keys": request["counts_keys"]})
    probed = answer.get("alone") or (answer.get("view") if request["probes_peers"] else None) or {}
    failed = ports.failures([member["peer_urls"][0] for member in probed.get("members", ())])
    for member in probed.get("members", ()):
        member["listening"] = member["peer_urls"][0] not in failed
    return {"view": answer.get("view"), "alone": answer.get("alone"), "denied": answer.get("denied", False)}
